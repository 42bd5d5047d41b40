//! Checks that what a reader or a peer remembers of this node is part of the node's history.

use dunlin_protocol::Canary;
use dunlin_protocol::Version;
use dunlin_protocol::message::{
    AskBlocks, AskFeed, Cut, FeedPage, FeedReply, PeerRequest, RepairRequest, Since, Witness,
};
use dunlin_storage::Position;

use crate::core::node::Node;

impl Node {
    /// Returns whether a cut belongs to a history that was replaced.
    pub(super) fn is_undone(&self, cut: Cut) -> bool {
        self.replica.is_ahead(cut) || !self.gossip.lives.own().has_made(cut)
    }

    /// Lets a peer whose cursor belongs to a replaced history get all records.
    pub(crate) fn check_cursor(&self, request: &mut PeerRequest) {
        let all = match request {
            PeerRequest::Repair(
                RepairRequest::Changes(asked)
                | RepairRequest::Blocks(AskBlocks { changes: asked, .. }),
            ) => std::slice::from_mut(asked),
            PeerRequest::Repair(RepairRequest::ManyChanges(all)) => all,
            _ => return,
        };
        for asked in all {
            asked.since.take_if(|cut| self.is_undone(*cut));
        }
    }

    /// Checks a reader's witness and cuts. Returns the answer, unless a page has to be read.
    pub(crate) fn check_reader(
        &self,
        asked: &AskFeed,
        witness: Option<Witness>,
    ) -> Option<FeedReply> {
        let is_kept = |witness: Witness| {
            if witness.life == self.life.id {
                witness.position <= self.replica.engine().end().get()
            } else {
                // A request without sets may bring the witness of a member that has left.
                let lives = &self.gossip.lives;
                lives.own().has_kept(witness)
                    || asked.sets.is_empty() && lives.has_met(witness.life)
            }
        };
        let is_undone = |since| matches!(since, Since::Cut(_, cut) if self.is_undone(cut));
        let is_replaced =
            !witness.is_none_or(is_kept) || asked.sets.iter().any(|it| is_undone(it.1));
        if is_replaced && !Canary::ReaderTrustsHistory.is_planted() {
            return Some(FeedReply::Undone);
        }
        asked.sets.is_empty().then(|| {
            let mut page = FeedPage::default();
            page.epoch = self.gossip.placement().epoch();
            self.witnessed(page, Position::ZERO)
        })
    }

    /// Returns the reply for a page that shows nothing after a position of the log.
    pub(super) fn witnessed(&self, page: FeedPage, position: Position) -> FeedReply {
        let extension = self.gossip.placement().extension();
        let extension = extension.filter(|it| it.version >= Version::WITNESSES);
        FeedReply::Witnessed {
            page,
            witness: Witness {
                life: self.life.id,
                position: position.get(),
            },
            losses: extension.map(|it| it.losses.clone()),
        }
    }
}
