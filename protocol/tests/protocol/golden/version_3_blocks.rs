//! The bytes of the messages for bulk moves, which wire version 3 adds.

use dunlin_protocol::message::{
    AskBlocks, AskChanges, Block, BlockEntry, Blocks, ClientRequest, Load, PeerReply,
    PeerReplyBody, PeerRequest, RepairReply, RepairRequest, Unit,
};
use dunlin_protocol::{Epoch, Key, KeyspaceId, Millis, PartitionId};

use super::{check, key, record, stamp, value};

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-blocks.txt");

fn entry(number: usize) -> BlockEntry {
    let key = Key::new(format!("{number:03}")).expect("a key");
    BlockEntry::new(key, record(value()), stamp(7), stamp(8))
}

#[test]
fn requests_are_what_they_were() {
    let changes = AskChanges {
        unit: Unit {
            keyspace: KeyspaceId(1),
            partition: PartitionId(2),
        },
        number: Epoch(3),
        since: None,
        after: Some(key()),
    };
    let mut asked = AskBlocks::new(changes, 4);
    asked.following.push(KeyspaceId(5));
    let requests = [RepairRequest::Blocks(asked), RepairRequest::Load(true)];
    check(
        (GOLDEN, "PeerBulk"),
        &requests.map(PeerRequest::Repair),
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn replies_are_what_they_were() {
    let mut page = Blocks::default();
    page.blocks.push(Block::pack(&[entry(1)]));
    (page.records, page.rest.next) = (1, Some(key()));
    let reply = |reply| PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body: PeerReplyBody::Repair(reply),
    };
    let mut load = Load::default();
    (load.operations, load.requests, load.late) = (5, 6, 7);
    let replies = [RepairReply::Blocks(vec![page]), RepairReply::Load(load)];
    check(
        (GOLDEN, "BulkReply"),
        &replies.map(reply),
        PeerReply::write,
        PeerReply::read,
    );
}

#[test]
fn only_intact_sorted_and_bounded_blocks_unpack() {
    let entries = Vec::from_iter((0..=Block::MAX_ENTRIES).map(entry));
    assert_eq!(
        Block::pack(&entries[1..]).unpack().as_deref(),
        Some(&entries[1..])
    );
    for invalid in [&entries[..], &[entry(2), entry(1)], &[entry(1), entry(1)]] {
        assert_eq!(Block::pack(invalid).unpack(), None);
    }
    let intact = Block::pack(&entries[..2]);
    for at in 0..intact.bytes.len() {
        let (mut block, mut bytes) = (intact.clone(), intact.bytes.to_vec());
        bytes[at] ^= 1;
        block.bytes = bytes.into();
        assert_eq!(block.unpack(), None);
    }
}

#[test]
fn report_of_bulk_work_is_what_it_was() {
    check(
        (GOLDEN, "ClientPace"),
        &[ClientRequest::Pace(5)],
        ClientRequest::write,
        ClientRequest::read,
    );
}
