//! For each rule, a schedule that goes wrong without it, and that is correct with it.

use std::time::Duration;

use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Consistency, Level};

use super::operations::Does::{self, Delete, Get, Lease, Put};
use super::world::{Message, Request, World};
use super::{Rule, Violation};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const ALL: &[usize] = &[A, B, C, D];
pub(super) const KEY: usize = 0;
/// Longer than `grace`.
const LONG: Duration = Duration::from_secs(90);
const LONG_MILLIS: i64 = LONG.as_millis() as i64;

#[track_caller]
fn check(rule: Rule, expected: Violation, schedule: impl Fn(&mut World)) {
    for (broken, expected) in [(None, None), (Some(rule), Some(expected))] {
        let mut world = World::new(broken, true);
        schedule(&mut world);
        world.end();
        assert_eq!(world.history.violation, expected, "without {broken:?}");
    }
}

pub(super) fn request(message: &Message) -> Option<&RegisterRequest> {
    match &message.request {
        Request::Register { request, .. } => Some(request),
        _ => None,
    }
}

pub(super) fn is_commit(message: &Message) -> bool {
    matches!(request(message), Some(RegisterRequest::Commit { .. }))
}

fn is_prepare(message: &Message) -> bool {
    matches!(request(message), Some(RegisterRequest::Prepare { .. }))
}

impl World {
    /// Lets a task talk to these replicas. Its other messages stay in flight.
    pub(super) fn talk(&mut self, task: usize, replicas: &[usize]) {
        self.flow(|it| it.task == task && replicas.contains(&it.replica));
    }

    /// Lets a task talk to these replicas, and loses its other messages.
    pub(super) fn only(&mut self, task: usize, replicas: &[usize]) {
        self.talk(task, replicas);
        self.crash(task);
    }

    pub(super) fn crash(&mut self, task: usize) {
        self.messages.retain(|it| it.task != task);
        self.tasks[task].work = None;
    }

    /// Runs an operation that reaches only these replicas. The first of them coordinates.
    pub(super) fn run(&mut self, does: Does, level: impl Into<Consistency>, replicas: &[usize]) {
        let task = self.start(replicas[0], KEY, does, level);
        self.only(task, replicas);
    }

    fn plain(&mut self, does: Does, replicas: &[usize]) {
        self.run(does, Level::Quorum, replicas);
    }

    /// Runs a serial put that these replicas accept, and whose Commits are lost.
    fn accept(&mut self, replicas: &[usize]) {
        let task = self.start(replicas[0], KEY, Put, Level::Serial);
        let is_near = |it: &Message| is_prepare(it) || replicas.contains(&it.replica);
        self.flow(|it| it.task == task && is_near(it) && !is_commit(it));
        self.crash(task);
    }

    /// Lets A collect the key. All replicas are asked, and the Drop reaches these.
    fn drop_at(&mut self, replicas: &[usize]) {
        if let Some(task) = self.collect(A, KEY) {
            self.flow(|it| it.task == task && request(it).is_none());
            self.only(task, replicas);
        }
    }

    pub(super) fn round(&mut self, node: usize, peer: usize) {
        let task = self.catch_up(node, peer, false);
        self.only(task, &[node, peer]);
    }

    /// Lets a replica cover itself and one peer, which is a quorum.
    fn freshen(&mut self, node: usize, peer: usize) {
        for peer in [peer, peer, node] {
            self.round(node, peer);
        }
    }

    /// Delivers the requests of a task, and keeps back the replies from one replica.
    fn stall(&mut self, task: usize, replica: usize) {
        self.flow(|it| it.task == task && (it.reply.is_none() || it.replica != replica));
    }

    fn replace(&mut self, leaving: usize, joining: usize) {
        self.place(self.placement.replace(leaving, joining));
        self.spread();
    }

    /// Lets these members copy, and finishes the change.
    fn finish_with(&mut self, members: &[usize]) {
        for node in members {
            let task = self.copy(*node);
            self.only(task, ALL);
        }
        self.finish();
        self.spread();
    }
}

#[test]
fn condition_1_a_replica_that_was_away_keeps_the_value() {
    check(Rule::AllAgree, Violation::Read, |w| {
        w.plain(Put, ALL);
        w.plain(Delete, &[A, B]);
        w.pass(LONG);
        let task = w.collect(A, KEY).expect("it has aged");
        w.only(task, &[A, B]);
        w.plain(Get, &[C, A]);
    });
}

#[test]
fn condition_2_a_pending_is_completed_over_a_later_write() {
    check(Rule::NoPending, Violation::Read, |w| {
        w.run(Delete, Level::Serial, ALL);
        w.accept(&[C]);
        w.pass(LONG);
        w.drop_at(&[A, B]);
        w.plain(Put, &[A, B]);
        w.plain(Get, &[C, A]);
    });
}

#[test]
fn condition_3_a_delayed_write_arrives_after_the_collection() {
    check(Rule::Aged, Violation::Read, |w| {
        let put = w.start(A, KEY, Put, Level::Quorum);
        w.talk(put, &[A, B]);
        w.plain(Delete, ALL);
        w.drop_at(ALL);
        w.talk(put, &[C]);
        w.plain(Get, &[C, A]);
    });
}

/// C returns with the deleted value. D reads it there, just before C gets the tombstone.
fn read_beside_a_late_tombstone(w: &mut World, return_of_c: impl Fn(&mut World)) {
    w.plain(Put, ALL);
    w.plain(Delete, &[A, B]);
    w.pass(LONG);
    return_of_c(w);
    let read = w.start(D, KEY, Get, Level::All);
    w.talk(read, &[C]);
    w.run(Get, Level::All, &[A, B, C]);
    w.confirm(C, 0);
    w.drop_at(ALL);
    w.talk(read, ALL);
}

#[test]
fn condition_3_a_replica_has_only_just_got_the_tombstone() {
    check(Rule::AgedEverywhere, Violation::Read, |w| {
        read_beside_a_late_tombstone(w, |_| {});
    });
}

#[test]
fn condition_4_a_write_comes_between_survey_and_drop() {
    check(Rule::DropTests, Violation::Read, |w| {
        w.plain(Delete, ALL);
        w.pass(LONG);
        let task = w.collect(A, KEY).expect("it has aged");
        w.flow(|it| request(it).is_none());
        w.plain(Put, ALL);
        w.only(task, ALL);
        w.plain(Get, ALL);
    });
}

#[test]
fn condition_5_a_stalled_copy_installs_what_was_collected() {
    check(Rule::NoChange, Violation::Read, |w| {
        w.plain(Put, ALL);
        w.replace(C, D);
        let copy = w.copy(D);
        w.stall(copy, B);
        w.plain(Delete, ALL);
        w.pass(LONG);
        w.drop_at(ALL);
        w.talk(copy, ALL);
        w.plain(Get, &[D, A, B]);
    });
}

/// Deletes and collects the value while the task that has read it is stalled.
fn collect_beside(w: &mut World, task: usize) {
    w.plain(Delete, ALL);
    w.pass(LONG);
    w.drop_at(ALL);
    w.talk(task, ALL);
    w.plain(Get, &[C, A]);
}

#[test]
fn condition_6_a_stalled_round_installs_what_was_collected() {
    check(Rule::DeadlineFromAsking, Violation::Read, |w| {
        w.plain(Put, &[A, B]);
        let round = w.catch_up(C, A, false);
        w.flow(|it| it.reply.is_none() || matches!(it.request, Request::Cut(_)));
        collect_beside(w, round);
    });
}

#[test]
fn condition_6_a_stalled_read_repairs_with_what_was_collected() {
    check(Rule::DeadlineFromAsking, Violation::Read, |w| {
        w.run(Put, Level::Serial, &[A, B]);
        let read = w.start(C, KEY, Get, Level::Quorum);
        w.stall(read, A);
        collect_beside(w, read);
    });
}

#[test]
fn condition_6_a_clock_that_is_behind_revives_a_deadline() {
    check(Rule::DeadlineByMark, Violation::Read, |w| {
        let put = w.start(A, KEY, Put, Level::Quorum);
        w.talk(put, &[A, B]);
        w.plain(Delete, ALL);
        w.pass(LONG);
        w.drop_at(ALL);
        w.restart(C, -LONG_MILLIS);
        w.talk(put, &[C]);
        w.confirm(C, 0);
        w.plain(Get, &[C, A]);
    });
}

/// All replicas run far ahead for a while, and `remove` acts by these clocks.
fn run_ahead(w: &mut World, remove: impl Fn(&mut World)) {
    w.plain(Lease(LONG), ALL);
    (A..=C).for_each(|node| w.restart(node, 2 * LONG_MILLIS));
    remove(w);
    (A..=C).for_each(|node| w.confirm(node, 0));
    w.plain(Get, ALL);
}

#[test]
fn condition_7_wrong_clocks_collect_a_live_value() {
    check(Rule::Confirmed, Violation::Read, |w| {
        run_ahead(w, |w| w.drop_at(ALL));
    });
}

#[test]
fn condition_7_a_tombstone_looks_old_by_the_clock_that_stored_it() {
    check(Rule::ConfirmedForLong, Violation::Read, |w| {
        read_beside_a_late_tombstone(w, |w| w.restart(C, -LONG_MILLIS));
    });
}

#[test]
fn condition_8_an_expired_value_with_a_ballot_hides_a_later_write() {
    check(Rule::NoBallot, Violation::Read, |w| {
        w.run(Lease(Duration::from_secs(1)), Level::Serial, ALL);
        w.pass(LONG);
        w.drop_at(&[A, B]);
        w.plain(Put, &[A, B]);
        w.plain(Get, &[C, A]);
    });
}

#[test]
fn wrong_clocks_make_a_stub_of_a_live_value() {
    check(Rule::StubConfirmed, Violation::Read, |w| {
        run_ahead(w, |w| {
            for node in A..=C {
                w.sweep(node, KEY);
            }
        });
    });
}

#[test]
fn a_change_after_the_cut_hides_below_the_cursor() {
    check(Rule::StoredAtRises, Violation::Fresh, |w| {
        w.confirm(A, 200);
        w.round(C, A);
        w.confirm(A, 0);
        w.plain(Put, &[A, B]);
        w.freshen(C, A);
    });
}

#[test]
fn a_change_after_a_restart_hides_below_the_cursor() {
    check(Rule::StoredAtRisesAfterRestart, Violation::Fresh, |w| {
        w.round(C, A);
        w.restart(A, -500);
        w.plain(Put, &[B, A]);
        w.freshen(C, A);
    });
}

#[test]
fn an_acknowledged_write_is_only_pending_proposals() {
    check(Rule::CutCountsPendings, Violation::Fresh, |w| {
        w.accept(&[A, B]);
        w.freshen(C, A);
    });
}

#[test]
fn a_later_pending_takes_the_place_of_an_acknowledged_one() {
    check(Rule::ReplacedPendingsCount, Violation::Fresh, |w| {
        w.accept(&[A, B]);
        w.accept(&[A]);
        w.freshen(C, A);
    });
}

#[test]
fn an_acknowledged_pending_outlives_a_restart() {
    check(Rule::OldPendingsCount, Violation::Fresh, |w| {
        w.accept(&[A, B]);
        w.restart(A, 0);
        w.freshen(C, A);
    });
}

#[test]
fn a_new_member_was_covered_before_it_had_copied() {
    check(Rule::CoversEndWithNumber, Violation::Fresh, |w| {
        w.plain(Put, &[A, B]);
        w.replace(A, D);
        w.freshen(C, D);
        w.finish_with(&[B, D]);
        w.round(C, C);
    });
}

#[test]
fn a_root_undoes_a_write_whose_stamp_is_ahead_of_the_clock() {
    check(Rule::UndoOnlyLater, Violation::Fresh, |w| {
        w.confirm(A, -200);
        w.plain(Put, &[A, B]);
        w.freshen(C, A);
    });
}

#[test]
fn a_replica_that_lost_its_data_lists_only_recent_changes() {
    check(Rule::CursorsEndWithReplica, Violation::Fresh, |w| {
        w.plain(Put, ALL);
        w.round(C, A);
        w.replace(C, C);
        w.finish_with(&[A, B]);
        w.freshen(C, A);
    });
}

#[test]
fn a_quorum_agrees_on_a_tombstone_that_the_third_replica_refuses() {
    check(Rule::SettleProposes, Violation::Unequal, |w| {
        w.run(Delete, Level::Serial, &[A, B]);
        w.pass(LONG);
        w.run(Put, Level::One, &[C]);
    });
}
