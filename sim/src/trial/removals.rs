//! Checks each automatic removal against what the machines and the network really did. It shares no
//! code with the rules that it checks.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::message::ReplyBody;
use dunlin_protocol::{NodeId, Serial, Tick, Topology};

use super::invariant::Invariant;
use super::journal::Journal;
use crate::faults::Kind;
use crate::machine::facts::Removal;
use crate::site::Site;
use crate::trace::seconds;
use crate::world::World;

/// The delay of auto-remove in all trials. It is so short that any disturbance restarts it.
pub(super) const DELAY: Duration = Duration::from_secs(10);
/// The time between two looks.
pub(super) const LOOK: Duration = Duration::from_millis(250);
/// What has happened this recently may be unknown to the proposer.
const NEWS: Duration = Duration::from_secs(3);
/// No connection survives a cut or a pause of this length.
const NOTICED: Duration = Duration::from_secs(7);

/// Something that forbids removals for a while.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// Two running nodes were connected.
    Contact(usize, usize),
    /// A node had no process.
    Down(usize),
    /// One node had been unable to send to another for long.
    Apart(usize, usize),
}

/// Records events, and checks each proposal. Never returns.
pub(super) async fn watch(journal: Rc<Journal>) {
    let (world, mut events) = (journal.net.world(), VecDeque::new());
    let mut open_at = BTreeMap::new();
    loop {
        journal.net.sleep(LOOK).await;
        let now = journal.now();
        for removal in world.take_removals() {
            let what = format!(
                "node {} proposes to remove node {}",
                removal.by, removal.node
            );
            if let Some(why) = objection(&journal, &removal, &events) {
                journal.fail(Invariant::RemovalsAreJustified.broken(format!("{what}, but {why}")));
            }
            world.note(what);
        }
        events.retain(|(at, _)| now.since(*at) <= DELAY);
        let views =
            BTreeMap::from_iter(world.members().into_iter().map(|it| (it, peers(world, it))));
        for (&one, seen) in &views {
            let machine = world.machine(one);
            events.extend(machine.probe().is_none().then_some((now, Event::Down(one))));
            for &other in views.keys().filter(|it| **it != one) {
                let open_at = open_at.entry((one, other)).or_insert(now);
                let is_cut = world
                    .network
                    .lock()
                    .is_cut(Site::Node(one), Site::Node(other));
                if machine.is_running() && !is_cut {
                    *open_at = now;
                }
                if now.since(*open_at) > NOTICED {
                    events.push_back((now, Event::Apart(one, other)));
                } else if seen.contains(&other) && views[&other].contains(&one) {
                    events.push_back((now, Event::Contact(one, other)));
                }
            }
        }
    }
}

/// Returns the members with which a running node is in contact, itself included.
pub(super) fn peers(world: &World, node: usize) -> Vec<usize> {
    let machine = world.machine(node);
    match machine
        .probe()
        .filter(|_| machine.is_running())
        .and_then(|it| it.status())
    {
        Some(ReplyBody::Status { members, .. }) => {
            let alive = members.iter().filter(|it| it.alive);
            alive.map(|it| it.node.0 as usize).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns why a removal should not have been proposed.
fn objection(
    journal: &Journal,
    removal: &Removal,
    events: &VecDeque<(Tick, Event)>,
) -> Option<String> {
    let (topology, node) = (removal.before.topology(), removal.node.0 as usize);
    let record = removal.before.extension().map(|it| &it.auto_remove);
    let Some(record) = record.filter(|it| it.after_millis > 0) else {
        return Some("auto-remove is off".to_owned());
    };
    let spared = journal.spared.get().filter(|(it, _)| *it == node);
    if let Some(why) =
        spared
            .map(|(_, why)| why)
            .or(need_for(topology, removal.node, record.removed.len()))
    {
        return Some(why.to_owned());
    }
    // A proposer whose clocks stood still cannot know the age of its evidence.
    let was_frozen = journal.net.world().played().iter().any(|it| {
        it.fault.kind == Kind::Frozen { node: removal.by }
            && it.ended.is_none_or(|at| at + NEWS >= removal.at)
    });
    let survives = |it: usize| it != node && topology.member(NodeId(it as u64)).is_some();
    // A clock may run a little fast.
    let window = NEWS + LOOK..DELAY - 2 * LOOK;
    let mut known = events
        .iter()
        .filter(|(at, _)| window.contains(&removal.at.since(*at)) && !was_frozen);
    let (at, event) = known.find(|(_, event)| match *event {
        Event::Contact(one, other) => one == node && survives(other),
        Event::Down(one) => survives(one),
        Event::Apart(one, other) => survives(one) && survives(other),
    })?;
    Some(format!("there was {event:?} at {:.3} s", seconds(*at)))
}

/// Returns why a topology cannot do without a member, after so many earlier removals.
pub(super) fn need_for(topology: &Topology, node: NodeId, removed: usize) -> Option<&'static str> {
    let region_of = |node| topology.member(node).map(|it| &it.region);
    let is_near = |other| other != node && region_of(other) == region_of(node);
    if !topology.newcomers.is_empty() || topology.members.iter().any(|it| it.is_leaving) {
        return Some("members are changing");
    }
    if topology
        .suspension()
        .is_some_and(|it| topology.is_in(node, &it.region))
    {
        return Some("it may have unexported writes");
    }
    if !topology.members.iter().any(|it| is_near(it.id)) {
        return Some("it is a whole region");
    }
    if removed > 0 && removed + 1 > (topology.members.len() + removed) / 3 {
        return Some("over a third of the nodes would be gone");
    }
    for keyspace in topology.live_keyspaces() {
        let assignment = &topology.assignments[usize::from(keyspace.assignment)];
        let rule = &assignment.replication;
        if assignment
            .partitions
            .iter()
            .any(|it| it.new.is_some() && it.nodes().all(|it| it != node))
        {
            return Some("partitions are moving");
        }
        for replicas in assignment
            .partitions
            .iter()
            .filter(|it| it.since(node).is_some())
        {
            let is_only_local = rule.serial == Serial::Off && !replicas.nodes().any(is_near);
            // The leave replaces the node in New, and a majority of Old has every write (1.9).
            let mut old = replicas.clone();
            old.new = None;
            if is_only_local || !old.has_quorum(|it| it != node) {
                return Some("a quorum needs it");
            }
            let mut replicas = replicas.clone();
            replicas.finish(replicas.number);
            if replicas.since(node).is_none() {
                continue;
            }
            let is_bound = region_of(node).is_some_and(|it| rule.regions.contains_key(it));
            let mut free = topology
                .members
                .iter()
                .filter(|it| it.weight > 0 && replicas.since(it.id).is_none());
            let count_near = |one| {
                let nodes = replicas.nodes();
                nodes.filter(|it| region_of(*it) == region_of(one)).count()
            };
            let most = replicas.nodes().map(count_near).max().unwrap_or(0);
            // The partition must span as many regions, and have no more replicas in one.
            let keeps_spread =
                |to| count_near(to) < most && (count_near(node) > 1 || count_near(to) == 0);
            if !free.any(|it| is_near(it.id) || !is_bound && keeps_spread(it.id)) {
                return Some("no node can take its replica");
            }
        }
    }
    None
}
