//! Tables of right and wrong histories for each invariant.

mod exhaustive;
mod levels;
mod random;

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::history::{Moment, Session};
use crate::timeline::Timeline;

/// Three clients and their history.
struct Stage {
    history: History<i64>,
    a: Session<i64>,
    b: Session<i64>,
    c: Session<i64>,
    settled: Cell<Moment>,
}

impl Stage {
    fn new() -> Self {
        let history = History::new();
        let [a, b, c] = ["a", "b", "c"].map(|name| history.client(name));
        let settled = Cell::new(history.now());
        Self {
            history,
            a,
            b,
            c,
            settled,
        }
    }

    /// Ends the part in which reads may be stale.
    fn settle(&self) {
        self.settled.set(self.history.now());
    }
}

/// A name, a history, and what the violation says if there is one, with its number of calls.
type Case = (&'static str, fn(&Stage), Option<(&'static str, usize)>);

#[track_caller]
fn check<I: Invariant>(invariant: impl Fn(Moment) -> I, cases: &[Case]) {
    for (name, play, expected) in cases {
        let stage = Stage::new();
        play(&stage);
        let result = stage.history.check(invariant(stage.settled.get()));
        match (result, expected) {
            (Ok(checked), None) => assert!(checked.undecided.is_empty(), "{name}"),
            (Err(violation), Some((what, calls))) => {
                let found = (violation.what(), violation.calls().len());
                assert_eq!(found, (*what, *calls), "{name}: {violation}");
            }
            (Err(violation), None) => panic!("{name}: {violation}"),
            (Ok(_), Some((what, _))) => panic!("{name}: not found: {what}"),
        }
    }
}

#[test]
fn linearizable() {
    check(
        |_| Linearizable,
        &[
            (
                "overlapping calls take effect in any order",
                |s| {
                    let (one, two) = (s.a.write("x", 1), s.b.write("x", 2));
                    s.c.read("x").returned(Some(2));
                    s.c.read("x").returned(Some(1));
                    one.done();
                    two.done();
                },
                None,
            ),
            (
                "a write whose outcome is unknown takes effect late",
                |s| {
                    s.a.write("x", 1).unknown();
                    s.b.read("x").returned(None);
                    s.b.write("x", 2).done();
                    s.b.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "a failed write has no effect",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.write("x", 2).failed();
                    s.b.read("x").returned(Some(2));
                },
                Some(("b read 2 from x, which nobody had written", 1)),
            ),
            (
                "a stale read",
                |s| {
                    s.b.write("y", 7).done();
                    s.a.write("x", 1).done();
                    s.a.read("x").returned(Some(1));
                    s.a.write("x", 2).done();
                    s.b.read("x").returned(Some(1));
                    s.b.read("x").returned(Some(2));
                },
                Some((
                    "b read 1 from x, which no order of these 3 calls explains",
                    3,
                )),
            ),
            (
                "a lost update",
                |s| {
                    s.a.write("x", 1).done();
                    let (one, two) = (
                        s.a.compare_and_set("x", Some(1), Some(2)),
                        s.b.compare_and_set("x", Some(1), Some(3)),
                    );
                    one.done();
                    two.done();
                },
                Some((
                    "b changed x from 1 to 3, which no order of these 3 calls explains",
                    3,
                )),
            ),
            (
                "a condition that held is refused",
                |s| {
                    s.a.compare_and_set("x", None, Some(2)).refused();
                },
                Some((
                    "a was told that x did not hold nothing, which no other call explains",
                    1,
                )),
            ),
            (
                "increments add up, also with one whose outcome is unknown",
                |s| {
                    s.a.increment("n", 5).returned(5);
                    s.b.increment("n", 2).unknown();
                    s.a.increment("n", -1).done();
                    s.a.read("n").returned(Some(4));
                    s.a.read("n").returned(Some(6));
                },
                None,
            ),
            (
                "an increment is lost",
                |s| {
                    for sum in 1..40 {
                        s.a.increment("n", 1).returned(sum);
                    }
                    s.b.increment("n", 1).returned(39);
                    s.b.increment("n", 1).returned(40);
                },
                Some((
                    "b added 1 to n and got 39, which no order of these 2 calls explains",
                    2,
                )),
            ),
        ],
    );
}

#[test]
fn many_unknown_outcomes_are_decided() {
    let history = History::<i64>::new();
    let client = history.client("a");
    let mut stock = 0;
    for round in 0..400 {
        client.increment("stock", -1).unknown();
        stock -= i64::from(round % 2);
        client.read("stock").returned((stock != 0).then_some(stock));
    }
    let checked = history
        .check(Linearizable)
        .expect("half of them took effect");
    assert!(checked.undecided.is_empty());
    client.read("stock").returned(Some(-401));
    history
        .check(Linearizable)
        .expect_err("there were only 400");
}

#[test]
fn read_your_writes() {
    check(
        |_| ReadYourWrites,
        &[
            (
                "others may read something old",
                |s| {
                    s.a.write("x", 1).done();
                    s.b.read("x").returned(None);
                    s.a.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "somebody else overwrote it",
                |s| {
                    let other = s.b.write("x", 2);
                    s.a.write("x", 1).done();
                    s.a.read("x").returned(Some(2));
                    other.done();
                    s.a.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "a client that restarted remembers nothing",
                |s| {
                    s.a.write("x", 1).done();
                    s.history.client("a").read("x").returned(None);
                },
                None,
            ),
            (
                "its own write is gone",
                |s| {
                    s.b.write("x", 1).done();
                    s.a.write("x", 2).done();
                    s.a.read("x").returned(Some(1));
                },
                Some(("a wrote 2 to x, and then read 1 from x", 3)),
            ),
            (
                "a deletion is a write, too",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.delete("x").done();
                    s.a.read("x").returned(Some(1));
                },
                Some(("a deleted x, and then read 1 from x", 3)),
            ),
        ],
    );
}

#[test]
fn monotonic_reads() {
    check(
        |_| MonotonicReads,
        &[
            (
                "old values in the right order",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.write("x", 2).done();
                    s.b.read("x").returned(None);
                    s.b.read("x").returned(Some(1));
                    s.c.read("x").returned(Some(2));
                    s.b.read("x").returned(Some(2));
                },
                None,
            ),
            (
                "a value that was written again",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.write("x", 2).done();
                    s.b.read("x").returned(Some(2));
                    s.a.write("x", 1).done();
                    s.b.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "going back",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.write("x", 2).done();
                    s.b.read("x").returned(Some(2));
                    s.b.read("x").returned(Some(1));
                },
                Some(("b read 1 from x after it had read 2, which is newer", 4)),
            ),
            (
                "a value comes back that was written once",
                |s| {
                    let (one, two) = (s.a.write("x", 1), s.c.write("x", 2));
                    s.b.read("x").returned(Some(1));
                    s.b.read("x").returned(Some(2));
                    s.b.read("x").returned(Some(1));
                    one.done();
                    two.done();
                },
                Some(("b read 1 from x, then 2, then 1 again", 4)),
            ),
        ],
    );
}

#[test]
fn monotonic_writes() {
    check(
        |_| MonotonicWrites,
        &[
            (
                "both writes are seen, or the first alone",
                |s| {
                    s.a.write("x", 1).done();
                    s.c.read("x").returned(Some(1));
                    s.c.read("y").returned(None);
                    s.a.write("y", 2).done();
                    s.b.read("y").returned(Some(2));
                    s.b.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "the first write had failed",
                |s| {
                    s.a.write("x", 1).unknown();
                    s.a.write("y", 2).done();
                    s.b.read("y").returned(Some(2));
                    s.b.read("x").returned(None);
                },
                None,
            ),
            (
                "the second write alone is seen",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.write("y", 2).done();
                    s.b.read("y").returned(Some(2));
                    s.b.read("x").returned(None);
                },
                Some((
                    "a wrote 1 to x and then wrote 2 to y, but b read 2 from y and after that read \
                     nothing from x",
                    4,
                )),
            ),
        ],
    );
}

#[test]
fn writes_follow_reads() {
    check(
        |_| WritesFollowReads,
        &[
            (
                "the question is seen with the answer",
                |s| {
                    s.a.write("question", 1).done();
                    s.b.read("question").returned(Some(1));
                    s.b.write("answer", 2).done();
                    s.c.read("question").returned(None);
                    s.c.read("answer").returned(Some(2));
                    s.c.read("question").returned(Some(1));
                },
                None,
            ),
            (
                "the question is missing",
                |s| {
                    s.a.write("question", 1).done();
                    s.b.read("question").returned(Some(1));
                    s.b.write("answer", 2).done();
                    s.c.read("answer").returned(Some(2));
                    s.c.read("question").returned(None);
                },
                Some((
                    "b read 1 from question and then wrote 2 to answer, but c read 2 from answer \
                     and after that read nothing from question",
                    5,
                )),
            ),
        ],
    );
}

#[test]
fn no_lost_write() {
    check(
        NoLostWrite::after,
        &[
            (
                "reads are stale until everything has settled",
                |s| {
                    s.a.write("x", 1).done();
                    s.b.read("x").returned(None);
                    s.settle();
                    s.b.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "a write whose outcome is unknown may have replaced it",
                |s| {
                    s.b.delete("x").unknown();
                    s.a.write("x", 1).done();
                    s.settle();
                    s.b.read("x").returned(None);
                },
                None,
            ),
            (
                "it is lost",
                |s| {
                    s.c.write("x", 5).done();
                    s.a.write("x", 1).done();
                    s.settle();
                    s.b.read("x").returned(Some(5));
                },
                Some(("a wrote 1 to x, and later b read 5 from x", 3)),
            ),
        ],
    );
}

#[test]
fn at_most_once() {
    check(
        |_| AtMostOnce,
        &[
            (
                "an increment of unknown outcome counts once",
                |s| {
                    s.a.write("n", 10).done();
                    s.a.increment("n", 1).unknown();
                    s.b.increment("n", 1).returned(12);
                },
                None,
            ),
            (
                "an increment counts twice",
                |s| {
                    s.a.increment("n", 1).done();
                    s.b.read("n").returned(Some(2));
                },
                Some((
                    "b read 2 from n, although all calls together reach at most 1",
                    2,
                )),
            ),
            (
                "a lock that was released is taken again",
                |s| {
                    s.a.compare_and_set("lock", None, Some(1)).done();
                    s.a.delete("lock").done();
                    s.b.compare_and_set("lock", None, Some(2)).done();
                },
                None,
            ),
            (
                "a lock is taken twice",
                |s| {
                    s.a.compare_and_set("lock", None, Some(1)).done();
                    s.b.compare_and_set("lock", None, Some(2)).done();
                },
                Some(("lock held nothing once, but was changed from it twice", 2)),
            ),
        ],
    );
}

#[test]
fn convergence() {
    check(
        Convergence::after,
        &[
            (
                "clients differ only before everything has settled",
                |s| {
                    s.a.write("x", 1).done();
                    s.b.read("x").returned(None);
                    s.settle();
                    s.b.read("x").returned(Some(1));
                    s.c.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "a write of unknown outcome takes effect late",
                |s| {
                    s.a.write("x", 1).unknown();
                    s.settle();
                    s.b.read("x").returned(None);
                    s.c.read("x").returned(Some(1));
                },
                None,
            ),
            (
                "clients differ for ever",
                |s| {
                    s.a.write("x", 1).done();
                    s.a.write("x", 2).done();
                    s.settle();
                    s.b.read("x").returned(Some(1));
                    s.c.read("x").returned(Some(2));
                },
                Some(("In the end, b read 1 from x, and c read 2 from x", 2)),
            ),
        ],
    );
}

#[test]
fn a_violation_reads_well() {
    let history = History::new();
    let (alice, bob) = (history.client("alice"), history.client(7));
    alice.write("profile", "red").done();
    alice.write("profile", "blue").done();
    bob.read("profile").returned(Some("red".to_owned()));
    let violation = history.check(Linearizable).expect_err("the read is stale");
    let text = violation.to_string();
    let lines: Vec<&str> = text.lines().collect();
    assert_eq!(lines.len(), 5, "{text}");
    assert_eq!(
        lines[1],
        "This breaks a promise: Every call takes effect at once, at some time between its \
         beginning and its end."
    );
    assert!(
        lines[2].ends_with("s  alice   profile  write \"red\" -> done"),
        "{text}"
    );
    assert!(
        lines[4].ends_with("s  user 7  profile  read -> \"red\""),
        "{text}"
    );
    assert_eq!(format!("{violation:?}"), text);
}

#[test]
fn a_violation_is_shown_in_the_timeline_of_its_run() {
    // The history begins five seconds after the run.
    let delay = Duration::from_secs(5);
    let start = Instant::now() - delay;
    let history = History::new();
    let alice = history.client("alice");
    alice.read("other").returned(None);
    alice.read("x").returned(Some(1));
    let mut timeline = Timeline::default();
    let violation = history.check(Linearizable).expect_err("nobody wrote it");
    violation.show_in(&mut timeline, start);
    let [call] = &timeline.contradiction[..] else {
        panic!("{timeline:?}");
    };
    assert!(
        call.began >= delay && call.ended >= Some(call.began),
        "{call:?}"
    );
    assert_eq!(timeline.operations.len(), 2);
    assert!(timeline.operations.contains(call));
    assert!(
        timeline
            .failure
            .starts_with("alice read 1 from x, which nobody had written\n")
    );
}
