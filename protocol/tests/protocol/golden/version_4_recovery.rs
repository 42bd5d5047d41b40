//! The bytes of the messages that wire version 4 adds.

use dunlin_protocol::hash::HashEdit;
use dunlin_protocol::message::{
    ClientReply, ClientRequest, Notice, PeerRequest, RecoveryStatus, RegionChange, RepairRequest,
    ReplyBody, SettingChange, Unit,
};
use dunlin_protocol::{ClusterSetting, RegionOutage, Right};
use dunlin_protocol::{Command, Epoch, Key, KeyspaceId, Millis, NodeId, PartitionId};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-4-recovery.txt");

#[test]
fn the_requests_about_settings_are_what_they_were() {
    let golden = include_str!("../../../../checks/compat/snapshots/wire-4-settings.txt");
    let change = SettingChange::new(ClusterSetting::S3Domain, Some("a".into()));
    let all = [
        ClientRequest::Settings,
        ClientRequest::ChangeSetting(change, Epoch(2)),
    ];
    let needs = all.each_ref().map(ClientRequest::needs);
    assert_eq!(needs, [None, Some((KeyspaceId::SYSTEM, Right::Admin))]);
    check(
        (golden, "ClientRequest"),
        &all,
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn the_messages_about_load_are_what_they_were() {
    let golden = include_str!("../../../../checks/compat/snapshots/wire-4-overload.txt");
    for (name, request) in [
        ("ClientOverloaded", ClientRequest::Overloaded),
        ("ClientCharge", ClientRequest::Charge(KeyspaceId(5), 6)),
        ("ClientNeighbors", ClientRequest::Neighbors(KeyspaceId(5))),
    ] {
        check(
            (golden, name),
            &[request],
            ClientRequest::write,
            ClientRequest::read,
        );
    }
    let mut notice = Notice::default();
    (notice.is_stuck, notice.demand) = (true, vec![(KeyspaceId(5), 6)]);
    let request = PeerRequest::Repair(RepairRequest::Notice(notice));
    check(
        (golden, "PeerNotice"),
        &[request],
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn changes_of_regions_are_what_they_were() {
    let [region, to] = ["eu", "us"].map(String::from);
    let plan = [(KeyspaceId(5), (RegionOutage::LossyFailover, Millis(6)))].into();
    let restore = RegionChange::Restore {
        region: region.clone(),
        exported: Epoch(7),
    };
    let changes = [RegionChange::FailOver { region, to, plan }, restore];
    check(
        (
            include_str!("../../../../checks/compat/snapshots/wire-4-failover.txt"),
            "ClientChangeRegion",
        ),
        &changes.map(|it| ClientRequest::ChangeRegion(it, Epoch(8))),
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn typed_commands_are_what_they_were() {
    let pair = ["f", "v"].map(Into::into);
    let edits = [
        HashEdit::Set(vec![pair.clone()]),
        HashEdit::SetIfAbsent(pair),
        HashEdit::Delete(vec!["f".into()]),
        HashEdit::Increment("f".into(), -1),
    ];
    let golden: [&[u8]; 4] = [
        b"\xa3Set\x91\x92\xc4\x01f\xc4\x01v",
        b"\xabSetIfAbsent\x92\xc4\x01f\xc4\x01v",
        b"\xa6Delete\x91\xc4\x01f",
        b"\xa9Increment\x92\xc4\x01f\xff",
    ];
    for (command, golden) in edits.map(Command::Hash).into_iter().zip(golden) {
        let (conditions, edit) = command.clone().encode().expect("small");
        assert_eq!(
            edit.appended().expect("an append")[..],
            [b"\x81\xa4Hash\x81", golden].concat()
        );
        assert_eq!(Command::decode(&conditions, &edit), command);
        assert_eq!(Command::decode(&[], &edit), Command::Bytes(edit));
    }
}

#[test]
fn messages_are_what_they_were() {
    let unit = Unit {
        keyspace: KeyspaceId(5),
        partition: PartitionId(6),
    };
    let key = (unit, Key::new("k").expect("short"));
    check(
        (GOLDEN, "ClientRecovery"),
        &[None, Some(key.clone())].map(ClientRequest::Recovery),
        ClientRequest::write,
        ClientRequest::read,
    );
    let mut status = RecoveryStatus::default();
    (status.strangers, status.is_stuck, status.undecided) = (vec![NodeId(7)], true, vec![key]);
    let reply = ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Recovery(status.into()),
    };
    check(
        (GOLDEN, "RecoveryReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn transactions_are_what_they_were() {
    use dunlin_protocol::transaction::*;
    use dunlin_protocol::{Condition, Content, Mutation, Stamp, Status};

    let (id, key, expires_at) = (
        Stamp::new(Millis(1), 2, 3),
        Key::new("k").expect("short"),
        Millis(4),
    );
    let item = Item {
        key: key.clone(),
        conditions: vec![Condition::Present],
        mutation: Some(Mutation::Delete),
        reads: true,
        options: ItemOptions::default(),
    };
    let update = Update {
        claim: id,
        content: Content::Tombstone,
        expires_at,
    };
    let outcome = ItemOutcome {
        status: Status::Ok,
        version: id,
        expires_at,
        content: Some(Content::value("v")),
        number: Some(5),
    };
    let steps = [
        Step::Claim {
            wants_value: true,
            deletes: false,
        },
        Step::Decide {
            owner: Some(id),
            value: "d".into(),
            expires_at,
            deletes: false,
        },
        Step::Release(id, Some(update.clone())),
    ];
    let commit = Decision::Evaluated {
        request: 6,
        outcomes: vec![outcome],
        updates: vec![(key, update)],
    };
    let next = decision_key(next_try(id));
    assert_eq!(decided_by(next.as_bytes()), Some(next_try(id)));
    let all = encode(&(
        to_action(&[item]),
        steps,
        [commit, Decision::Aborted, Decision::Cancelled],
        next,
    ));
    assert_eq!(
        blake3::hash(&all).to_hex().as_str(),
        "35c55279302654a91e3025b7cb4821c71872d2909fc4e6fabd4aa95c1cfbbe36"
    );
}

#[test]
fn compact_pages_holds_and_merging_are_what_they_were() {
    use dunlin_protocol::{
        Epoch, Extension, Hold, KeyspaceEdit, KeyspaceId, KeyspaceSettings, Outgoing, Stamp,
        Version,
    };

    let mut out = Outgoing::default();
    out.set_version(Version::MERGING);
    super::peer_replies()
        .iter()
        .for_each(|it| it.write(&mut out, 1).expect("it is short"));
    super::client_replies()
        .iter()
        .for_each(|it| it.write(&mut out, 1).expect("it is short"));
    let (id, mut extension) = (Stamp::new(Millis(1), 2, 3), Extension::of(Version::MERGING));
    extension.merging.insert(KeyspaceId(4));
    extension.hold = Some(Hold {
        id,
        keyspaces: [KeyspaceId(5)].into(),
        since: Epoch(6),
        until: Millis(7),
    });
    let mut feed = dunlin_protocol::message::AskFeed::default();
    feed.marks_claims = true;
    let requests = (
        KeyspaceEdit::Hold(id, vec![KeyspaceId(5)]),
        KeyspaceSettings::default().merging().extended,
        feed,
    );
    dunlin_protocol::codec::encode_body(&mut out, &requests);
    let all = [
        out.to_vec(),
        rmp_serde::to_vec_named(&extension).expect("memory takes it"),
    ]
    .concat();
    assert_eq!(
        blake3::hash(&all).to_hex().as_str(),
        "854de6ccb0b9efbd57e7c2505a14cf65dea34a5802011e39f5abae789c78bce1"
    );
}
