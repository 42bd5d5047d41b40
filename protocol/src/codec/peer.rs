//! The frames of the requests between nodes.

use super::{DecodeError, compact, decode_body, empty, encode_body, encode_operation};
use crate::frame::outgoing::Outgoing;
use crate::frame::{Frame, FrameError, write_frame};
use crate::message::{Opcode, PeerRequest, RegisterCall, RepairRequest};

impl PeerRequest {
    /// The kind of its frame.
    pub fn opcode(&self) -> Opcode {
        match self {
            Self::Register(call) if call.deletes => Opcode::PeerDeleting,
            Self::Register(_) => Opcode::PeerRegister,
            Self::Calls(_) => Opcode::PeerCalls,
            Self::Running(_) => Opcode::PeerRunning,
            Self::Contended(_) => Opcode::PeerContended,
            Self::Scan(_) => Opcode::PeerScan,
            Self::Topology { .. } => Opcode::PeerTopology,
            Self::Ping => Opcode::PeerPing,
            Self::Batch(_) => Opcode::PeerBatch,
            Self::Operate(_) => Opcode::PeerOperate,
            Self::Change(_) => Opcode::PeerChange,
            Self::FindEmpty(_) => Opcode::PeerFindEmpty,
            Self::Found { .. } => Opcode::PeerFound,
            Self::Commits(_) => Opcode::PeerCommits,
            Self::Repair(RepairRequest::Blocks(_) | RepairRequest::Load(_)) => Opcode::PeerBulk,
            Self::Repair(RepairRequest::Notice(_)) => Opcode::PeerNotice,
            Self::Repair(RepairRequest::Drops(..)) => Opcode::PeerDrops,
            Self::Repair(_) => Opcode::PeerRepair,
            Self::OperateAt(..) => Opcode::PeerOperateAt,
            Self::Relay(_) => Opcode::PeerRelay,
            Self::Gather(_) => Opcode::PeerGather,
            Self::Outage(_) => Opcode::PeerOutage,
            Self::Time => Opcode::PeerTime,
            Self::Settle(_) => Opcode::PeerSettle,
        }
    }

    /// Appends the message as a frame.
    pub fn write(&self, out: &mut Outgoing, request_id: u64) -> Result<(), FrameError> {
        write_frame(out, self.opcode(), request_id, |out| match self {
            Self::Commits(commits) => compact::encode_only(out, commits),
            Self::Register(call) => compact::encode(out, call),
            Self::Calls(calls) => compact::encode_only(out, calls),
            Self::Scan(scan) => encode_body(out, scan),
            Self::Topology {
                epoch,
                topology,
                mark,
            } => encode_body(out, &(epoch, topology, mark)),
            Self::Ping | Self::Time => (),
            Self::Batch(call) => compact::encode_only(out, call),
            Self::Operate(operation) => encode_operation(out, operation, None),
            Self::Change(change) => encode_body(out, change),
            Self::FindEmpty(partitions) => encode_body(out, partitions),
            Self::Found { data, pledge } => encode_body(out, &(data, pledge)),
            Self::Repair(request) => encode_body(out, request),
            Self::Relay(relay) => encode_body(out, relay),
            Self::Gather(gather) => encode_body(out, gather),
            Self::Outage(asked_at) => encode_body(out, asked_at),
            Self::Settle(operation) => encode_body(out, operation),
            Self::Running(ids) => encode_body(out, ids),
            Self::Contended(key) => encode_body(out, key),
            Self::OperateAt(operation, terms) => encode_operation(out, operation, Some(terms)),
        })
    }

    /// Decodes the message in a frame.
    pub fn read(frame: &Frame) -> Result<Self, DecodeError> {
        let opcode = frame.opcode;
        match opcode {
            Opcode::PeerRegister => compact::decode(frame, Self::Register),
            Opcode::PeerCalls => compact::decode_batch(frame, Self::Calls),
            Opcode::PeerScan => decode_body(opcode, &frame.body).map(Self::Scan),
            Opcode::PeerTopology => {
                decode_body(opcode, &frame.body).map(|(epoch, topology, mark)| Self::Topology {
                    epoch,
                    topology,
                    mark,
                })
            }
            Opcode::PeerBatch => compact::decode_batch(frame, Self::Batch),
            Opcode::PeerPing => empty(frame).map(|()| Self::Ping),
            Opcode::PeerTime => empty(frame).map(|()| Self::Time),
            Opcode::PeerOperate => compact::decode(frame, Self::Operate),
            Opcode::PeerChange => decode_body(opcode, &frame.body).map(Self::Change),
            Opcode::PeerCommits => compact::decode_only(frame, Self::Commits),
            Opcode::PeerFindEmpty => decode_body(opcode, &frame.body).map(Self::FindEmpty),
            Opcode::PeerRepair | Opcode::PeerBulk | Opcode::PeerNotice | Opcode::PeerDrops => {
                decode_body(opcode, &frame.body).map(Self::Repair)
            }
            Opcode::PeerRelay => decode_body(opcode, &frame.body).map(Self::Relay),
            Opcode::PeerGather => decode_body(opcode, &frame.body).map(Self::Gather),
            Opcode::PeerOutage => decode_body(opcode, &frame.body).map(Self::Outage),
            Opcode::PeerContended => decode_body(opcode, &frame.body).map(Self::Contended),
            Opcode::PeerRunning => decode_body(opcode, &frame.body).map(Self::Running),
            Opcode::PeerDeleting => compact::decode(frame, |call| {
                Self::Register(RegisterCall {
                    deletes: true,
                    ..call
                })
            }),
            Opcode::PeerSettle => decode_body(opcode, &frame.body).map(Self::Settle),
            Opcode::PeerOperateAt => compact::decode(frame, |(operation, terms)| {
                Self::OperateAt(operation, terms)
            }),
            Opcode::PeerFound => {
                decode_body(opcode, &frame.body).map(|(data, pledge)| Self::Found { data, pledge })
            }
            other => Err(DecodeError::Unexpected(other)),
        }
    }
}
