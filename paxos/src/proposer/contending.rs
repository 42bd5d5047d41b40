//! The steps by which compare-and-sets take turns on a contested key (docs/protocol.md 1.12).
//!
//! Each success tells one loser the new version, and its retry begins the next round. The failures
//! of the others are decided in these rounds, too. Only T2 changes what an answer says. All else
//! here decides when rounds begin and when answers leave.

use std::time::Duration;

use dunlin_protocol::Record;
use dunlin_protocol::register::RecordView;

use crate::config::Context;
use crate::effect::Ending;
#[cfg(test)]
use crate::explore::Rule;
use crate::judge::Case;

use super::Proposer;
use super::item::Item;
use super::state::State;
use super::turns::Turn;

/// The time that a client gets for its retry, beside that on the network.
const SHORTEST_TURN: Duration = Duration::from_millis(5);
/// How long an answer may be held back where round trips are short.
const SHORTEST_HOLD: Duration = Duration::from_millis(100);

impl Proposer {
    /// The round trip to a far contender. A key with a home waits for no other region.
    fn distance(&self) -> Duration {
        let (quorum, farthest) = self.round_trips;
        if self.quorums.spans_regions() && self.quorums.followers().is_empty() {
            farthest.max(quorum)
        } else {
            quorum
        }
    }

    /// How long after its arrival the answer of an operation may be held back.
    pub(super) fn longest_hold(&self) -> Duration {
        SHORTEST_HOLD.max(4 * self.distance())
    }

    /// T1: holds back the answers of the contenders in a round that has chosen this record.
    /// Returns the record if they take turns.
    pub(super) fn line_up(
        &mut self,
        cx: &Context<'_>,
        record: &Record,
        holders: usize,
    ) -> Option<RecordView> {
        let (now, has_winner) = (cx.now.tick, self.batch.iter().any(Item::has_won));
        let has_loser = self.batch.iter().any(Item::has_lost);
        let is_applied = |item: &Item| item.is_proposed && item.is_blind();
        self.turns.is_overwritten |= self.batch.iter().any(is_applied);
        let is_overtaken = has_loser && std::mem::take(&mut self.turns.is_overwritten);
        if !has_winner && !is_overtaken && self.turns.is_empty() && self.turns.open.is_none() {
            return None;
        }
        let record = shown(record);
        #[cfg(test)]
        self.bend_late_losers(cx, &record);
        let has_rival =
            self.turns.has_losers() || has_loser || self.queue.iter().any(Item::contends);
        if has_winner && has_rival || is_overtaken {
            self.turns
                .note_contest(now, 2 * self.longest_hold(), is_overtaken);
        }
        let is_hot = self.turns.is_hot(now, self.config.turns_after);
        let continues = has_rival || !has_winner && self.turns.open.is_some();
        if !(is_hot && continues && record.head.is_live(cx.now.wall) && !record.head.is_claimed()) {
            self.end_turns(cx, &record);
            return None;
        }
        if has_winner {
            self.release_winners();
        }
        let quorum = self.quorums.size();
        let is_held =
            |item: &mut Item| item.has_lost() || item.has_won() && item.attempt.need <= quorum;
        let held: Vec<Item> = self.batch.extract_if(.., is_held).collect();
        for mut item in held {
            item.confirmed = holders;
            if let Some(item) = self.turns.hold(item) {
                self.finish_judged(item);
            }
        }
        Some(record)
    }

    /// Gives the turn to a loser, unless somebody has it already.
    pub(super) fn pass_turn(&mut self, cx: &Context<'_>, record: RecordView) {
        if let Some(turn) = &mut self.turns.open
            && turn.record.head.version == record.head.version
        {
            turn.record = record;
            return;
        }
        self.turns.open = None;
        let may_win = |item: &Item| item.contends() && self.failure(cx, item, &record).is_none();
        if self.queue.iter().any(may_win) {
            return;
        }
        let until =
            cx.now.tick + SHORTEST_TURN * (1 << self.turns.doublings) + self.distance() * 3 / 2;
        if let Some(loser) = self.turns.next_loser(until) {
            self.tell(cx, loser, &record);
            self.turns.open = Some(Box::new(Turn { record, until }));
        } else if !self.queue.iter().any(Item::contends) {
            self.release_winners();
        }
    }

    /// T3: returns whether an operation waits for the round of the client whose turn it is. In
    /// a round of its own, it would only fail, or make that client fail.
    pub(super) fn awaits_turn(&self, cx: &Context<'_>, item: &Item) -> bool {
        self.turns.open.as_ref().is_some_and(|turn| {
            turn.may_delay(item)
                && (item.is_blind() || self.failure(cx, item, &turn.record).is_some())
        })
    }

    /// T3: moves the blind writes that wait for the turn to the end of the queue. Returns how many
    /// operations the next round may take, which is at least one if there is one.
    pub(super) fn sort_queue(&mut self) -> usize {
        let Some(turn) = &self.turns.open else {
            return self.queue.len();
        };
        let waits = |item: &Item| item.is_blind() && turn.may_delay(item);
        self.queue.make_contiguous().sort_by_key(waits);
        match self.queue.partition_point(|item| !waits(item)) {
            0 => self.queue.len(),
            count => count,
        }
    }

    /// Returns whether this operation uses the open turn, and closes the turn then. The last winner
    /// cannot overtake it any more.
    pub(super) fn take_turn(&mut self, cx: &Context<'_>, item: &Item) -> bool {
        let has_turn = (self.turns.open.as_ref())
            .is_some_and(|turn| item.contends() && self.failure(cx, item, &turn.record).is_none());
        if has_turn {
            (self.turns.open, self.turns.doublings) = (None, 0);
            self.release_winners();
        }
        has_turn
    }

    /// T4: answers all contenders if the turn has passed unused, and otherwise those whose time is
    /// over. These learn nothing newer, or they would take the turn of another.
    pub(super) fn handle_turn_timeout(&mut self, cx: &mut Context<'_>) {
        for item in self.turns.take_overdue(cx.now.tick) {
            self.finish_judged(item);
        }
        let Some(turn) = self.turns.open.take_if(|turn| turn.until <= cx.now.tick) else {
            return;
        };
        self.turns.note_miss();
        self.end_turns(cx, &turn.record);
        if let State::Rest(_) = self.state {
            self.answer_held();
            if self.queue.is_empty() {
                self.send_deferred_commits(cx)
            } else {
                self.begin(cx)
            }
        }
    }

    fn end_turns(&mut self, cx: &Context<'_>, record: &RecordView) {
        for item in self.turns.take_all() {
            self.tell(cx, item, record);
        }
    }

    fn release_winners(&mut self) {
        for item in self.turns.take_winners() {
            self.finish_judged(item);
        }
    }

    /// T2: answers an operation that was held back. A loser learns of the record that was chosen
    /// last, if that fails its condition, too. The Accept of this record left after the loser had
    /// arrived, so the key held it while the loser's request was in flight.
    fn tell(&mut self, cx: &Context<'_>, mut item: Item, record: &RecordView) {
        if item.has_lost() {
            let newer = self.failure(cx, &item, record);
            #[cfg(test)]
            let newer = newer.or_else(|| self.bend_failure(record));
            item.ending = newer.or(item.ending);
        }
        self.finish_judged(item);
    }

    /// Returns the answer to an operation if this record has a value that fails its condition.
    fn failure(&self, cx: &Context<'_>, item: &Item, record: &RecordView) -> Option<Ending> {
        let attempt = &item.attempt;
        let case = Case {
            action: &attempt.action,
            op_id: attempt.op_id,
            tried: item.is_tried(),
            plain: attempt.plain,
            current: record,
            lineage: self.memory.lineage(),
            wants_current: attempt.wants_current,
            has_entry: true,
            stable: false,
            now: cx.now.wall.max(attempt.op_id.wall()),
        };
        case.failed_condition()
    }
}

/// Returns a record as answers carry it. Its lineage can be long.
fn shown(record: &Record) -> RecordView {
    RecordView {
        head: record.head(),
        lineage: Some(Vec::new()),
        content: Some(record.content.clone()),
    }
}

/// Breaks the rules of turns, if the test asks for it.
#[cfg(test)]
impl Proposer {
    fn bend_late_losers(&mut self, cx: &Context<'_>, record: &RecordView) {
        if self.broken != Some(Rule::LoserBeforeAccept) {
            return;
        }
        for mut item in std::mem::take(&mut self.queue) {
            item.ending = self.failure(cx, &item, record).filter(|_| !item.is_tried());
            if item.has_lost() {
                self.batch.push(item)
            } else {
                self.queue.push_back(item)
            }
        }
    }

    pub(super) fn bend_proposal(&mut self, cx: &Context<'_>, record: &Record) {
        if self.broken == Some(Rule::LoserAfterChoice)
            && let Some(loser) = self.turns.next_loser(cx.now.tick)
        {
            self.tell(cx, loser, &shown(record));
        }
    }

    fn bend_failure(&self, record: &RecordView) -> Option<Ending> {
        let is_bent = self.broken == Some(Rule::LoserStillFails) && !record.head.tombstone;
        is_bent.then(|| Ending::ConditionFailed {
            current: record.head.version,
            found: Some(record.clone()),
        })
    }

    /// Whether a blind write is queued during a turn.
    pub(crate) fn delays_write(&self) -> bool {
        self.turns.open.is_some() && self.queue.iter().any(Item::is_blind)
    }

    /// Returns how many answers are held back.
    pub(crate) fn held(&self) -> usize {
        self.turns.iter().count()
    }
}
