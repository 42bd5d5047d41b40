//! How a reader resumes from a token, and a watch advances although it does so after every change.
//!
//! In a **round**, each partition is read to its end once. A token says how far the round is, and a
//! resumed watch finishes it before it reads any partition again.

use std::sync::Arc;

use dunlin_protocol::message::ScanCursor;
use dunlin_protocol::{NodeId, Status};
use tokio::time::Instant;

use super::Feed;
use crate::changes::groups::{Group, Origin, Turn, advance};
use crate::changes::outline::Outline;
use crate::changes::token::{ChangeToken, Mark, Round};
use crate::error::Error;

/// Up to this size in bytes, a token lists its sets of partitions. They then survive rebalancing.
const LISTED_BYTES: usize = 256;
/// Longer sets are left out, so that proxies accept the token. That happens in a round that has
/// begun under another placement, and a resumed watch repeats that round.
const MAX_BYTES: usize = 2048;

impl Feed {
    /// Resumes from a token. One of another keyspace says nothing.
    pub(in crate::changes) fn resume(&mut self, token: &ChangeToken) -> Result<(), Error> {
        let own = self.empty_token();
        if token.keys != own.keys {
            let why = "the token belongs to a watch of another key or prefix";
            return Err(Error::refused(Status::InvalidArgument, why));
        }
        let (mut rest, now) = (self.partitions.clone(), Instant::now());
        let marks = token
            .marks
            .iter()
            .filter(|_| token.keyspace == own.keyspace);
        if token.keyspace == own.keyspace {
            self.sources = token.sources();
        }
        let group = |(set, mark): &(_, Arc<Mark>)| {
            Group::new(rest.take(set), Origin::Mark(mark.clone()), now)
        };
        self.groups = marks.map(group).collect();
        self.groups.push(Group::new(rest, Origin::Start, now));
        self.groups.retain(|it| !it.partitions.is_empty());
        Ok(())
    }

    /// Returns a token that has no marks yet.
    pub(in crate::changes) fn empty_token(&self) -> ChangeToken {
        ChangeToken {
            sources: self.sources.clone(),
            ..ChangeToken::empty(self.holders.topology.cluster, &self.asked)
        }
    }

    /// Returns how far the round is, if the reader has had the present page up to `taken`. Returns
    /// `None` if the token's mark is enough.
    pub(in crate::changes) fn round(&self, taken: Option<ScanCursor>) -> Option<Round> {
        // A watch that has made a whole round of its own has advanced, so its tokens can be short.
        let is_idle = taken.is_none() && self.groups.iter().all(|it| it.pass.is_none());
        if self.asked.is_exact || is_idle && self.rounds > 1 {
            return None;
        }
        let mut groups = self.groups.clone();
        if let (Some((node, _)), Some(_)) = (&self.page, &taken) {
            advance(&mut groups, *node, &self.partitions, taken);
        }
        // A listing shows no deletions, and the reader may take more keys than its token knows.
        let is_begun = |it: &Group| it.is_begun || it.origin == Origin::Start && it.pass.is_some();
        groups.retain(|it| !it.partitions.is_empty() && (it.turn == Turn::Done || is_begun(it)));
        groups.sort_by_key(|it| it.turn);
        let mut round = Round::default();
        for group in &mut groups {
            if group.turn == Turn::Done {
                round.done.insert_all(&group.partitions);
            } else {
                round.begun.insert_all(&group.partitions);
                round.after = round.after.or(group.after.take());
                group.end_pass();
            }
        }
        round.mark = self.holders.common(&groups).map(Into::into);
        let bytes = round.done.encode().len() + round.begun.encode().len();
        if bytes > LISTED_BYTES {
            let marks = self.groups.iter().filter_map(Group::mark);
            let epoch = marks
                .map(|it| it.epoch)
                .min()
                .unwrap_or(self.holders.topology.epoch);
            let divisions = self.holders.divisions(epoch);
            let nodes = Vec::from_iter(divisions.iter().map(AsRef::as_ref));
            let outline = Outline::new([&round.done, &round.begun], &self.partitions, &nodes);
            let outline = outline.filter(|it| it.byte_len() < bytes.min(MAX_BYTES));
            round.outline = outline.map(|it| (epoch, it));
        }
        if round.outline.is_some() || bytes > MAX_BYTES {
            (round.done, round.begun) = (Default::default(), self.partitions.clone());
        }
        let is_listing = self.groups.iter().any(|it| it.origin == Origin::Start);
        round.listed_at = is_listing.then_some(self.listed_at);
        (is_listing || round.mark.is_some()).then_some(round)
    }

    /// Continues the round of a token whose marks were [taken](Self::resume).
    pub(in crate::changes) fn resume_round(&mut self, round: &Round) {
        (self.is_resumed, self.listed_at) = (true, round.listed_at.unwrap_or_default());
        let Some(mark) = &round.mark else { return };
        let first = round.after.iter().map(|key| self.holders.partition_of(key));
        let first = first.collect();
        let exact = round.outline.as_ref().and_then(|(epoch, outline)| {
            let divisions = self.holders.divisions(*epoch);
            let nodes = Vec::from_iter(divisions.iter().map(AsRef::as_ref));
            outline.sets(&self.partitions, &nodes)
        });
        let [done, begun] = exact.unwrap_or_else(|| [round.done.clone(), round.begun.clone()]);
        for mut rest in std::mem::take(&mut self.groups) {
            rest.turn = Turn::Owed;
            let [done, first, begun] = [&done, &first, &begun].map(|it| rest.partitions.take(it));
            let done = Group {
                turn: Turn::Done,
                ..Group::new(done, Origin::Mark(mark.clone()), Instant::now())
            };
            // They keep the mark, so that the next round has the deletions of keys that were shown.
            let begun = Group {
                pass: Some((mark.clone(), None)),
                is_begun: true,
                ..rest.with(begun)
            };
            let first = Group {
                turn: Turn::First,
                after: round.after.clone(),
                ..begun.with(first)
            };
            self.groups.extend([first, begun, rest, done]);
        }
        self.end_round();
    }

    /// Begins the next round if all partitions are done.
    pub(super) fn end_round(&mut self) {
        self.groups.retain(|it| !it.partitions.is_empty());
        if self.groups.iter().all(|it| it.turn == Turn::Done) {
            self.groups.iter_mut().for_each(|it| it.turn = Turn::Due);
            self.rounds += 1;
        }
    }

    /// Returns the last turn that may be asked for. Partitions whose replicas have all failed hold
    /// up no others.
    pub(super) fn last_turn(&self, members: &[NodeId]) -> Turn {
        let has_replica = |group: &&Group| {
            let mut left = members.iter().filter(|it| !group.failures.contains_key(it));
            left.any(|node| !self.holders.known(*node, group).is_empty())
        };
        let owed = self.groups.iter().filter(|it| it.turn <= Turn::Owed);
        let turns = owed.filter(has_replica).map(|it| it.turn);
        turns.min().unwrap_or(Turn::Done)
    }
}
