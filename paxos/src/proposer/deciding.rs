//! The steps from the promises to the proposal: P2 to P6 and SETTLE of docs/protocol.md 1.5, for
//! one operation after the other (2.1).

use dunlin_protocol::register::{RecordView, RegisterRequest, combine};
use dunlin_protocol::transaction::Step as TransactionStep;
use dunlin_protocol::{
    Action, Ballot, Command, Content, DrawError, Mark, Record, ReplicaSet, Stamp, WHOLE_LEN,
};

use crate::attempt::Plain;
use crate::config::Context;
use crate::effect::Ending;
use crate::fingerprint::Fingerprint;
use crate::judge::{Case, Draft, Judgement, Reply, Stepped};

use super::Proposer;
use super::item::Item;
use super::state::{Found, Next, State};

/// Maximum size of all values together that the appends of one round make.
const MOST_APPENDED: usize = 4 << 20;

/// What an operation does to the record that the one before it leaves.
enum Step {
    /// Nothing. `is_sure` says that the answer needs no decision.
    Stays { ending: Ending, is_sure: bool },
    /// It makes this record.
    Follows { record: RecordView, answer: Reply },
    /// It waits for the release of a claim.
    Blocked,
    /// Parts of the record are missing.
    Incomplete,
}

impl Proposer {
    /// P2: finds the current record in the promises.
    pub(super) fn combine(&mut self, cx: &mut Context<'_>) {
        let State::Prepare { views } = &mut self.state else {
            return;
        };
        let views = std::mem::take(views);
        debug_assert_eq!(views.len(), self.tally.yes().len(), "a view a promise");
        #[cfg(test)]
        let views = crate::explore::bend_views(self.broken, views);
        let combination = combine(&views, &self.quorums);
        self.promised = views.len();
        if !combination.stable {
            self.undecided_at = combination.holders;
        }
        let ballot = combination.current.ballot;
        let is_own_fast = ballot.is_fast() && ballot == self.proposed;
        for item in &mut self.batch {
            item.repaired |= !combination.stable && !is_own_fast;
        }
        let mut found = Found {
            current: combination.current.find(&views).clone(),
            has_entry: combination.has_entry,
            stable: combination.stable,
            holders: ReplicaSet::EMPTY,
        };
        for (replica, view) in &views {
            found.add(*replica, view);
            // The next stamp exceeds even a future one (P6).
            self.seen = self.seen.max(view.record.head.stamp);
        }
        self.evaluate(cx, found);
    }

    /// Continues with the ballot that a quorum promised with the last decision (1.7). Only a quorum
    /// that accepts at this ballot proves that nothing was decided since, so the record is not
    /// stable.
    pub(super) fn reuse_ballot(&mut self, cx: &mut Context<'_>, next: Next) {
        Mark::OneRoundTrip.meet();
        self.ballot = next.ballot;
        (self.has_prepared, self.is_outbid) = (false, false);
        (self.promised, self.undecided_at) = (0, ReplicaSet::EMPTY);
        let stable = false;
        #[cfg(test)]
        let stable = stable || self.broken == Some(crate::explore::Rule::NextUnstable);
        let found = Found {
            current: next.record.clone().into(),
            has_entry: true,
            stable,
            holders: ReplicaSet::EMPTY,
        };
        // The release can use the ballot if these operations only begin to wait for it.
        let head = found.current.head;
        if head.is_claimed()
            && self
                .batch
                .iter()
                .all(|it| it.round_trips == 0 && it.is_rival_of(head.op_id))
        {
            self.next = Some(next);
            self.batch.iter_mut().for_each(|it| it.ending = None);
            self.wait_for(cx, head);
            return self.begin(cx);
        }
        if self.holds_decision {
            // The finished record must not arrive after a collection that has seen `next`.
            self.deadline = self.deadline.min(next.until);
        }
        #[cfg(test)]
        if self.broken == Some(crate::explore::Rule::NextOnce) {
            self.next = Some(next);
        }
        self.evaluate(cx, found);
    }

    /// P3 to P6: judges each operation by the record that the one before it leaves, and decides
    /// them all with one proposal.
    pub(super) fn evaluate(&mut self, cx: &mut Context<'_>, found: Found) {
        if !self.memory.recall(&found.current) {
            return self.fetch(cx, found);
        }
        self.put_appends_off(found.current.head.value_len as usize);
        // Answers carry copies of this record. Its lineage is in the memory, and can be long.
        let mut present = RecordView {
            head: found.current.head,
            lineage: Some(Vec::new()),
            content: found.current.content.clone(),
        };
        let horizon = self.config.horizon(cx.now.wall);
        if present.head.reach.wall() > horizon && !present.head.is_claimed() {
            let Some(content) = present.content.clone() else {
                return self.fetch(cx, found);
            };
            present = match self.lower_reach(cx, &present, content) {
                Ok(record) => record,
                Err(error) => return self.do_without_stamp(cx, error),
            };
        }
        let (mut is_sure, mut claim) = (true, None);
        let mut batch = std::mem::take(&mut self.batch);
        for item in &mut batch {
            (item.is_proposed, item.ending) = (false, None);
            if present.head.is_claimed() && !item.releases() {
                claim = Some(present.head);
            }
            match self.step(cx, item, &found, &present) {
                Ok(Step::Blocked) => {}
                Ok(Step::Stays {
                    ending,
                    is_sure: is_so,
                }) => {
                    item.ending = Some(item.with_number(ending));
                    // An Accept replaces what the replicas hold of the operation.
                    is_sure &= is_so && !item.awaits_withdrawal();
                }
                Ok(Step::Follows { record, answer }) => {
                    present = record;
                    item.is_proposed =
                        matches!(answer, Reply::Own { .. }) || item.attempt.step.is_some();
                    if let Reply::Own {
                        number: Some(number),
                    } = answer
                    {
                        item.numbers.push((present.head.stamp, number));
                    }
                    item.ending = Some(answer.ending(&present));
                }
                Ok(Step::Incomplete) => {
                    self.batch = batch;
                    self.memory.withdraw();
                    return self.fetch(cx, found);
                }
                Err(error) => {
                    self.batch = batch;
                    self.memory.withdraw();
                    return self.do_without_stamp(cx, error);
                }
            }
        }
        self.batch = batch;
        if self.ballot.is_fast() {
            return self.propose_fast(cx, found.current, &present);
        }
        if let Some(claim) = claim {
            self.wait_for(cx, claim);
            if !present.head.is_claimed() {
                self.wake();
            }
        }
        let is_same = present.head.stamp == found.current.head.stamp;
        if is_same && is_sure {
            self.finish_decided(0);
            return self.begin(cx);
        }
        #[cfg(test)]
        self.bend_batch(&present);
        let record = if is_same {
            found.current.to_record()
        } else {
            present.to_record().map(|record| self.remember(cx, record))
        };
        let is_finished = self.holds_decision
            && !self.has_prepared
            && !is_same
            && found.current.head.is_claimed()
            && self.batch.iter().all(Item::releases)
            && self.queue.is_empty();
        match record {
            Some(record) if is_finished => self.commit_finished(cx, record),
            Some(record) => {
                if is_same {
                    Mark::SettlesUndecided.meet();
                }
                self.accept(cx, record)
            }
            None => self.fetch(cx, found),
        }
    }

    /// Returns the same value in a record whose reach is the present time. A future reach would
    /// make P4 refuse every write until then (2.7).
    fn lower_reach(
        &mut self,
        cx: &mut Context<'_>,
        present: &RecordView,
        content: Content,
    ) -> Result<RecordView, DrawError> {
        self.memory.lower_reach(cx.clock.draw(cx.now.wall)?);
        let draft = Draft {
            op_id: Stamp::ZERO,
            content,
            expires_at: present.head.expires_at,
            mark: None,
        };
        self.follow(cx, Stamp::ZERO, present, draft)
    }

    /// Leaves some appends for the next round if there are many. Each of them makes a value as long
    /// as all before it, and reads between them hold these in memory. `len` is the length of the
    /// present value.
    fn put_appends_off(&mut self, mut len: usize) {
        let mut total = 0;
        let is_too_much = |item: &Item| {
            if let Some(added) = item.attempt.appended() {
                len = (len + added).min(WHOLE_LEN);
                total += len;
            }
            total > MOST_APPENDED
        };
        if let Some(most) = self.batch.iter().position(is_too_much) {
            self.put_back(most.max(1));
        }
    }

    /// P3 to P6 for one operation.
    fn step(
        &mut self,
        cx: &mut Context<'_>,
        item: &Item,
        found: &Found,
        present: &RecordView,
    ) -> Result<Step, DrawError> {
        let attempt = &item.attempt;
        // A lineage drops operations only when it is full, or long after they have expired.
        let is_whole = self.memory.lineage().len() < self.config.lineage
            && attempt.op_id.wall() + self.config.times.op_lifetime >= cx.now.wall;
        let plain = match attempt.plain {
            #[cfg(test)]
            plain if self.broken == Some(crate::explore::Rule::WholeLineage) => plain,
            Plain::Never if !is_whole => Plain::Stored,
            plain => plain,
        };
        let case = Case {
            action: &attempt.action,
            op_id: attempt.op_id,
            tried: item.is_tried(),
            plain,
            current: present,
            lineage: self.memory.lineage(),
            wants_current: attempt.wants_current,
            has_entry: found.has_entry,
            stable: found.stable,
            now: cx.now.wall.max(attempt.op_id.wall()),
        };
        let stays = |record| Step::Stays {
            ending: Ending::Read { record },
            is_sure: found.stable && found.has_entry && attempt.need == 0,
        };
        if let Some(step) = &item.attempt.step {
            return Ok(match case.judge_step(step) {
                Stepped::Incomplete => Step::Incomplete,
                Stepped::Blocked => Step::Blocked,
                Stepped::Done => stays(shown_to(step, present)),
                Stepped::ExpiresFirst(draft) => {
                    let expired = self.follow(cx, attempt.op_id, present, draft)?;
                    self.step(cx, item, found, &expired)?
                }
                Stepped::Makes(mut draft, version) => {
                    // A claim enters no lineage.
                    let owner = std::mem::take(&mut draft.op_id);
                    let mut record = self.follow(cx, attempt.op_id, present, draft)?;
                    (record.head.op_id, record.head.version) =
                        (owner, version.unwrap_or(record.head.stamp));
                    let answer = Reply::Fixed(Ending::Read {
                        record: shown_to(step, &record),
                    });
                    Step::Follows { record, answer }
                }
            });
        }
        if case.is_blocked() {
            // Repair and rebalancing settle a claim like any record.
            let settles =
                attempt.need == usize::MAX && matches!(attempt.action, Action::Read { .. });
            return Ok(if settles {
                stays(present.clone())
            } else {
                Step::Blocked
            });
        }
        let judgement = case.judge();
        #[cfg(test)]
        let judgement = crate::explore::bend(self.broken, &case, judgement);
        Ok(match judgement {
            Judgement::Incomplete => Step::Incomplete,
            Judgement::Unknown => {
                Mark::OutcomeForgotten.meet();
                Step::Stays {
                    ending: Ending::Unknown,
                    is_sure: true,
                }
            }
            Judgement::Redraw => {
                Mark::IdForgotten.meet();
                let mut reach = self.memory.lineage().reach();
                if plain == Plain::Acknowledged {
                    reach = reach.max(present.head.version);
                }
                Step::Stays {
                    ending: Ending::Redraw { reach },
                    is_sure: true,
                }
            }
            Judgement::Settle { answer, shortcut } => Step::Stays {
                ending: answer.ending(present),
                is_sure: shortcut && attempt.need <= self.quorums.size(),
            },
            Judgement::Propose { draft, answer } => {
                let record = self.follow(cx, attempt.op_id, present, draft)?;
                // Only an id that an application chose can come again with another write, and such
                // an id always counts as tried.
                if attempt.tried
                    && record.head.op_id == attempt.op_id
                    && let Some(fingerprint) = Fingerprint::of(&attempt.action)
                {
                    self.memory.add_fingerprint(attempt.op_id, fingerprint);
                }
                let is_typed = Command::is_marked(&attempt.action);
                if let Reply::Own { number: Some(it) } = answer
                    && (is_typed || self.keeps_results)
                {
                    self.memory.add_result(attempt.op_id, it, is_typed);
                }
                Step::Follows { record, answer }
            }
        })
    }

    /// P6: returns the record that follows the present one. Its lineage and reach come last, in
    /// [`remember`](Self::remember).
    fn follow(
        &mut self,
        cx: &mut Context<'_>,
        id: Stamp,
        present: &RecordView,
        draft: Draft,
    ) -> Result<RecordView, DrawError> {
        let (head, reach) = (&present.head, self.memory.lineage().reach());
        // A future ballot alone does not put the version into the future.
        let ballot = Some(self.ballot).filter(|it| !it.is_successor());
        let above = self.seen.max(head.stamp).max(reach).max(id);
        let stamp = self.draw_past(cx, above.max(ballot.unwrap_or_default()))?;
        let Draft {
            op_id,
            content,
            expires_at,
            mark,
        } = draft;
        // A mark or a new reach changes nothing that a user sees. A compare-and-set by version must
        // still succeed. The only other record without an operation ends an expired value.
        let is_kept = op_id.is_zero() && expires_at == head.expires_at;
        if !op_id.is_zero() {
            self.memory.add(op_id, stamp);
        }
        if let Some(op_id) = mark {
            self.memory.add(op_id, Stamp::ZERO);
        }
        let record = Record {
            stamp,
            version: if is_kept { head.version } else { stamp },
            op_id,
            reach: Stamp::ZERO,
            expires_at,
            lineage: Vec::new(),
            content,
        };
        Ok(record.into())
    }

    /// Adds the lineage and the reach to a record that is to be proposed.
    pub(super) fn remember(&mut self, cx: &Context<'_>, record: Record) -> Record {
        let stamp = record.stamp;
        let op_id = if record.version == stamp {
            record.op_id
        } else {
            Stamp::ZERO
        };
        let now = cx.now.wall;
        let (lineage, reach) = self.memory.propose(stamp, op_id, &self.config, now);
        #[cfg(test)]
        let (lineage, reach) = {
            let unraised = self.memory.lineage().reach();
            crate::explore::bend_lineage(self.broken, lineage, reach, unraised)
        };
        Record {
            lineage,
            reach,
            ..record
        }
    }

    /// Asks all replicas to accept a record, and to promise a ballot for the next round.
    fn accept(&mut self, cx: &mut Context<'_>, record: Record) {
        Mark::Proposes.meet();
        #[cfg(test)]
        self.bend_proposal(cx, &record);
        let is_unused = std::mem::replace(&mut self.proposed, self.ballot) < self.ballot;
        #[cfg(test)]
        let is_unused = is_unused || self.broken.is_some();
        debug_assert!(is_unused, "one ballot carries one proposal");
        debug_assert!(self.batch.len() <= self.config.batch.max(1));
        // Without a promise, the next round begins with a Prepare.
        let next = self.draw_past(cx, self.ballot);
        let next = next.unwrap_or(Ballot::ZERO);
        for item in &mut self.batch {
            item.sent |= item.is_proposed;
        }
        let ballot = self.ballot;
        let accept = RegisterRequest::Accept {
            ballot,
            record: record.clone(),
            next,
        };
        self.begin_round(cx, State::Accept { record, next });
        let all = self.quorums.all();
        // The last replica gets the original.
        for (replica, accept) in all.iter().zip(std::iter::repeat_n(accept, all.len())) {
            self.send(replica, accept);
        }
    }

    /// Ends the operations of the round as they were judged. Those that need more than a quorum
    /// wait for Commits, as do refusals that a replica could undo. `holders` is 0 if nothing had to
    /// be proposed.
    pub(super) fn finish_decided(&mut self, holders: usize) {
        let winners = std::mem::take(&mut self.winners);
        let is_contested = holders > 0 && self.queue.iter().any(Item::is_conditional);
        for mut item in std::mem::take(&mut self.batch) {
            item.confirmed = if holders > 0 { holders } else { self.promised };
            // The other answers say that the operation changed nothing.
            let is_stored = matches!(item.ending, Some(Ending::Applied { .. }));
            if is_stored && item.attempt.need > self.quorums.size() || item.awaits_withdrawal() {
                (item.accept_round, item.decided_at) = (self.round, self.chosen_at);
                self.owed.push(item);
                continue;
            }
            if is_stored && is_contested && item.is_conditional() {
                self.winners.push(item);
                continue;
            }
            self.finish_judged(item);
        }
        winners
            .into_iter()
            .for_each(|item| self.finish_judged(item));
    }

    /// Gives the answers that were held back, because the next round does not end soon.
    pub(super) fn answer_held(&mut self) {
        let held = self.turns.take_all().into_iter();
        for item in held.chain(std::mem::take(&mut self.winners)) {
            self.finish_judged(item);
        }
    }

    /// Ends an operation as it was judged.
    pub(super) fn finish_judged(&mut self, mut item: Item) {
        let ending = item.ending.take().expect("every operation was judged");
        self.finish(item, ending);
    }
}

/// Returns as much of a record as the answer to a step needs.
fn shown_to(step: &TransactionStep, record: &RecordView) -> RecordView {
    let wants_value = matches!(
        step,
        TransactionStep::Claim {
            wants_value: true,
            ..
        } | TransactionStep::Decide { .. }
    );
    RecordView {
        head: record.head,
        lineage: None,
        content: record.content.clone().filter(|_| wants_value),
    }
}

#[cfg(test)]
impl Proposer {
    /// Breaks the rules of combined operations, if the test asks for it.
    fn bend_batch(&mut self, present: &RecordView) {
        use crate::explore::Rule;
        match self.broken {
            Some(Rule::BatchWaits) => {
                let is_early = |item: &Item| {
                    let ending = item.ending.as_ref();
                    matches!(
                        ending,
                        Some(Ending::Read { .. } | Ending::ConditionFailed { .. })
                    )
                };
                let ending = |item: &Item| item.ending.clone().expect("just seen");
                self.finish_where(is_early, ending);
            }
            Some(Rule::OwnStamp) => {
                for item in self.batch.iter_mut().filter(|item| item.is_proposed) {
                    if let Some(Ending::Applied { version, .. }) = &mut item.ending {
                        *version = present.head.stamp;
                    }
                }
            }
            _ => {}
        }
    }
}
