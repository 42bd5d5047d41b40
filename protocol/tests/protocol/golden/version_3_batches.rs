//! The bytes of batches, which wire version 3 adds.

use bytes::BytesMut;
use dunlin_protocol::frame::read_frame;
use dunlin_protocol::message::{
    Batch, BatchAction, BatchCall, BatchReply, BatchResult, BatchValue, ClientReply, ClientRequest,
    KeyCall, KeyHead, KeyReply, KeyRequest, PeerReply, PeerReplyBody, PeerRequest, ReplyBody,
};
use dunlin_protocol::{
    Action, Attributes, Consistency, Epoch, Key, KeyspaceId, Level, Millis, Operation, Outgoing,
    PartitionId, RecordHead, Stamp,
};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-batches.txt");

fn stamp(counter: u16) -> Stamp {
    Stamp::new(Millis(1_700_000_000_000), counter, 9)
}

fn key() -> Key {
    Key::new("key").expect("short")
}

fn value() -> Option<BatchValue> {
    Some((
        "value".into(),
        Attributes(vec![("name".into(), "text".into())]),
    ))
}

fn request(count: usize) -> ClientRequest {
    let first = Operation {
        keyspace: KeyspaceId(1),
        key: key(),
        level: Some(Level::One),
        op_id: stamp(1),
        tried: false,
        timeout_millis: 2,
        seen: stamp(3),
        epoch: Epoch(4),
        action: Action::Read { value: true },
        is_foreign: false,
        wants_current: false,
        wants_receipt: false,
    };
    let actions = [
        BatchAction::GET,
        BatchAction::Get {
            version: stamp(5),
            acknowledged_by: Millis(6),
        },
        BatchAction::Write {
            value: value(),
            ttl_millis: u64::MAX,
        },
        BatchAction::Write {
            value: None,
            ttl_millis: 0,
        },
    ];
    let items = actions
        .into_iter()
        .cycle()
        .take(count)
        .map(|it| (key(), it));
    ClientRequest::Batch(Batch::new(
        &first,
        Some(Consistency::Session),
        items.collect(),
    ))
}

#[test]
fn a_request_is_what_it_was() {
    check(
        (GOLDEN, "ClientBatch"),
        &[request(4)],
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn a_reply_is_what_it_was() {
    let mut body = BatchReply::default();
    let read = |value| BatchResult::Read {
        version: stamp(1),
        expires_at: Millis(300),
        value,
    };
    body.seen = stamp(2);
    body.results = vec![
        read(value()),
        read(None),
        BatchResult::Written,
        BatchResult::Skipped,
        BatchResult::Tried,
        BatchResult::Unknown,
    ];
    let reply = ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Batch(body),
    };
    check(
        (GOLDEN, "BatchReply"),
        &[reply],
        ClientReply::write,
        ClientReply::read,
    );
}

#[test]
fn a_call_is_what_it_was() {
    let write = KeyRequest::Write {
        op_id: stamp(1),
        value: value(),
        ttl_millis: 2,
    };
    let keys = [KeyRequest::Head, KeyRequest::Value, write]
        .map(|it| KeyCall::new(PartitionId(300), Epoch(4), key(), it));
    let call = PeerRequest::Batch(BatchCall::new(KeyspaceId(5), Millis(6), keys.into()));
    check(
        (GOLDEN, "PeerBatch"),
        &[call],
        PeerRequest::write,
        PeerRequest::read,
    );
}

#[test]
fn the_answers_are_what_they_were() {
    let head = RecordHead {
        stamp: stamp(2),
        version: stamp(1),
        expires_at: Millis(3),
        tombstone: false,
        ..RecordHead::ABSENT
    };
    let keys = vec![
        KeyReply::Held(KeyHead::new(&head, stamp(4)), value()),
        KeyReply::Held(KeyHead::new(&RecordHead::ABSENT, Stamp::ZERO), None),
        KeyReply::Written,
        KeyReply::Superseded,
        KeyReply::Declined,
        KeyReply::Refused,
        KeyReply::InDoubt,
    ];
    let reply = PeerReply {
        now: Millis(1),
        epoch: Epoch(2),
        body: PeerReplyBody::Batch(keys.into()),
    };
    check(
        (GOLDEN, "KeyReplies"),
        &[reply],
        PeerReply::write,
        PeerReply::read,
    );
}

#[test]
fn too_many_keys_are_refused_and_no_changed_byte_causes_a_panic() {
    let frame = |count| {
        let mut out = Outgoing::default();
        request(count).write(&mut out, 0).expect("small");
        read_frame(&mut BytesMut::from(&*out.to_vec()))
            .expect("valid")
            .expect("whole")
    };
    assert!(ClientRequest::read(&frame(Batch::MAX_KEYS)).is_ok());
    assert!(ClientRequest::read(&frame(Batch::MAX_KEYS + 1)).is_err());
    for at in 0..frame(4).body.len() {
        for byte in [0, 1, 0x7f, 0x80, 0xff] {
            let mut frame = frame(4);
            frame.body = [&frame.body[..at], &[byte], &frame.body[at + 1..]]
                .concat()
                .into();
            drop(ClientRequest::read(&frame));
        }
    }
}
