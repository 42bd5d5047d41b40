//! The end of a schedule: all faults stop, and the background jobs have to do the rest.

use dunlin_protocol::register::Register;
use dunlin_protocol::{Consistency, Level};

use super::super::world::TIMES;
use super::operations::Does;
use super::world::World;
use super::{KEYS, Violation};

impl World {
    /// Checks that the replicas become equal without any read, and then forget what has no value.
    pub(super) fn end(&mut self) {
        self.log(format_args!("all faults stop"));
        (0..self.nodes.len()).for_each(|node| self.confirm(node, 0));
        self.flow(|_| true);
        self.pass(TIMES.op_lifetime);
        while self.placement.is_changing {
            for node in self.placement.new.iter() {
                self.copy(node);
                self.calm();
            }
            self.finish();
        }
        self.spread();
        self.become_equal();
        self.release_all();
        self.forget_all();
        let level = if self.placement.is_off {
            Consistency::EachQuorum
        } else {
            Level::Serial.into()
        };
        for key in 0..KEYS {
            self.start(0, key, Does::Get, level);
            self.calm();
        }
    }

    /// Lets all tasks run to their end.
    pub(super) fn calm(&mut self) {
        self.flow(|_| true);
        while let Some(task) = self.tasks.iter().rposition(|task| task.work.is_some()) {
            self.time_out(task);
            if self.messages.is_empty() && !self.tasks[task].is_operation() {
                self.tasks[task].work = None;
            }
            self.flow(|_| true);
        }
    }

    fn all_catch_up(&mut self, is_whole: bool) {
        for node in self.placement.members().iter() {
            for peer in self.placement.members().iter() {
                self.catch_up(node, peer, is_whole);
                self.calm();
            }
        }
    }

    fn become_equal(&mut self) {
        let (members, began) = (self.placement.members(), self.now);
        for _ in 0..4 {
            for (node, key) in members.iter().flat_map(|n| (0..KEYS).map(move |k| (n, k))) {
                if self.nodes[node].registers[key].pending.is_some() {
                    self.settle(node, key, None);
                    self.calm();
                }
            }
            self.all_catch_up(false);
        }
        let is_in_sync = |node: usize| self.nodes[node].complete() > Some(began);
        let is_equal = |key: usize| {
            // A key that was dropped in part has no value anywhere.
            let shown = |node: usize| {
                let register = &self.nodes[node].registers[key];
                let is_old = register.head().stamp.wall() + TIMES.grace < began;
                let is_gone = !register.head().is_live(began) && is_old;
                (!is_gone).then_some((register.ballot, register.head().stamp))
            };
            members.iter().map(shown).min() == members.iter().map(shown).max()
        };
        let holds = members.iter().all(is_in_sync) && (0..KEYS).all(is_equal);
        self.history.require(holds, Violation::Unequal);
    }

    fn forget_all(&mut self) {
        let members = self.placement.members();
        for round in 0..5 {
            self.pass(3 * TIMES.grace);
            for (node, key) in members.iter().flat_map(|n| (0..KEYS).map(move |k| (n, k))) {
                self.sweep(node, key);
                self.calm();
            }
            if round == 0 {
                self.all_catch_up(true);
            }
        }
        let is_needed =
            |register: &Register<usize>| register.is_absent() || register.head().is_live(self.now);
        let mut registers = members.iter().flat_map(|node| &self.nodes[node].registers);
        let holds = registers.all(is_needed);
        self.history.require(holds, Violation::Uncollected);
    }
}
