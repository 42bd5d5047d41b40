//! Targets for `checks/fuzz/`: the decoders of what comes from peers, clients and operators. Each
//! takes any bytes, and panics only if a decoder breaks its promise.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::BytesMut;
use dunlin_membership::{Placement, decode_extended, decode_first_format, encode_extended};
use dunlin_protocol::codec::DecodeError;
use dunlin_protocol::frame::{Frame, FrameError, read_frame, read_frame_of};
use dunlin_protocol::message::{
    ClientReply, ClientRequest, Hello, PeerReply, PeerRequest, Welcome,
};
use dunlin_protocol::{Outgoing, TraceParent, Version};

use crate::Standing;

/// Reads a stream of frames in every version. Each message that is accepted can be sent on.
pub fn wire(bytes: &[u8]) {
    for version in (Version::OLDEST.0..=Version::NEWEST.0).map(Version) {
        let mut input = BytesMut::from(bytes);
        while let Ok(Some(frame)) = read_frame_of(version, &mut input) {
            let Ok(frame) = frame else { continue };
            assert!(frame.opcode.since() <= version);
            send_on(&frame, Hello::read, Hello::write);
            send_on(&frame, Welcome::read, Welcome::write);
            send_on(&frame, TraceParent::read, TraceParent::write);
            send_on(&frame, ClientRequest::read, ClientRequest::write);
            send_on(&frame, ClientReply::read, ClientReply::write);
            send_on(&frame, PeerRequest::read, PeerRequest::write);
            send_on(&frame, PeerReply::read, PeerReply::write);
        }
    }
}

fn send_on<T: PartialEq + Debug>(
    frame: &Frame,
    read: fn(&Frame) -> Result<T, DecodeError>,
    write: fn(&T, &mut Outgoing, u64) -> Result<(), FrameError>,
) {
    let (Ok(message), mut out) = (read(frame), Outgoing::default()) else {
        return;
    };
    if write(&message, &mut out, 0).is_ok() {
        let again = read_frame(&mut out.to_vec()[..].into()).expect("just written");
        assert_eq!(read(&again.expect("whole")).expect("just written"), message);
    }
}

/// Reads a topology as a peer sends it, and as each release stored it. One that is accepted can be
/// used, and loses nothing when it is passed on.
pub fn topology(bytes: &[u8]) {
    let _ = Standing::decode(bytes);
    if let Some(Ok(topology)) = decode_first_format(bytes, 3) {
        Placement::new(Arc::new(topology));
    }
    if let Ok(whole) = decode_extended(bytes) {
        let encoded = encode_extended(&whole.topology, &whole.extension);
        assert_eq!(decode_extended(&encoded).expect("just encoded"), whole);
        Placement::new(Arc::new(whole.topology));
    }
}

#[cfg(test)]
mod tests {
    use dunlin_membership::Founders;
    use dunlin_protocol::{DataId, Extension, Member, NodeId, Partitioning};
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    fn damaged(mut bytes: Vec<u8>, damage: &[(Index, u8)]) -> Vec<u8> {
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = *byte;
        }
        bytes
    }

    fn damage() -> impl Strategy<Value = Vec<(Index, u8)>> {
        prop::collection::vec(any::<(Index, u8)>(), 0..3)
    }

    fn golden_frame(which: Index) -> Vec<u8> {
        let file = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../checks/compat/snapshots/wire-1.txt"
        );
        let text = std::fs::read_to_string(file).expect("there");
        let hex = *which.get(
            &text
                .split_whitespace()
                .skip(1)
                .step_by(2)
                .collect::<Vec<_>>(),
        );
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
        (0..hex.len()).step_by(2).map(byte).collect()
    }

    fn draft() -> Vec<u8> {
        let member = Member {
            id: NodeId(1),
            address: "host:1".to_owned(),
            region: String::new(),
            zone: String::new(),
            host: String::new(),
            weight: 1,
            data: DataId(1),
            is_leaving: false,
        };
        let founders = Founders {
            name: "fuzz".to_owned(),
            members: vec![member],
            partitioning: Partitioning::new(6).expect("in range"),
        };
        let draft = founders.draft(1).expect("valid");
        encode_extended(&draft, &Extension::of(Version::NEWEST)).to_vec()
    }

    proptest! {
        #[test]
        fn damaged_frames(which in any::<Index>(), damage in damage()) {
            wire(&damaged(golden_frame(which).repeat(2), &damage));
        }

        #[test]
        fn damaged_topologies(damage in damage()) {
            topology(&damaged(draft(), &damage));
        }
    }
}
