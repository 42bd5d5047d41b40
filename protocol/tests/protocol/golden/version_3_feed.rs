//! The bytes of the messages with witnesses, which wire version 3 adds to the change feed.

use dunlin_protocol::message::*;
use dunlin_protocol::*;

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-feed.txt");
const WITNESS: Witness = Witness {
    life: 5,
    position: 6,
};

#[test]
fn requests_are_what_they_were() {
    let requests = [None, Some(WITNESS)].map(|it| ClientRequest::Follow(AskFeed::default(), it));
    check(
        (GOLDEN, "ClientFollow"),
        &requests,
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn replies_are_what_they_were() {
    let page = |losses| FeedReply::Witnessed {
        page: FeedPage::default(),
        witness: WITNESS,
        losses,
    };
    let replies = [
        page(None),
        page(Some([(NodeId(7), Epoch(8))].into())),
        FeedReply::Undone,
    ];
    let replies = replies.map(|reply| ClientReply {
        now: Millis(1),
        held_micros: 2,
        quorum_micros: 3,
        epoch: Epoch(4),
        body: ReplyBody::Feed(reply.into()),
    });
    check(
        (GOLDEN, "FeedReply"),
        &replies,
        ClientReply::write,
        ClientReply::read,
    );
}
