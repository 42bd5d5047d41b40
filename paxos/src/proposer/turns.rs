//! `Turns`: the compare-and-sets of a contested key whose answers are held back (docs/protocol.md
//! 1.12).

use std::collections::VecDeque;
use std::time::Duration;

use dunlin_protocol::register::RecordView;
use dunlin_protocol::{SplitMix, Tick};

use super::item::Item;

/// Maximum number of losers in the line. Others are answered at once.
const LONGEST_LINE: usize = 1024;
/// Answers that are due within this time leave together, so that a long line is seldom searched.
const EARLY: Duration = Duration::from_millis(2);
/// Number of contested wins that make up for one missed turn. So clients that do not retry stall a
/// key only once in this many wins.
const MISS: i32 = 16;
/// The score stays below this, so that a few missed turns in a row end the turns.
const HIGHEST_SCORE: i32 = 4 * MISS;
const MOST_DOUBLINGS: u32 = 3;

/// The time in which a loser can retry without a rival who knows the same version.
#[derive(Debug)]
pub(super) struct Turn {
    /// The record that was chosen last, without its lineage.
    pub(super) record: RecordView,
    pub(super) until: Tick,
}

impl Turn {
    /// Whether an operation may be held back until the turn ends.
    pub(super) fn may_delay(&self, item: &Item) -> bool {
        item.held_until.is_some_and(|until| self.until <= until)
    }
}

/// The contenders that wait for their answers. Each is decided, and has an ending that may leave at
/// any time.
#[derive(Debug, Default)]
pub(super) struct Turns {
    /// The losers, in the order of their arrival.
    line: VecDeque<Item>,
    /// Those that made the present version.
    winners: Vec<Item>,
    pub(super) open: Option<Box<Turn>>,
    /// No answer is overdue before this time.
    due: Option<Tick>,
    /// Rises with each contested win, and falls with each missed turn.
    score: i32,
    /// Until when the last contested win counts.
    contested_until: Option<Tick>,
    /// Whether a blind write was applied since a contender last lost.
    pub(super) is_overwritten: bool,
    /// Whether the last contest was lost to a blind write.
    is_overtaken: bool,
    /// How many times the turn has doubled, because losers to blind writes have missed theirs.
    pub(super) doublings: u32,
}

impl Turns {
    /// Notes that a contender has lost to another write. Earlier losses count only if each came
    /// `within` the last.
    pub(super) fn note_contest(&mut self, now: Tick, within: Duration, is_overtaken: bool) {
        self.is_overtaken = is_overtaken;
        if !self.is_contested(now) {
            self.score = self.score.min(0);
        }
        self.score = (self.score + 1).min(HIGHEST_SCORE);
        self.contested_until = Some(now + within);
    }

    /// Notes that nobody has used a turn. Beside blind writes, a slow client can only win in a
    /// longer one. That costs more, so the share of time in unused turns stays the same.
    pub(super) fn note_miss(&mut self) {
        let cost = MISS << self.doublings;
        self.score = (self.score - cost).max(-cost);
        self.doublings = (self.doublings + 1).min(MOST_DOUBLINGS) * u32::from(self.is_overtaken);
    }

    fn is_contested(&self, now: Tick) -> bool {
        self.contested_until.is_some_and(|until| now < until)
    }

    /// Whether the key has lately had at least this many contested wins.
    pub(super) fn is_hot(&self, now: Tick, wins: u8) -> bool {
        self.is_contested(now) && self.score >= i32::from(wins)
    }

    /// Whether no answer is held back.
    pub(super) fn is_empty(&self) -> bool {
        self.line.is_empty() && self.winners.is_empty()
    }

    pub(super) fn has_losers(&self) -> bool {
        !self.line.is_empty()
    }

    /// Holds the answer of a winner or a loser back. Returns the loser if the line is full.
    pub(super) fn hold(&mut self, item: Item) -> Option<Item> {
        self.due = self.due.into_iter().chain(item.held_until).min();
        if item.has_won() {
            self.winners.push(item);
        } else if self.line.len() < LONGEST_LINE {
            self.line.push_back(item);
        } else {
            return Some(item);
        }
        None
    }

    /// Takes the loser that gets a turn until this time: the one that has waited longest. If some
    /// cannot wait for the next turn, one of them is picked. Otherwise those with the least time,
    /// which are the far ones, would never reach the front of a long line.
    pub(super) fn next_loser(&mut self, until: Tick) -> Option<Item> {
        let places = self.line.iter().enumerate();
        let urgent = places.filter(|(_, item)| item.held_until < Some(until));
        let picked = urgent.min_by_key(|(_, item)| SplitMix::new(item.number ^ until.0).draw());
        self.line.remove(picked.map_or(0, |(at, _)| at))
    }

    pub(super) fn take_winners(&mut self) -> Vec<Item> {
        std::mem::take(&mut self.winners)
    }

    /// Ends the open turn, and takes all that are held back, the winners last.
    pub(super) fn take_all(&mut self) -> Vec<Item> {
        (self.open, self.due) = (None, None);
        let mut all = Vec::from(std::mem::take(&mut self.line));
        all.extend(self.take_winners());
        all
    }

    /// Takes those that may not be held back any longer.
    pub(super) fn take_overdue(&mut self, now: Tick) -> Vec<Item> {
        if self.due.is_none_or(|due| now < due) {
            return Vec::new();
        }
        let is_overdue = |item: &Item| item.held_until.is_none_or(|until| until <= now + EARLY);
        let line = std::mem::take(&mut self.line).into_iter();
        let (mut overdue, line): (Vec<Item>, Vec<Item>) = line.partition(is_overdue);
        self.line = line.into();
        overdue.extend(self.winners.extract_if(.., |item| is_overdue(item)));
        self.due = self.iter().filter_map(|item| item.held_until).min();
        overdue
    }

    /// Takes the operation with this number.
    pub(super) fn take(&mut self, number: u64) -> Option<Item> {
        let is_it = |item: &Item| item.number == number;
        match self.line.iter().position(is_it) {
            Some(at) => self.line.remove(at),
            None => self.winners.extract_if(.., |item| is_it(item)).next(),
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.line.shrink_to_fit();
        self.winners.shrink_to_fit();
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Item> {
        self.line.iter().chain(&self.winners)
    }

    /// The time at which the open turn ends or an answer may be overdue.
    pub(super) fn poll_timeout(&self) -> Option<Tick> {
        let due = self.due.filter(|_| !self.is_empty());
        self.open.iter().map(|turn| turn.until).chain(due).min()
    }
}
