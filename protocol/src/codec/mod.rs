//! Encodes messages as frames, and decodes them. Bodies are MessagePack arrays, without field
//! names. From version 3 on, the most frequent ones have a compact encoding.

mod compact;
mod peer;

use std::io;

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use self::compact::Compact;
use crate::frame::outgoing::Outgoing;
use crate::frame::trace_parent::TraceParent;
use crate::frame::{Frame, FrameError, write_frame};
use crate::message::{ClientReply, ClientRequest, Hello, Opcode, PeerReply, Welcome};
use crate::record::shared;
use crate::version::Version;
use crate::{Operation, Terms};

/// Maximum nesting of a message.
const MAX_DEPTH: usize = 32;
/// Maximum length in bytes of the body with which a machine asks to join. A list of empty texts
/// takes much more memory than its bytes.
const MAX_JOIN_LEN: usize = 8 << 10;
/// Maximum length in bytes of a request for hot keys. The ids of all keyspaces fit.
const MAX_HOT_LEN: usize = 12 << 10;

/// The error for a body that is not what its opcode says.
#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not a message of this kind.
    #[error("a {opcode:?} message cannot be decoded: {source}")]
    Body {
        /// The kind of message that was expected.
        opcode: Opcode,
        /// The cause.
        source: rmp_serde::decode::Error,
    },
    /// There are bytes after the message.
    #[error("a {opcode:?} message has {trailing} bytes too many")]
    Trailing {
        /// The kind of message.
        opcode: Opcode,
        /// The number of these bytes.
        trailing: usize,
    },
    /// The message is longer than one of its kind may be.
    #[error("a {opcode:?} message has {len} bytes, and the maximum is {max}")]
    TooLong {
        /// The kind of message.
        opcode: Opcode,
        /// The number of its bytes.
        len: usize,
        /// The maximum.
        max: usize,
    },
    /// The message is of another kind than the receiver expects.
    #[error("a {0:?} message was not expected here")]
    Unexpected(Opcode),
}

/// Appends a message to the body of a [frame](write_frame), encoded as a MessagePack array.
pub fn encode_body<T: Serialize>(out: &mut Outgoing, message: &T) {
    // Writing to memory cannot fail, and all our types can be serialized.
    rmp_serde::encode::write(&mut Writer(out), message).expect("memory takes every message");
}

/// Maximum size of a request for changes in bytes. Its largest sets and keys fit.
const MAX_FEED_LEN: usize = 576 << 10;

struct Writer<'a>(&'a mut Outgoing);

impl io::Write for Writer<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let [byte] = bytes {
            self.0.put_array([*byte]);
        } else if let Some(value) = shared::share(bytes) {
            self.0.share(value);
        } else {
            self.0.put(bytes);
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Decodes a body, which must hold one message and nothing else.
pub fn decode_body<T: DeserializeOwned>(opcode: Opcode, body: &Bytes) -> Result<T, DecodeError> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(body);
    // A limit keeps garbage from exhausting the stack.
    deserializer.set_max_depth(MAX_DEPTH);
    let message = shared::with(body, || T::deserialize(&mut deserializer))
        .map_err(|source| DecodeError::Body { opcode, source })?;
    // The deserializer of a slice copies nothing, but does not tell how many bytes it has read. So
    // try to read another value: this fails at its marker if and only if nothing is left.
    match bool::deserialize(&mut deserializer) {
        Err(rmp_serde::decode::Error::InvalidMarkerRead(_)) => Ok(message),
        _ => Err(DecodeError::Trailing {
            opcode,
            trailing: trailing(body),
        }),
    }
}

/// Returns how many bytes follow a message that can be decoded. Every message is one MessagePack
/// value, so this needs no decoder of its own for each type.
#[cold]
fn trailing(body: &[u8]) -> usize {
    let mut rest = body;
    let mut deserializer = rmp_serde::Deserializer::new(&mut rest);
    deserializer.set_max_depth(MAX_DEPTH);
    // It was decoded before, so it is a value.
    let _ = IgnoredAny::deserialize(&mut deserializer);
    rest.len()
}

macro_rules! plain_message {
    ($($name:ident)*) => {$(
        impl $name {
            /// Appends the message as a frame.
            pub fn write(&self, out: &mut Outgoing, request_id: u64) -> Result<(), FrameError> {
                write_frame(out, Opcode::$name, request_id, |out| encode_body(out, self))
            }

            /// Decodes the message in a frame.
            pub fn read(frame: &Frame) -> Result<Self, DecodeError> {
                match frame.opcode {
                    Opcode::$name => decode_body(frame.opcode, &frame.body),
                    other => Err(DecodeError::Unexpected(other)),
                }
            }
        }
    )*};
}

plain_message! { Hello Welcome }

impl PeerReply {
    /// Appends the message as a frame.
    pub fn write(&self, out: &mut Outgoing, request_id: u64) -> Result<(), FrameError> {
        use crate::message::PeerReplyBody as Body;
        write_frame(out, Opcode::PeerReply, request_id, |out| match self.body {
            Body::Register(_) | Body::Outcome(_) | Body::Receipted(..) => {
                compact::encode(out, self)
            }
            Body::Batch(_) | Body::Votes(_) => compact::encode_only(out, self),
            Body::Page(ref it) if out.is_compact_page(it.entries.len()) => {
                compact::encode(out, self)
            }
            _ => encode_body(out, self),
        })
    }

    /// Decodes the message in a frame.
    #[inline]
    pub fn read(frame: &Frame) -> Result<Self, DecodeError> {
        match frame.opcode {
            Opcode::PeerReply => compact::decode(frame, |reply| reply),
            other => Err(DecodeError::Unexpected(other)),
        }
    }
}

impl ClientReply {
    /// Appends the message as a frame.
    pub fn write(&self, out: &mut Outgoing, request_id: u64) -> Result<(), FrameError> {
        use crate::message::ReplyBody as Body;
        write_frame(out, Opcode::ClientReply, request_id, |out| {
            match self.body {
                Body::Outcome(_) | Body::Receipted(..) => compact::encode(out, self),
                Body::Batch(_) => compact::encode_only(out, self),
                Body::Page(ref it) if out.is_compact_page(it.entries.len()) => {
                    compact::encode(out, self)
                }
                _ => encode_body(out, self),
            }
        })
    }

    /// Decodes the message in a frame.
    #[inline]
    pub fn read(frame: &Frame) -> Result<Self, DecodeError> {
        match frame.opcode {
            Opcode::ClientReply => compact::decode(frame, |reply| reply),
            other => Err(DecodeError::Unexpected(other)),
        }
    }
}

/// Appends an operation, and its terms if it has any, to the body of a frame.
pub fn encode_operation(out: &mut Outgoing, operation: &Operation, terms: Option<&Terms>) {
    match terms {
        None => compact::encode(out, operation),
        Some(terms) if out.is_compact() => {
            let mut writer = compact::Writer::begin(out);
            operation.put(&mut writer);
            terms.put(&mut writer);
        }
        Some(terms) => encode_body(out, &(operation, terms)),
    }
}

impl TraceParent {
    /// Appends the context as a frame.
    pub fn write(&self, out: &mut Outgoing, request_id: u64) -> Result<(), FrameError> {
        write_frame(out, Opcode::Trace, request_id, |out| encode_body(out, self))
    }

    /// Decodes the context in a frame.
    pub fn read(frame: &Frame) -> Result<Self, DecodeError> {
        match frame.opcode {
            Opcode::Trace => decode_body(frame.opcode, &frame.body),
            other => Err(DecodeError::Unexpected(other)),
        }
    }

    /// Appends the context, and then the request that `write` appends. Leaves the context out if
    /// the connection's version lacks it.
    ///
    /// # Errors
    /// Fails if `write` does. `out` is then as it was before.
    pub fn announce(
        &self,
        out: &mut Outgoing,
        version: Version,
        write: impl FnOnce(&mut Outgoing) -> Result<(), FrameError>,
    ) -> Result<(), FrameError> {
        let before = out.len();
        if version >= Opcode::Trace.since() {
            self.write(out, 0)?;
        }
        write(out).inspect_err(|_| drop(out.split_last(out.len() - before)))
    }
}

impl ClientRequest {
    /// The kind of its frame.
    pub fn opcode(&self) -> Opcode {
        match self {
            Self::Operate(_) => Opcode::ClientOperate,
            Self::Scan(_) => Opcode::ClientScan,
            Self::Topology { .. } => Opcode::ClientTopology,
            Self::Status => Opcode::ClientStatus,
            Self::Change { .. } => Opcode::ClientChange,
            Self::Join(_) => Opcode::ClientJoin,
            Self::AcceptClock => Opcode::ClientAcceptClock,
            Self::LearnTopology(_) => Opcode::ClientLearnTopology,
            Self::Overloaded => Opcode::ClientOverloaded,
            Self::Charge(..) => Opcode::ClientCharge,
            Self::Neighbors(_) => Opcode::ClientNeighbors,
            Self::Recovery(_) => Opcode::ClientRecovery,
            Self::Drain(_) => Opcode::ClientDrain,
            Self::Upgrade(_) => Opcode::ClientUpgrade,
            Self::RepairStatus => Opcode::ClientRepair,
            Self::Activity => Opcode::ClientActivity,
            Self::DiskSpace => Opcode::ClientDiskSpace,
            Self::Settings => Opcode::ClientSettings,
            Self::ChangeSetting(..) => Opcode::ClientChangeSetting,
            Self::AutoRemove => Opcode::ClientAutoRemove,
            Self::SetAutoRemove(..) => Opcode::ClientSetAutoRemove,
            Self::Pace(_) => Opcode::ClientPace,
            Self::Hot(_) => Opcode::ClientHot,
            Self::Batch(batch) if batch.write_ids.is_empty() => Opcode::ClientBatch,
            Self::Batch(_) => Opcode::ClientBatchWithIds,
            Self::Abandoned(_) => Opcode::ClientAbandoned,
            Self::ChangeRegion(..) => Opcode::ClientChangeRegion,
            Self::ReplicaScan(_) => Opcode::ClientReplicaScan,
            Self::OperateAt(..) => Opcode::ClientOperateAt,
            Self::ScanAt(..) => Opcode::ClientScanAt,
            Self::ScanSorted(..) => Opcode::ClientScanSorted,
            Self::ScanAttributes(..) => Opcode::ClientScanAttributes,
            Self::ScanToDelete(..) => Opcode::ClientScanToDelete,
            Self::Count(..) => Opcode::ClientCount,
            Self::ChangeRegions { .. } => Opcode::ClientChangeRegions,
            Self::Feed(_) => Opcode::ClientFeed,
            Self::Follow(..) => Opcode::ClientFollow,
            Self::ConfigureKeyspace(..) => Opcode::ClientConfigureKeyspace,
            Self::EditKeyspace(..) => Opcode::ClientEditKeyspace,
        }
    }

    /// Appends the message as a frame.
    pub fn write(&self, out: &mut Outgoing, request_id: u64) -> Result<(), FrameError> {
        write_frame(out, self.opcode(), request_id, |out| match self {
            Self::Operate(operation) => encode_operation(out, operation, None),
            Self::Scan(scan) => encode_body(out, scan),
            Self::Topology { epoch } => encode_body(out, epoch),
            Self::Status
            | Self::RepairStatus
            | Self::Activity
            | Self::DiskSpace
            | Self::Settings
            | Self::AutoRemove
            | Self::Overloaded
            | Self::AcceptClock => (),
            Self::Batch(batch) if batch.write_ids.is_empty() => compact::encode_only(out, batch),
            Self::Batch(batch) => {
                let to = &mut compact::Writer::begin(out);
                batch.put(to);
                batch.write_ids.put(to);
            }
            Self::SetAutoRemove(millis, epoch) => encode_body(out, &(millis, epoch)),
            Self::Charge(keyspace, count) => encode_body(out, &(keyspace, count)),
            Self::Neighbors(keyspace) => encode_body(out, keyspace),
            Self::ChangeSetting(change, epoch) => encode_body(out, &(change, epoch)),
            Self::Pace(bytes) => encode_body(out, bytes),
            Self::Hot(asked) => encode_body(out, asked),
            Self::Change { change, epoch } => encode_body(out, &(change, epoch)),
            Self::Join(joining) => encode_body(out, joining),
            Self::LearnTopology(encoded) => encode_body(out, encoded),
            Self::Recovery(after) => encode_body(out, after),
            Self::Drain(is_drained) => encode_body(out, is_drained),
            Self::Upgrade(step) => encode_body(out, step),
            Self::ChangeRegion(change, epoch) => encode_body(out, &(change, epoch)),
            Self::ReplicaScan(scan) | Self::Abandoned(scan) => encode_body(out, scan),
            Self::OperateAt(operation, terms) => encode_operation(out, operation, Some(terms)),
            Self::ScanAt(scan, consistency) => encode_body(out, &(scan, consistency)),
            Self::ScanSorted(scan, at, direction) | Self::ScanAttributes(scan, at, direction) => {
                encode_body(out, &(scan, at, direction))
            }
            Self::ScanToDelete(scan, at, direction) => encode_body(out, &(scan, at, direction)),
            Self::Count(scan, at) => encode_body(out, &(scan, at)),
            Self::Feed(asked) => encode_body(out, asked),
            Self::Follow(asked, witness) => encode_body(out, &(asked, witness)),
            Self::ConfigureKeyspace(change, extended, epoch) => {
                encode_body(out, &(change, extended, epoch))
            }
            Self::EditKeyspace(keyspace, edit, epoch) => encode_body(out, &(keyspace, edit, epoch)),
            Self::ChangeRegions {
                change,
                regions,
                epoch,
            } => encode_body(out, &(change, regions, epoch)),
        })
    }

    /// Decodes the message in a frame.
    pub fn read(frame: &Frame) -> Result<Self, DecodeError> {
        let opcode = frame.opcode;
        match opcode {
            Opcode::ClientOperate => compact::decode(frame, Self::Operate),
            Opcode::ClientScan => decode_body(opcode, &frame.body).map(Self::Scan),
            Opcode::ClientTopology => {
                decode_body(opcode, &frame.body).map(|epoch| Self::Topology { epoch })
            }
            Opcode::ClientStatus => empty(frame).map(|()| Self::Status),
            Opcode::ClientChange => decode_body(opcode, &frame.body)
                .map(|(change, epoch)| Self::Change { change, epoch }),
            Opcode::ClientJoin if frame.body.len() > MAX_JOIN_LEN => Err(DecodeError::TooLong {
                opcode,
                len: frame.body.len(),
                max: MAX_JOIN_LEN,
            }),
            Opcode::ClientJoin => decode_body(opcode, &frame.body).map(Self::Join),
            Opcode::ClientHot if frame.body.len() > MAX_HOT_LEN => Err(DecodeError::TooLong {
                opcode,
                len: frame.body.len(),
                max: MAX_HOT_LEN,
            }),
            Opcode::ClientHot => decode_body(opcode, &frame.body).map(Self::Hot),
            Opcode::ClientPace => decode_body(opcode, &frame.body).map(Self::Pace),
            Opcode::ClientBatch => compact::decode_batch(frame, Self::Batch),
            Opcode::ClientBatchWithIds => compact::decode_batch(frame, |(batch, write_ids)| {
                Self::Batch(crate::message::Batch { write_ids, ..batch })
            }),
            Opcode::ClientRepair => empty(frame).map(|()| Self::RepairStatus),
            Opcode::ClientActivity => empty(frame).map(|()| Self::Activity),
            Opcode::ClientDiskSpace => empty(frame).map(|()| Self::DiskSpace),
            Opcode::ClientSettings => empty(frame).map(|()| Self::Settings),
            Opcode::ClientChangeSetting => decode_body(opcode, &frame.body)
                .map(|(change, epoch)| Self::ChangeSetting(change, epoch)),
            Opcode::ClientAutoRemove => empty(frame).map(|()| Self::AutoRemove),
            Opcode::ClientSetAutoRemove => decode_body(opcode, &frame.body)
                .map(|(millis, epoch)| Self::SetAutoRemove(millis, epoch)),
            Opcode::ClientAbandoned => decode_body(opcode, &frame.body).map(Self::Abandoned),
            Opcode::ClientChangeRegion => decode_body(opcode, &frame.body)
                .map(|(change, epoch)| Self::ChangeRegion(change, epoch)),
            Opcode::ClientReplicaScan => decode_body(opcode, &frame.body).map(Self::ReplicaScan),
            Opcode::ClientOperateAt => compact::decode(frame, |(operation, terms)| {
                Self::OperateAt(operation, terms)
            }),
            Opcode::ClientScanAt => decode_body(opcode, &frame.body)
                .map(|(scan, consistency)| Self::ScanAt(scan, consistency)),
            Opcode::ClientScanAttributes => decode_body(opcode, &frame.body)
                .map(|(scan, at, direction)| Self::ScanAttributes(scan, at, direction)),
            Opcode::ClientScanSorted => decode_body(opcode, &frame.body)
                .map(|(scan, at, direction)| Self::ScanSorted(scan, at, direction)),
            Opcode::ClientScanToDelete => decode_body(opcode, &frame.body)
                .map(|(scan, at, direction)| Self::ScanToDelete(scan, at, direction)),
            Opcode::ClientCount => {
                decode_body(opcode, &frame.body).map(|(scan, at)| Self::Count(scan, at))
            }
            Opcode::ClientChangeRegions => {
                decode_body(opcode, &frame.body).map(|(change, regions, epoch)| {
                    Self::ChangeRegions {
                        change,
                        regions,
                        epoch,
                    }
                })
            }
            Opcode::ClientFeed | Opcode::ClientFollow if frame.body.len() > MAX_FEED_LEN => {
                Err(DecodeError::TooLong {
                    opcode,
                    len: frame.body.len(),
                    max: MAX_FEED_LEN,
                })
            }
            Opcode::ClientFeed => decode_body(opcode, &frame.body).map(Self::Feed),
            Opcode::ClientFollow => decode_body(opcode, &frame.body)
                .map(|(asked, witness)| Self::Follow(asked, witness)),
            Opcode::ClientConfigureKeyspace => decode_body(opcode, &frame.body)
                .map(|(change, extended, epoch)| Self::ConfigureKeyspace(change, extended, epoch)),
            Opcode::ClientEditKeyspace => decode_body(opcode, &frame.body)
                .map(|(keyspace, edit, epoch)| Self::EditKeyspace(keyspace, edit, epoch)),
            Opcode::ClientAcceptClock => empty(frame).map(|()| Self::AcceptClock),
            Opcode::ClientCharge => {
                decode_body(opcode, &frame.body).map(|(id, count)| Self::Charge(id, count))
            }
            Opcode::ClientNeighbors => decode_body(opcode, &frame.body).map(Self::Neighbors),
            Opcode::ClientOverloaded => empty(frame).map(|()| Self::Overloaded),
            Opcode::ClientRecovery => decode_body(opcode, &frame.body).map(Self::Recovery),
            Opcode::ClientLearnTopology => {
                decode_body(opcode, &frame.body).map(Self::LearnTopology)
            }
            Opcode::ClientDrain => decode_body(opcode, &frame.body).map(Self::Drain),
            Opcode::ClientUpgrade => decode_body(opcode, &frame.body).map(Self::Upgrade),
            other => Err(DecodeError::Unexpected(other)),
        }
    }
}

fn empty(frame: &Frame) -> Result<(), DecodeError> {
    match frame.body.len() {
        0 => Ok(()),
        trailing => Err(DecodeError::Trailing {
            opcode: frame.opcode,
            trailing,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{HEADER_LEN, read_frame};
    use crate::message::Joining;
    use crate::{Content, Epoch};

    #[test]
    fn large_values_are_not_copied() {
        let at = |content: &Content| content.bytes().map(|bytes| bytes.as_ptr());
        for (len, is_shared) in [(300 << 10, true), (100, false)] {
            let content = Content::value(vec![7; len]);
            let mut out = Outgoing::default();
            let written = write_frame(&mut out, Opcode::Hello, 1, |out| encode_body(out, &content));
            written.expect("small");
            let body = Bytes::from(out.to_vec()).slice(HEADER_LEN..);
            let pieces =
                std::iter::from_fn(|| Some(out.take_first(1 << 20)).filter(|p| !p.is_empty()));
            let sent: Vec<_> = pieces.map(|piece| piece.as_ptr()).collect();
            assert_eq!(sent.contains(&at(&content).expect("a value")), is_shared);

            let read: Content = decode_body(Opcode::Hello, &body).expect("as written");
            assert_eq!(read, content);
            let read = at(&read).expect("a value");
            assert_eq!(body.as_ptr_range().contains(&read), is_shared);
        }
    }

    #[test]
    fn a_body_without_a_frame_is_whole() {
        let content = Content::value(vec![7; 300 << 10]);
        let mut out = Outgoing::default();
        encode_body(&mut out, &content);
        let read = decode_body::<Content>(Opcode::Hello, &out.to_vec().into());
        assert!(read.is_ok_and(|read| read == content));
    }

    #[test]
    fn a_machine_that_joins_cannot_say_much() {
        let read = |hosts| {
            let joining = Joining {
                invitation: Bytes::new(),
                key: Bytes::new(),
                address: String::new(),
                hosts: vec![String::new(); hosts],
            };
            let mut out = Outgoing::default();
            let written = ClientRequest::Join(joining).write(&mut out, 0);
            written.expect("it fits a frame");
            let frame = read_frame(&mut out.to_vec()[..].into());
            ClientRequest::read(&frame.expect("valid").expect("whole"))
        };
        assert!(read(8_000).is_ok());
        assert!(matches!(read(9_000), Err(DecodeError::TooLong { .. })));
    }

    #[test]
    fn bytes_after_a_message_are_refused() {
        let mut body = Outgoing::default();
        encode_body(&mut body, &Epoch(7));
        let body = Bytes::from(body.to_vec());
        assert_eq!(
            decode_body::<Epoch>(Opcode::Hello, &body).ok(),
            Some(Epoch(7))
        );
        for rest in [&[0x01][..], &[0x91], &[0xc0, 0xc1], &[0xd9], &[0xcf, 0]] {
            let longer = Bytes::from([&body[..], rest].concat());
            let refused = decode_body::<Epoch>(Opcode::Hello, &longer);
            let seen = matches!(refused, Err(DecodeError::Trailing { trailing, .. }) if trailing == rest.len());
            assert!(seen, "{rest:02x?}: {refused:?}");
        }
    }
}
