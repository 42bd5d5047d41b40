//! How faults begin and end.

use std::pin::Pin;
use std::rc::Rc;

use dunlin_protocol::Tick;
#[cfg(feature = "turmoil")]
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::World;
use crate::faults::{Fault, Kind};
use crate::machine::power::By;
use crate::network::Effect;
use crate::site::Site;

/// The task of a fault.
pub(crate) type Task = Pin<Box<dyn Future<Output = ()>>>;

/// Where a fault comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Origin {
    /// The schedule of the run. The fault no longer begins after the test has healed the cluster.
    Schedule,
    /// The test itself.
    Test,
}

/// A fault, and when it really began and ended.
#[derive(Clone, Debug)]
pub(crate) struct Played {
    pub(crate) fault: Fault,
    /// `Tick::NEVER` until it begins.
    pub(crate) began: Tick,
    /// `None` until it ends.
    pub(crate) ended: Option<Tick>,
}

impl World {
    /// Plays a fault, whose times count from `start`. Needs a `LocalSet`.
    ///
    /// # Panics
    /// If the fault concerns a node or a region that the cluster does not have.
    pub(crate) fn play(self: &Rc<Self>, start: Tick, fault: Fault, origin: Origin) {
        let (begins, ends) = (start + fault.begins, start + fault.ends);
        let number = self.plan(fault);
        let world = self.clone();
        self.spawn(async move {
            tokio::time::sleep(begins.since(world.now())).await;
            if origin == Origin::Schedule && world.is_calm.get() {
                return;
            }
            world.begin(number);
            tokio::time::sleep(ends.since(world.now())).await;
            world.end(number);
        });
    }

    /// Begins a fault at once. It lasts until it is [released](Self::release).
    pub(crate) fn hold(&self, fault: Fault) {
        self.begin(self.plan(fault));
    }

    /// Ends the present faults of this kind.
    pub(crate) fn release(&self, kind: &Kind) {
        let mut present = self.present.borrow().clone();
        present.retain(|number| self.faults.borrow()[*number].fault.kind == *kind);
        present.into_iter().for_each(|number| self.end(number));
    }

    /// Notes a fault that has yet to begin, and returns its number.
    fn plan(&self, fault: Fault) -> usize {
        for site in fault.kind.sites() {
            if let Site::Node(node) = site {
                self.machine(node);
            }
        }
        for region in fault.kind.regions() {
            self.nodes_in(region);
        }
        let mut faults = self.faults.borrow_mut();
        faults.push(Played {
            fault,
            began: Tick::NEVER,
            ended: None,
        });
        faults.len() - 1
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        match self.fault_host.get() {
            // The receiver lives as long as the world.
            Some(host) => drop(host.send(Box::pin(task))),
            None => drop(tokio::task::spawn_local(task)),
        }
    }

    /// Runs the tasks of all faults from now on, until it is dropped. Without it they run where the
    /// fault was caused, and end with that host.
    #[cfg(feature = "turmoil")]
    pub(crate) fn host_faults(&self) -> UnboundedReceiver<Task> {
        let (sender, receiver) = unbounded_channel();
        assert!(
            self.fault_host.set(sender).is_ok(),
            "one host runs the faults"
        );
        receiver
    }

    /// Returns all faults, with the number of packets and operations that each one hit.
    pub(crate) fn faults(&self) -> Vec<(Fault, u64)> {
        let (faults, network) = (self.faults.borrow(), self.network.lock());
        let hits =
            |(number, played): (usize, &Played)| (played.fault.clone(), network.hits(number));
        faults.iter().enumerate().map(hits).collect()
    }

    /// Returns the faults that have begun.
    pub(crate) fn played(&self) -> Vec<Played> {
        let (faults, by_hand) = (self.faults.borrow(), self.by_hand.borrow());
        let began = faults.iter().filter(|played| played.began != Tick::NEVER);
        began.chain(&*by_hand).cloned().collect()
    }

    /// Notes that the test has crashed or paused a node, for the timeline.
    pub(crate) fn begin_by_hand(&self, kind: Kind) {
        self.by_hand.borrow_mut().push(Played {
            fault: Fault::new(kind),
            began: self.now(),
            ended: None,
        });
    }

    /// Notes that the test has ended this.
    pub(crate) fn end_by_hand(&self, kind: &Kind) {
        let now = self.now();
        for played in &mut *self.by_hand.borrow_mut() {
            if played.fault.kind == *kind {
                played.ended.get_or_insert(now);
            }
        }
    }

    /// Ends all faults, and starts all nodes. Planned faults no longer begin.
    pub(crate) fn heal(&self) {
        self.is_calm.set(true);
        let present = std::mem::take(&mut *self.present.borrow_mut());
        for number in present {
            self.undo(number);
        }
        self.network
            .lock()
            .trace
            .add(self.now(), "heal", &[], String::new);
        for played in &mut *self.by_hand.borrow_mut() {
            played.ended.get_or_insert(self.clock.now());
        }
        for machine in &self.machines {
            machine.heal();
        }
    }

    fn begin(&self, number: usize) {
        let (now, by) = (self.now(), By::Some(number));
        let kind = {
            let played = &mut self.faults.borrow_mut()[number];
            played.began = now;
            played.fault.kind.clone()
        };
        self.present.borrow_mut().insert(number);
        let mut network = self.network.lock();
        network.trace.add(now, "fault", &[number as u64], || {
            format!("{number}: {kind}")
        });
        match kind {
            Kind::Partition { one } => network.add(number, Effect::Cut { one, both: true }),
            Kind::OneWay { from } => {
                let effect = Effect::Cut {
                    one: from,
                    both: false,
                };
                network.add(number, effect);
            }
            Kind::Noise { noise } => network.add(number, Effect::Noise(noise)),
            Kind::SlowNetwork { site, by } => network.add(number, Effect::Slow { site, by }),
            Kind::BadLinks {
                node,
                others,
                loss,
                by,
            } => {
                let links = others.into_iter().map(|other| [Site::Node(node), other]);
                links.for_each(|ends| network.add(number, Effect::Link { ends, loss, by }));
            }
            Kind::CutOffRegion { region: one } => {
                network.add(number, Effect::Border { one, other: None });
            }
            Kind::CutLink {
                regions: [one, other],
            } => {
                let other = Some(other);
                network.add(number, Effect::Border { one, other });
            }
            Kind::CrashAfter { mark } => self.hunted.borrow_mut().push((mark, number)),
            other => {
                // The machines use the network, too.
                drop(network);
                self.trouble_machine(number, by, &other);
            }
        }
    }

    fn trouble_machine(&self, number: usize, by: By, kind: &Kind) {
        let now = self.now();
        match kind {
            Kind::Crash { node } => self.machine(*node).crash(by),
            Kind::CrashRegion { region } => {
                for node in self.nodes_in(region) {
                    self.machine(node).crash(by);
                }
            }
            Kind::Pause { node } => {
                self.machine(*node).pause(by);
                self.network.lock().hit(number, 1);
            }
            Kind::Clock { node, millis } => {
                self.machine(*node).hardware().clock.step(number, *millis);
            }
            Kind::Drift { node, millionths } => {
                let clock = &mut self.machine(*node).hardware().clock;
                clock.drift(number, now, *millionths);
            }
            Kind::SlowDisk { node, by } => {
                self.machine(*node).hardware().slow_disk(number, *by);
            }
            Kind::FailingDisk { node } => {
                self.machine(*node).excuse(number);
                self.machine(*node).hardware().disk().fail_sync(1);
            }
            Kind::FullDisk { node } => {
                self.machine(*node).excuse(number);
                self.machine(*node).hardware().fill_disk(number);
            }
            Kind::BadReads { node, is_garbled } => {
                self.machine(*node).break_reads(number, *is_garbled);
            }
            Kind::ShortReads { node } => self.machine(*node).hardware().shorten_reads(number),
            Kind::Frozen { node } => {
                self.machine(*node).freeze(number);
                self.network.lock().hit(number, 1);
            }
            Kind::EmptyVolume { node } => {
                self.machine(*node).set_unmounted(number, true);
                self.network.lock().hit(number, 1);
            }
            Kind::Rot { node } => {
                if self.machine(*node).rot() {
                    self.network.lock().hit(number, 1);
                }
            }
            Kind::Partition { .. }
            | Kind::OneWay { .. }
            | Kind::Noise { .. }
            | Kind::SlowNetwork { .. }
            | Kind::BadLinks { .. }
            | Kind::CutOffRegion { .. }
            | Kind::CutLink { .. }
            | Kind::CrashAfter { .. } => {}
        }
    }

    fn end(&self, number: usize) {
        if self.present.borrow_mut().remove(&number) {
            self.undo(number);
        }
    }

    fn undo(&self, number: usize) {
        let (now, by) = (self.now(), By::Some(number));
        let kind = {
            let played = &mut self.faults.borrow_mut()[number];
            played.ended = Some(now);
            played.fault.kind.clone()
        };
        {
            let mut network = self.network.lock();
            network
                .trace
                .add(now, "mended", &[number as u64], || number.to_string());
            network.clear_fault(number);
        }
        match kind {
            Kind::Crash { node } => self.machine(node).start(by),
            Kind::CrashRegion { .. } => self.machines.iter().for_each(|it| it.start(by)),
            Kind::CrashAfter { .. } => {
                let mut hunted = self.hunted.borrow_mut();
                hunted.retain(|(_, fault)| *fault != number);
                self.machines.iter().for_each(|machine| machine.start(by));
            }
            Kind::Pause { node } => self.machine(node).resume(by),
            Kind::Frozen { node } => self.machine(node).thaw(number),
            Kind::EmptyVolume { node } => self.machine(node).set_unmounted(number, false),
            Kind::Clock { node, .. }
            | Kind::Drift { node, .. }
            | Kind::SlowDisk { node, .. }
            | Kind::BadReads { node, .. }
            | Kind::ShortReads { node }
            | Kind::FullDisk { node } => self.machine(node).hardware().clear_fault(number),
            Kind::Partition { .. }
            | Kind::OneWay { .. }
            | Kind::Noise { .. }
            | Kind::SlowNetwork { .. }
            | Kind::BadLinks { .. }
            | Kind::CutOffRegion { .. }
            | Kind::CutLink { .. }
            | Kind::FailingDisk { .. }
            | Kind::Rot { .. } => {}
        }
    }
}
