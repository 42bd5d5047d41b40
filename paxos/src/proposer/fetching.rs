//! The steps that fetch the current record, if the promises did not carry all of it.

use dunlin_protocol::register::{RegisterRequest, View, Want};
use dunlin_protocol::{Failure, Mark, Status};

use crate::config::Context;
use crate::effect::Ending;

use super::Proposer;
use super::state::{Found, State};

impl Proposer {
    pub(super) fn fetch(&mut self, cx: &mut Context<'_>, found: Found) {
        Mark::ProposerFetches.meet();
        let holders = found.holders.iter().collect();
        self.state = State::Fetch {
            found,
            holders,
            is_overloaded: false,
        };
        self.fetch_next(cx);
    }

    /// Asks the next replica that showed the record. If none is left, the record was overwritten,
    /// and the proposer starts again. But if this node has no capacity for the record, the proposer
    /// gives up: asking again would only add to the load.
    pub(super) fn fetch_next(&mut self, cx: &mut Context<'_>) {
        let State::Fetch {
            holders,
            is_overloaded,
            ..
        } = &mut self.state
        else {
            return;
        };
        if holders.is_empty() {
            if *is_overloaded {
                let overloaded = Ending::Failed(Failure::Refused {
                    status: Status::Overloaded,
                    need: self.quorums.size(),
                    got: 0,
                    indefinite: false,
                });
                self.finish_where(|item| !item.may_take_effect(), |_| overloaded.clone());
            }
            return self.try_again(cx);
        }
        let replica = holders.remove(0);
        self.next_round(cx);
        self.send(replica, RegisterRequest::Read { want: Want::ALL });
    }

    /// Continues with what a replica showed, or asks the next one if parts are still missing.
    pub(super) fn fetched(&mut self, cx: &mut Context<'_>, replica: usize, view: &View) {
        if let State::Fetch { found, .. } = &mut self.state {
            found.add(replica, view);
        }
        match std::mem::replace(&mut self.state, State::BackOff) {
            State::Fetch { found, .. } if found.current.to_record().is_some() => {
                self.evaluate(cx, found)
            }
            state => {
                self.state = state;
                self.fetch_next(cx);
            }
        }
    }
}
