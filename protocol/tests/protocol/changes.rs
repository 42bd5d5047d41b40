//! Any [`Change`], and what nodes say to each other while data move, for property tests.

use dunlin_protocol::message::{
    AskRoots, ClientRequest, Cut, Partitions, PeerReplyBody, PeerRequest, RepairReply,
    RepairRequest, Roots, Unit,
};
use dunlin_protocol::{
    Change, DataId, Epoch, KeyPrefix, KeyspaceId, Member, MemberChange, Moving, NodeId,
    PartitionId, Setting,
};
use proptest::collection::vec;
use proptest::prelude::*;

use super::generate::level;

/// A request of an administrator.
pub(crate) fn change_request() -> impl Strategy<Value = ClientRequest> {
    prop_oneof![
        (change(), any::<Option<u64>>()).prop_map(|(change, epoch)| ClientRequest::Change {
            change,
            epoch: epoch.map(Epoch)
        }),
        any::<bool>().prop_map(ClientRequest::Drain),
    ]
}

pub(crate) fn change() -> impl Strategy<Value = Change> {
    let node = || any::<u64>().prop_map(NodeId);
    let partitions = || vec(moving(), 0..5);
    prop_oneof![
        member().prop_map(Change::Join),
        node().prop_map(Change::Leave),
        (node(), member()).prop_map(|(gone, by)| Change::Replace { gone, by }),
        (node(), member()).prop_map(|(node, like)| Change::Set {
            node,
            to: MemberChange {
                address: Some(like.address),
                weight: Some(like.weight),
                ..MemberChange::default()
            },
        }),
        (vec(node(), 0..5), any::<u64>()).prop_map(|(gone, epoch)| Change::Recover {
            gone,
            epoch: Epoch(epoch),
        }),
        vec(node(), 0..5).prop_map(Change::Settle),
        (node(), partitions()).prop_map(|(node, partitions)| Change::Copied { node, partitions }),
        (node(), partitions()).prop_map(|(node, partitions)| Change::Renew { node, partitions }),
        (".{0,9}", vec(setting(), 0..4))
            .prop_map(|(name, settings)| Change::CreateKeyspace { name, settings }),
        any::<u32>().prop_map(|id| Change::DropKeyspace(KeyspaceId(id))),
        (any::<u32>(), vec(setting(), 0..4)).prop_map(|(id, settings)| Change::AlterKeyspace {
            keyspace: KeyspaceId(id),
            settings,
        }),
    ]
}

fn setting() -> impl Strategy<Value = Setting> {
    prop_oneof![
        any::<u8>().prop_map(Setting::Replicas),
        level().prop_map(Setting::ReadLevel),
        level().prop_map(Setting::WriteLevel),
        any::<u64>().prop_map(Setting::Ttl),
        any::<u64>().prop_map(Setting::MaxValueLen),
        (0..128u8, 1..=KeyPrefix::MAX_DEPTH).prop_map(|(delimiter, depth)| {
            let prefix = KeyPrefix::new(delimiter.into(), depth);
            Setting::PartitionBy(prefix.expect("in range"))
        }),
        any::<u64>().prop_map(Setting::MaxRequests),
        any::<u64>().prop_map(Setting::MaxKeys),
        any::<u64>().prop_map(Setting::MaxBytes),
    ]
}

pub(crate) fn about_change() -> impl Strategy<Value = PeerRequest> {
    let one = (any::<u16>(), any::<u64>());
    let one = one.prop_map(|(p, number)| (PartitionId(p), Epoch(number)));
    let some = (any::<u32>(), vec(one, 0..5));
    prop_oneof![
        change().prop_map(PeerRequest::Change),
        ask_roots().prop_map(|asked| PeerRequest::Repair(RepairRequest::Roots(asked))),
        some.prop_map(|(keyspace, partitions)| {
            let keyspace = KeyspaceId(keyspace);
            PeerRequest::FindEmpty(Partitions {
                keyspace,
                partitions,
            })
        }),
    ]
}

pub(crate) fn short_reply() -> impl Strategy<Value = PeerReplyBody> {
    let partitions = vec(any::<u16>().prop_map(PartitionId), 0..5);
    prop_oneof![
        Just(PeerReplyBody::Pong),
        roots().prop_map(|roots| PeerReplyBody::Repair(RepairReply::Roots(roots))),
        partitions.prop_map(PeerReplyBody::Empty),
    ]
}

fn ask_roots() -> impl Strategy<Value = AskRoots> {
    let all = (
        any::<(u64, u64, bool, Option<u64>)>(),
        vec(any::<(u32, u32)>(), 0..5),
    );
    all.prop_map(|((from, epoch, is_behind, second), spans)| AskRoots {
        from: NodeId(from),
        epoch: Epoch(epoch),
        is_behind,
        second,
        spans,
    })
}

fn roots() -> impl Strategy<Value = Roots> {
    let unit = any::<(u32, u16)>().prop_map(|(keyspace, partition)| Unit {
        keyspace: KeyspaceId(keyspace),
        partition: PartitionId(partition),
    });
    let lists = (vec(unit, 0..5), vec(any::<Option<u128>>(), 0..5));
    (any::<(u64, u64, u64, Option<u32>)>(), lists).prop_map(|(numbers, (unsettled, digests))| {
        let (stored_at, position, second, pending_millis) = numbers;
        let stored_at = dunlin_protocol::Millis(stored_at);
        Roots {
            cut: Cut {
                stored_at,
                position,
            },
            second,
            pending_millis,
            unsettled,
            digests,
        }
    })
}

fn moving() -> impl Strategy<Value = Moving> {
    let all = (any::<u16>(), any::<u16>(), any::<u64>());
    all.prop_map(|(assignment, partition, number)| Moving {
        assignment,
        partition: PartitionId(partition),
        number: Epoch(number),
    })
}

fn member() -> impl Strategy<Value = Member> {
    let texts = (".{0,9}", ".{0,9}", ".{0,9}", ".{0,9}");
    let numbers = (any::<u64>(), any::<u16>(), any::<u128>(), any::<bool>());
    (texts, numbers).prop_map(|(texts, (id, weight, data, is_leaving))| {
        let (address, region, zone, host) = texts;
        Member {
            id: NodeId(id),
            address,
            region,
            zone,
            host,
            weight,
            data: DataId(data),
            is_leaving,
        }
    })
}
