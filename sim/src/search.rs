//! The search for a legal order, by Wing and Gong (1993), with Lowe's cache of visited states
//! (2017). It is iterative, so a long history does not overflow the stack.
//!
//! Three shortcuts keep it short. A read is put next in the order as soon as its answer fits.
//! Operations of unknown outcome are tried last. If several of them do the same, only the first is
//! tried. And an order is given up as soon as an operation that must follow no longer can.

use std::hash::Hash;

/// A sequential object. It knows which answers are right, and what state they lead to.
pub(crate) trait Model {
    /// The state of the object.
    type State: Clone + Eq + Hash;
    /// An operation, with its answer if there was one.
    type Operation;

    /// Returns a state that `operation` can lead to from `state`. There may be several, numbered
    /// from 0 by `choice`. Returns `None` if there are no more, or if the answer contradicts the
    /// state.
    fn successor(
        &self,
        state: &Self::State,
        operation: &Self::Operation,
        choice: usize,
    ) -> Option<Self::State>;

    /// Returns whether `operation` never changes anything, in any state. The search takes such an
    /// operation as soon as its answer fits, and never has to reconsider that.
    fn is_read_only(&self, _operation: &Self::Operation) -> bool {
        false
    }

    /// Returns whether `operation`, which certainly took effect, can no longer follow `state` or
    /// any later one.
    fn is_too_late(&self, _state: &Self::State, _operation: &Self::Operation) -> bool {
        false
    }

    /// Returns whether two operations without an answer do the same in every state. The search then
    /// takes the earlier one first, so that many of them cost little.
    fn are_twins(&self, _one: &Self::Operation, _other: &Self::Operation) -> bool {
        false
    }
}

/// An operation and the time in which it ran.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Interval<O> {
    pub(crate) operation: O,
    /// Start of the operation. It takes effect after this time.
    pub(crate) invoked_at: u64,
    /// End of the operation. It takes effect before this time, if it does. `None` if there is no
    /// such time.
    pub(crate) returned_at: Option<u64>,
    /// Whether the operation certainly took effect. Then it has an end.
    pub(crate) is_certain: bool,
}

/// The result of a search.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Finding {
    /// There is a legal order.
    Legal,
    /// There is no legal order. The operation with this number is the first one to return whose
    /// answer has no explanation.
    Illegal(usize),
    /// The budget was used up first.
    Undecided,
}

/// The operations with an end that the search has ordered so far, as a set of bits.
struct Ordered {
    words: Vec<u64>,
    /// The first word that is not full.
    low: usize,
    /// The words from here on are empty.
    high: usize,
}

impl Ordered {
    fn new(operations: usize) -> Self {
        Self {
            words: vec![0; operations.div_ceil(64)],
            low: 0,
            high: 0,
        }
    }

    fn insert(&mut self, bit: usize) {
        self.words[bit / 64] |= 1 << (bit % 64);
        self.high = self.high.max(bit / 64 + 1);
        while self.words.get(self.low) == Some(&u64::MAX) {
            self.low += 1;
        }
    }

    fn remove(&mut self, bit: usize) {
        self.words[bit / 64] &= !(1 << (bit % 64));
        self.low = self.low.min(bit / 64);
        while self.high > 0 && self.words[self.high - 1] == 0 {
            self.high -= 1;
        }
    }

    /// Returns the words that differ from set to set. Operations are ordered roughly as they began,
    /// so there are few.
    fn window(&self) -> &[u64] {
        &self.words[self.low..self.high.max(self.low)]
    }
}

/// Operations without an end. They may take effect at any later time, or never.
struct Open {
    /// Operations that do the same, in the order in which they began. Only the next one of each
    /// group has to be tried.
    groups: Vec<Vec<usize>>,
    /// How many of each group were taken.
    taken: Vec<usize>,
}

impl Open {
    fn new<M: Model>(model: &M, intervals: &[Interval<M::Operation>]) -> Self {
        let operation = |place: usize| &intervals[place].operation;
        let mut open: Vec<usize> = (0..intervals.len()).collect();
        open.retain(|place| intervals[*place].returned_at.is_none());
        open.sort_by_key(|place| intervals[*place].invoked_at);
        let mut groups: Vec<Vec<usize>> = Vec::new();
        for place in open {
            let is_twin =
                |group: &&mut Vec<usize>| model.are_twins(operation(group[0]), operation(place));
            match groups.iter_mut().find(is_twin) {
                Some(group) => group.push(place),
                None => groups.push(vec![place]),
            }
        }
        Self {
            taken: vec![0; groups.len()],
            groups,
        }
    }

    fn next(&self, group: usize) -> Option<usize> {
        self.groups[group].get(self.taken[group]).copied()
    }
}

/// Sets of operations and the states they led to, as far as the search has visited them.
#[expect(clippy::disallowed_types, reason = "it is never iterated")]
type Tried<S> = std::collections::HashSet<(Box<[u64]>, S)>;

/// An entry of the list that the search walks.
#[derive(Clone, Copy)]
enum Point {
    Call(usize),
    Return(usize),
}

/// Calls and returns of the operations with an end, in order of time. The list is doubly linked, so
/// an operation is removed and put back in constant time (Lowe). Index 0 is both head and end.
struct Points {
    kind: Vec<Point>,
    next: Vec<usize>,
    previous: Vec<usize>,
    /// For each operation, the indexes of its call and of its return.
    of: Vec<(usize, usize)>,
}

impl Points {
    fn new<O>(intervals: &[Interval<O>]) -> Self {
        // At equal times, calls come before returns, because such operations overlap.
        let mut times: Vec<(u64, bool, usize)> = Vec::with_capacity(2 * intervals.len());
        for (i, interval) in intervals.iter().enumerate() {
            if let Some(returned_at) = interval.returned_at {
                times.push((interval.invoked_at, false, i));
                times.push((returned_at, true, i));
            }
        }
        times.sort_unstable();
        let len = times.len() + 1;
        let mut this = Self {
            kind: vec![Point::Return(usize::MAX); len],
            next: (1..=len).map(|i| i % len).collect(),
            previous: (0..len).map(|i| (i + len - 1) % len).collect(),
            of: vec![(0, 0); intervals.len()],
        };
        for (i, (_, is_return, operation)) in times.into_iter().enumerate() {
            if is_return {
                this.kind[i + 1] = Point::Return(operation);
                this.of[operation].1 = i + 1;
            } else {
                this.kind[i + 1] = Point::Call(operation);
                this.of[operation].0 = i + 1;
            }
        }
        this
    }

    /// Returns the operations that may come next: those that were called before the first return.
    fn calls(&self) -> impl Iterator<Item = usize> {
        let mut point = 0;
        std::iter::from_fn(move || {
            point = self.next[point];
            match self.kind[point] {
                Point::Call(operation) => Some(operation),
                Point::Return(_) => None,
            }
        })
    }

    /// Returns the index of the first return, and its operation.
    fn first_return(&self) -> (usize, usize) {
        let mut point = self.next[0];
        loop {
            match self.kind[point] {
                Point::Call(_) => point = self.next[point],
                Point::Return(operation) => return (point, operation),
            }
        }
    }

    fn unlink(&mut self, point: usize) {
        let (before, after) = (self.previous[point], self.next[point]);
        self.next[before] = after;
        self.previous[after] = before;
    }

    fn relink(&mut self, point: usize) {
        let (before, after) = (self.previous[point], self.next[point]);
        self.next[before] = point;
        self.previous[after] = point;
    }

    fn take_out(&mut self, operation: usize) {
        let (call, back) = self.of[operation];
        self.unlink(call);
        self.unlink(back);
    }

    fn put_back(&mut self, operation: usize) {
        let (call, back) = self.of[operation];
        self.relink(back);
        self.relink(call);
    }
}

/// What the search tries next.
#[derive(Clone, Copy)]
enum Turn {
    /// The entry of the list at this index.
    Listed(usize),
    /// The next operation of this group of those without an end.
    Open(usize),
    /// Nothing is left to try.
    Back,
}

/// Searches for an order of `intervals` that respects real time, and that `model` allows from the
/// state `initial`. Operations that are not certain may be left out. Gives up after `budget` steps.
pub(crate) fn search<M: Model>(
    model: &M,
    initial: M::State,
    intervals: &[Interval<M::Operation>],
    budget: &mut u64,
) -> Finding {
    let mut points = Points::new(intervals);
    let mut left = intervals.iter().filter(|i| i.is_certain).count();
    let mut ordered = Ordered::new(intervals.len());
    let mut open = Open::new(model, intervals);
    let mut tried = Tried::<M::State>::new();
    let mut taken: Vec<(usize, Turn, usize, M::State)> = Vec::new();
    let mut state = initial;
    let (mut turn, mut choice) = (Turn::Back, 0);
    let mut is_new = true;
    // The last return that the search has met, and its operation.
    let mut furthest = (0, 0);
    while left > 0 {
        if *budget == 0 {
            return Finding::Undecided;
        }
        *budget -= 1;
        if std::mem::take(&mut is_new) {
            (turn, choice) = (Turn::Listed(points.next[0]), 0);
            let fits = |operation: &usize| {
                let operation = &intervals[*operation].operation;
                model.is_read_only(operation)
                    && model.successor(&state, operation, 0).as_ref() == Some(&state)
            };
            let look = points.calls().find(fits);
            if let Some(look) = look {
                ordered.insert(look);
                points.take_out(look);
                left -= usize::from(intervals[look].is_certain);
                taken.push((look, Turn::Back, 0, state.clone()));
                is_new = true;
                continue;
            }
        }
        let operation = match turn {
            Turn::Listed(point) => match points.kind[point] {
                Point::Call(operation) => operation,
                // No later call may come before a return whose operation is not ordered yet.
                Point::Return(_) => {
                    (turn, choice) = (Turn::Open(0), 0);
                    continue;
                }
            },
            Turn::Open(group) if group < open.groups.len() => {
                let (_, back) = points.first_return();
                let has_begun =
                    |next: &usize| Some(intervals[*next].invoked_at) <= intervals[back].returned_at;
                let Some(next) = open.next(group).filter(has_begun) else {
                    (turn, choice) = (Turn::Open(group + 1), 0);
                    continue;
                };
                next
            }
            Turn::Open(_) => {
                let (point, missed) = points.first_return();
                if intervals[missed].is_certain {
                    furthest = furthest.max((point, missed));
                    turn = Turn::Back;
                    continue;
                }
                // It did not take effect, and it is too late now.
                ordered.insert(missed);
                points.take_out(missed);
                taken.push((missed, Turn::Back, 0, state.clone()));
                is_new = true;
                continue;
            }
            Turn::Back => {
                let Some((operation, last, last_choice, before)) = taken.pop() else {
                    return Finding::Illegal(furthest.1);
                };
                if let Turn::Open(group) = last {
                    open.taken[group] -= 1;
                } else {
                    points.put_back(operation);
                    ordered.remove(operation);
                }
                left += usize::from(intervals[operation].is_certain);
                state = before;
                (turn, choice) = (last, last_choice + 1);
                continue;
            }
        };
        let Some(after) = model.successor(&state, &intervals[operation].operation, choice) else {
            (turn, choice) = match turn {
                Turn::Listed(point) => (Turn::Listed(points.next[point]), 0),
                Turn::Open(group) => (Turn::Open(group + 1), 0),
                Turn::Back => unreachable!("it has no operation"),
            };
            continue;
        };
        let (_, due) = points.first_return();
        if due != operation
            && intervals[due].is_certain
            && model.is_too_late(&after, &intervals[due].operation)
        {
            choice += 1;
            continue;
        }
        match turn {
            Turn::Open(group) => open.taken[group] += 1,
            _ => ordered.insert(operation),
        }
        let counts = open.taken.iter().map(|taken| *taken as u64);
        let window = ordered.window().iter().copied();
        let key = counts.chain([ordered.low as u64]).chain(window).collect();
        if !tried.insert((key, after.clone())) {
            match turn {
                Turn::Open(group) => open.taken[group] -= 1,
                _ => ordered.remove(operation),
            }
            choice += 1;
            continue;
        }
        if let Turn::Listed(_) = turn {
            points.take_out(operation);
        }
        left -= usize::from(intervals[operation].is_certain);
        let before = std::mem::replace(&mut state, after);
        taken.push((operation, turn, choice, before));
        is_new = true;
    }
    Finding::Legal
}
