//! What clients may do with the rights of their certificates.

use std::time::Duration;

use bytes::Bytes;
use dunlin_node::transport::tls::CertifiedKey;
use dunlin_protocol::message::{ClientRequest, Joining, ReplyBody, ScanRequest};
use dunlin_protocol::{
    Action, Attributes, ChunkKey, Condition, Epoch, KeyspaceId, Level, Mutation, PartitionId,
    Right, Rights, Stamp, Status, UploadId,
};

use crate::server::{Cluster, ask, operation, put};
use crate::transport::{Asker, raw_connection, run};

/// Sends the same operation for another keyspace.
fn within(keyspace: KeyspaceId, request: ClientRequest) -> ClientRequest {
    match request {
        ClientRequest::Operate(operation) => ClientRequest::Operate(dunlin_protocol::Operation {
            keyspace,
            ..operation
        }),
        other => other,
    }
}

fn scan(keyspace: KeyspaceId) -> ClientRequest {
    ClientRequest::Scan(ScanRequest {
        keyspace,
        level: None,
        cursor: None,
        prefix: Bytes::new(),
        start: Bytes::new(),
        end: Bytes::new(),
        limit: 10,
        keys_only: false,
        timeout_millis: 2_000,
        seen: Stamp::ZERO,
    })
}

fn join() -> ClientRequest {
    ClientRequest::Join(Joining {
        invitation: Bytes::new(),
        key: Bytes::new(),
        address: String::new(),
        hosts: Vec::new(),
    })
}

/// A chunk of a large value, with a request to store or to read it.
fn chunk(action: impl Fn(Bytes) -> Action, level: Level) -> ClientRequest {
    let value = Bytes::from_static(b"chunk");
    let key = ChunkKey {
        partition: PartitionId(0),
        upload: UploadId(1),
        index: 0,
        hash: *blake3::hash(&value).as_bytes(),
    };
    match operation("replaced", level, action(value)) {
        ClientRequest::Operate(operation) => ClientRequest::Operate(dunlin_protocol::Operation {
            keyspace: KeyspaceId::DEFAULT.chunks(),
            key: key.to_key(),
            epoch: Epoch(0),
            ..operation
        }),
        other => other,
    }
}

/// Every kind of request, with the right that it needs for the keyspace `default`. `None` means
/// that nobody without the right to do everything may send it.
fn requests() -> Vec<(ClientRequest, Option<Right>)> {
    use Right::{Read, Write};
    let write = |condition: Option<Condition>, mutation| Action::Write {
        conditions: condition.into_iter().collect(),
        mutation,
    };
    let stored = |value| Mutation::Put {
        value,
        attributes: Attributes::default(),
        ttl_millis: 0,
    };
    let read = || Action::Read { value: true };
    let system = KeyspaceId::SYSTEM;
    vec![
        (operation("a", Level::Quorum, read()), Some(Read)),
        (operation("a", Level::Serial, read()), Some(Read)),
        (scan(KeyspaceId::DEFAULT), Some(Read)),
        (chunk(|_| read(), Level::One), Some(Read)),
        (put("a", "1", Level::Quorum), Some(Write)),
        (
            operation("a", Level::Quorum, write(None, Mutation::Delete)),
            Some(Write),
        ),
        (
            operation("n", Level::Serial, write(None, Mutation::increment(1))),
            Some(Write),
        ),
        (
            operation(
                "b",
                Level::Serial,
                write(Some(Condition::Absent), stored(Bytes::new())),
            ),
            Some(Write),
        ),
        // Without an id it is refused for another reason, but only to those who may ask.
        (operation("a", Level::Serial, Action::Outcome), Some(Write)),
        (
            chunk(|value| write(None, stored(value)), Level::Quorum),
            Some(Write),
        ),
        (
            within(system, operation("tokens", Level::Quorum, read())),
            None,
        ),
        (within(system, put("tokens", "x", Level::Quorum)), None),
        (scan(system), None),
        (scan(system.chunks()), None),
        (join(), None),
    ]
}

#[test]
fn each_request_needs_its_right() {
    run(async {
        let mut cluster = Cluster::new(1);
        let node = cluster.start(0).await;
        let ready = ask(&mut cluster.asker(0).await, &put("a", "1", Level::Quorum)).await;
        assert_eq!(ready.status, Status::Ok);
        let cases = [
            ("default", Right::Read, Some(Right::Read)),
            ("*", Right::Read, Some(Right::Read)),
            ("default", Right::Write, Some(Right::Write)),
            ("default", Right::Admin, Some(Right::Admin)),
            ("other", Right::Admin, None),
        ];
        for (keyspace, right, highest) in cases {
            let rights = Rights::default().with(keyspace, right);
            let mut asker = limited(&cluster, &rights).await;
            for (id, (request, needed)) in requests().into_iter().enumerate() {
                let is_allowed = needed.is_some_and(|needed| highest >= Some(needed));
                let status = match asker.ask(id as u64, &request).await {
                    ReplyBody::Outcome(outcome) => outcome.status,
                    _ => Status::Ok,
                };
                let is_forbidden = status == Status::Forbidden;
                assert_eq!(
                    is_forbidden, !is_allowed,
                    "{rights:?}, {request:?}: {status}"
                );
            }
            // Every client needs these to find its way.
            for request in [
                ClientRequest::Status,
                ClientRequest::Topology { epoch: Epoch(0) },
            ] {
                let answer = asker.ask(99, &request).await;
                assert!(!matches!(answer, ReplyBody::Outcome(_)), "{answer:?}");
                if let ReplyBody::Status { keyspaces, .. } = answer {
                    let sized = keyspaces.iter().map(|(id, _)| *id);
                    assert!(
                        sized.eq(highest.map(|_| KeyspaceId::DEFAULT)),
                        "{keyspaces:?}"
                    );
                }
            }
        }
        let mut asker = limited(&cluster, &Rights::all()).await;
        for (id, (request, _)) in requests().into_iter().enumerate() {
            let answer = asker.ask(id as u64, &request).await;
            let is_refused =
                matches!(&answer, ReplyBody::Outcome(o) if o.status == Status::Forbidden);
            assert!(!is_refused, "{request:?}: {answer:?}");
        }
        // An invited machine may do nothing else.
        let end = dunlin_node::system_time() + Duration::from_secs(3_600);
        let invited = cluster.ca.issue_invitation(end);
        let mut asker = connect(&cluster, &invited.expect("issued")).await;
        for (id, (request, _)) in requests().into_iter().enumerate() {
            let answer = asker.ask(id as u64, &request).await;
            let is_refused =
                matches!(&answer, ReplyBody::Outcome(o) if o.status == Status::Forbidden);
            assert_eq!(is_refused, request != join(), "{request:?}: {answer:?}");
        }
        node.stop().await;
    });
}

async fn limited(cluster: &Cluster, rights: &Rights) -> Asker {
    let issued = cluster.ca.issue_limited_client("limited", rights);
    connect(cluster, &issued.expect("issued")).await
}

async fn connect(cluster: &Cluster, own: &CertifiedKey) -> Asker {
    let address = cluster.addresses[0];
    Asker::open(&raw_connection(&cluster.ca, Some(own), b"dunlin/1", address).await).await
}
