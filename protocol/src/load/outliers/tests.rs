//! Tests of `Outliers`, with three nodes that get requests all the time.

use super::*;

const A: NodeId = NodeId(1);

/// What a node does with a request.
#[derive(Clone, Copy)]
enum Does {
    /// Answers after this many milliseconds.
    Answers(u64),
    /// The same, and all of the time is excused.
    Carries(u64),
    Refuses,
    Nothing,
}

use Does::{Answers, Carries, Nothing, Refuses};

const FAST: Does = Answers(2);

fn ms(millis: u64) -> Tick {
    Tick(millis * 1_000_000)
}

#[derive(Default)]
struct Run {
    outliers: Outliers,
    now: u64,
    /// The time of the request that each node has.
    open: [Option<u64>; 3],
    changes: Vec<(u64, NodeId, bool)>,
}

impl Run {
    fn warm(nodes: [Does; 3]) -> Self {
        let mut run = Self::default();
        run.pass(2_000, nodes);
        run
    }

    /// Lets time pass. Returns the changes, each with the milliseconds since the call.
    fn pass(&mut self, millis: u64, nodes: [Does; 3]) -> Vec<(u64, NodeId, bool)> {
        for passed in 1..=millis {
            self.now += 1;
            let (now, outliers) = (ms(self.now), &mut self.outliers);
            let changes = outliers.review(now).into_iter();
            self.changes
                .extend(changes.map(|(node, is)| (passed, node, is)));
            for ((node, does), open) in (1..).map(NodeId).zip(nodes).zip(&mut self.open) {
                match (*open, does) {
                    (Some(id), Answers(after)) if self.now >= id + after => {
                        outliers.answered(node, id, Duration::ZERO, now);
                    }
                    (Some(id), Carries(after)) if self.now >= id + after => {
                        outliers.answered(node, id, Duration::from_millis(after), now);
                    }
                    (Some(id), Refuses) => outliers.failed(node, id, now),
                    _ => {}
                }
                if outliers.sent(node, Traffic::Read, self.now, Duration::ZERO, now) {
                    *open = Some(self.now);
                }
            }
        }
        std::mem::take(&mut self.changes)
    }

    /// Lets `A` be ejected. Returns how many whole seconds it then takes to come back.
    fn relapse(&mut self) -> u64 {
        assert_eq!(self.pass(200, [Nothing, FAST, FAST]).len(), 1);
        (0..40)
            .find(|_| !self.pass(1_000, [FAST; 3]).is_empty() || self.is_back_soon())
            .map_or(u64::MAX, |seconds| seconds + 1)
    }

    fn is_back_soon(&mut self) -> bool {
        !self.pass(10, [FAST; 3]).is_empty()
    }
}

#[test]
fn a_node_in_trouble_is_ejected_soon_and_until_it_is_well() {
    for trouble in [Nothing, Refuses, Answers(30), Answers(100), Answers(500)] {
        let mut run = Run::warm([FAST; 3]);
        let changes = run.pass(10_000, [trouble, FAST, FAST]);
        assert!(matches!(changes[..], [(..150, A, true)]), "{changes:?}");
        assert_eq!(run.outliers.ejections(), [(A, Traffic::Read)]);
        let changes = run.pass(3_000, [FAST; 3]);
        assert!(
            matches!(changes[..], [(900..1_100, A, false)]),
            "{changes:?}"
        );
    }
}

#[test]
fn a_silent_node_is_stalled_long_before_it_is_avoided_and_until_it_answers() {
    let stalled = |run: &Run| [1, 2, 3].map(|it| !run.outliers.stall(NodeId(it)).is_zero());
    let mut run = Run::warm([FAST, FAST, Answers(340)]);
    assert_eq!(stalled(&run), [false; 3]);
    run.pass(12, [Nothing, FAST, Answers(340)]);
    assert_eq!(stalled(&run), [true, false, false]);
    assert!(!run.outliers.is_avoided(A));
    run.pass(1, [FAST, FAST, Answers(340)]);
    assert_eq!(stalled(&run), [false; 3]);
}

#[test]
fn far_and_busy_nodes_are_no_outliers() {
    let far = [FAST, FAST, Answers(340)];
    for (before, after) in [
        (far, far),
        (far, [Answers(100), FAST, Answers(440)]),
        ([FAST; 3], [Answers(400), Answers(300), Answers(200)]),
        ([FAST; 3], [Refuses; 3]),
        ([FAST; 3], [Nothing; 3]),
        // The rest would be no quorum.
        ([FAST; 3], [Nothing, Nothing, FAST]),
    ] {
        let mut run = Run::warm(before);
        assert_eq!(run.pass(5_000, after), []);
    }
}

#[test]
fn a_pause_of_the_judge_ejects_nobody() {
    let mut run = Run::warm([FAST; 3]);
    // Only `A` has a request, and its answer is read after those to newer ones.
    for (node, open) in (1..).map(NodeId).zip(run.open).skip(1) {
        let id = open.expect("sent");
        run.outliers.answered(node, id, Duration::ZERO, ms(run.now));
    }
    run.now += 1_000;
    assert_eq!(run.pass(10, [Nothing, FAST, FAST]), []);
    assert_eq!(run.pass(1_000, [FAST; 3]), []);
}

#[test]
fn a_large_answer_takes_an_ejection_back_and_prevents_the_next() {
    let mut run = Run::warm([FAST; 3]);
    let changes = run.pass(5_000, [Carries(300), FAST, FAST]);
    assert!(
        matches!(changes[..], [(_, A, true), (..320, A, false)]),
        "{changes:?}"
    );
}

#[test]
fn each_relapse_doubles_the_penalty_up_to_a_limit_and_is_forgotten() {
    let mut run = Run::warm([FAST; 3]);
    let penalties: Vec<_> = (0..7).map(|_| run.relapse()).collect();
    assert_eq!(penalties, [1, 2, 4, 8, 16, 32, 32]);
    run.now += 150_000;
    run.outliers.reset(A);
    run.pass(1_000, [FAST; 3]);
    assert_eq!(run.relapse(), 2);
}

#[test]
fn a_node_that_flaps_stays_ejected() {
    let mut run = Run::warm([FAST; 3]);
    let mut changes = 0;
    for _ in 0..20 {
        changes += run.pass(1_000, [Nothing, FAST, FAST]).len();
        changes += run.pass(1_500, [FAST; 3]).len();
    }
    assert_eq!((changes, run.outliers.is_ejected(A)), (3, true));
}

#[test]
fn probes_are_limited_in_rate() {
    let mut outliers = Outliers::default();
    let mut take = |at| outliers.take_probe(A, Traffic::Read, Outliers::PROBE_GAP, ms(at));
    assert_eq!((0..1_000).filter(|at| take(*at)).count(), 5);
}
