//! The bytes of the fast round and of batches of Commits, which wire version 3 adds.

use dunlin_protocol::message::{Commits, PeerReply, PeerReplyBody, PeerRequest, RegisterCall};
use dunlin_protocol::register::{RegisterReply, RegisterRequest, Want};
use dunlin_protocol::{
    Content, Epoch, Key, KeyspaceId, Millis, PartitionId, Record, Stamp, Version,
};

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-fast.txt");

#[test]
fn messages_are_what_they_were() {
    let [base, base_ballot, ballot, stamp, next] = [1, 2, 3, 4, 5].map(|it| Stamp::from_hlc(it, 6));
    let ballot = ballot.to_fast().expect("a small node id");
    let call = |request| RegisterCall {
        keyspace: KeyspaceId(7),
        partition: PartitionId(8),
        key: Key::new(b"k".to_vec()).expect("a key"),
        number: Epoch(9),
        deadline: Millis(10),
        request,
        deletes: false,
    };
    let record = Record::plain(stamp, Content::value("v"), Millis::NONE);
    let fast = call(RegisterRequest::Fast {
        ballot,
        base,
        record,
        next,
        want: Want::HEAD,
    });
    let mut commits = Commits::default();
    commits.push(call(RegisterRequest::Commit {
        ballot,
        stamp,
        record: None,
    }));
    check(
        (GOLDEN, "PeerRequest"),
        &[PeerRequest::Register(fast), PeerRequest::Commits(commits)],
        |message, out, id| {
            out.set_version(Version::FAST_ROUND);
            message.write(out, id)
        },
        PeerRequest::read,
    );
    let body = PeerReplyBody::Register(RegisterReply::AcceptedFast {
        ballot,
        base_ballot,
    });
    check(
        (GOLDEN, "PeerReply"),
        &[PeerReply {
            now: Millis(1),
            epoch: Epoch(2),
            body,
        }],
        |message, out, id| {
            out.set_version(Version::FAST_ROUND);
            message.write(out, id)
        },
        PeerReply::read,
    );
}
