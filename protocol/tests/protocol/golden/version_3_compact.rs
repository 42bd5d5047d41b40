//! The bytes of the compact encoding, which wire version 3 adds.

use std::time::Duration;

use dunlin_protocol::message::{
    ClientReply, ClientRequest, PeerReply, PeerReplyBody, PeerRequest, ReplyBody,
};
use dunlin_protocol::{Consistency, Level, RegionAnswers, RegionalReceipt, Terms, Version};

use super::{check, client_replies, operations, outcome, peer_replies, peer_requests};

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-compact.txt");

macro_rules! check_compact {
    ($kind:ident, $messages:expr) => {
        check(
            (GOLDEN, stringify!($kind)),
            &$messages,
            |message, out, id| {
                out.set_version(Version::COMPACT);
                message.write(out, id)
            },
            $kind::read,
        )
    };
}

fn receipt() -> Box<RegionalReceipt> {
    let mut receipt = RegionalReceipt::from(outcome().receipt.expect("it has one"));
    receipt.regions.push(RegionAnswers::none("eu"));
    receipt.age = Some(Duration::from_millis(1_500));
    Box::new(receipt)
}

#[test]
fn client_requests_are_what_they_were() {
    use Consistency::{Bounded, EachQuorum, LocalOne, LocalQuorum, Session};
    let levels = [Level::Two, Level::Quorum, Level::All, Level::Serial].map(Consistency::from);
    let regional = [
        LocalOne,
        LocalQuorum,
        EachQuorum,
        Session,
        Bounded(Duration::from_secs(300)),
    ];
    let at = |level| ClientRequest::OperateAt(operations().remove(0), Terms::of(Some(level)));
    let mut requests = Vec::from_iter(operations().into_iter().map(ClientRequest::Operate));
    requests.extend(levels.into_iter().chain(regional).map(at));
    check_compact!(ClientRequest, requests);
}

#[test]
fn client_replies_are_what_they_were() {
    let mut replies = client_replies();
    replies.retain(|it| matches!(it.body, ReplyBody::Outcome(_)));
    let body = ReplyBody::Receipted(outcome(), receipt());
    replies.push(ClientReply { body, ..replies[0] });
    check_compact!(ClientReply, replies);
}

#[test]
fn peer_requests_are_what_they_were() {
    let mut requests = peer_requests();
    requests.retain(|it| matches!(it, PeerRequest::Register(_) | PeerRequest::Operate(_)));
    check_compact!(PeerRequest, requests);
}

#[test]
fn peer_replies_are_what_they_were() {
    let mut replies = peer_replies();
    replies.retain(|it| {
        matches!(
            it.body,
            PeerReplyBody::Register(_) | PeerReplyBody::Outcome(_)
        )
    });
    let body = PeerReplyBody::Receipted(outcome(), receipt());
    replies.push(PeerReply { body, ..replies[0] });
    check_compact!(PeerReply, replies);
}
