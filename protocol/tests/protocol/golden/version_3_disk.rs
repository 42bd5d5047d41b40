//! The bytes of the messages about a disk's capacity, which wire version 3 adds.

use dunlin_protocol::message::{ClientReply, ClientRequest, DiskSpace, ReplyBody};
use dunlin_protocol::{Epoch, Millis};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-disk.txt");

#[test]
fn messages_are_what_they_were() {
    check(
        (GOLDEN, "ClientDiskSpace"),
        &[ClientRequest::DiskSpace],
        ClientRequest::write,
        ClientRequest::read,
    );
    let mut space = DiskSpace::default();
    (space.free_bytes, space.size_bytes) = (5, 6);
    let reply = |space| ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::DiskSpace(space),
    };
    check(
        (GOLDEN, "DiskSpaceReply"),
        &[None, Some(space)].map(reply),
        ClientReply::write,
        ClientReply::read,
    );
}
