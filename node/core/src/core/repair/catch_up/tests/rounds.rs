//! Rounds and lists, one message at a time.

use std::collections::BTreeMap;

use dunlin_protocol::message::{Cut, Unit};
use dunlin_protocol::{Epoch, KeyspaceId, Millis, NodeId, Tick};

use super::super::cursors::Cover;
use super::Rule;
use super::history::{NODES, pick};
use super::world::{Node, World, Write};

/// The root of each keyspace that holds anything. The writes stand for their digest.
type Roots = BTreeMap<KeyspaceId, Vec<Write>>;

/// What happens next in a node's catch-up with one peer.
pub(super) enum Task {
    AskRoots {
        peer: NodeId,
        epoch: Epoch,
        at: Tick,
    },
    TakeRoots(Vec<(Cover, Roots)>),
    BeginList(Cover),
    List(List, Step),
}

pub(super) struct List {
    pub(super) cover: Cover,
    pub(super) number: Epoch,
    since: Option<Cut>,
    queued: Vec<KeyspaceId>,
}

pub(super) enum Step {
    AskKeyspaces(Epoch),
    TakeKeyspaces(Roots),
    AskPage(KeyspaceId),
    TakePage(KeyspaceId, Vec<Write>),
}

impl Node<'_> {
    pub(super) fn changes(&self, keyspace: KeyspaceId, since: Option<Cut>) -> Vec<Write> {
        let held = self
            .held
            .range((keyspace, Tick(0))..=(keyspace, Tick::NEVER));
        let later = held.filter(|(_, at)| since.is_none_or(|cut| at.0 > cut.position));
        later.map(|(write, _)| *write).collect()
    }

    fn roots(&self, lead: Unit) -> Roots {
        let roots = self
            .view
            .members(lead)
            .map(|it| (it, self.changes(it, None)));
        roots.filter(|(_, it)| !it.is_empty()).collect()
    }
}

impl World<'_> {
    pub(super) fn begin_round(&mut self, id: NodeId) {
        let peer = pick(
            &mut self.random,
            (1..=NODES).map(NodeId).filter(|it| *it != id),
        );
        let (epoch, at) = (self.nodes[&id].view.placement.epoch(), self.now);
        self.node(id).tasks.push(Task::AskRoots { peer, epoch, at });
    }

    /// Takes the next step of one of a node's tasks. A refusal ends the task.
    pub(super) fn step(&mut self, id: NodeId) {
        let count = self.nodes[&id].tasks.len();
        let Some(at) = (self.random.draw() as usize).checked_rem(count) else {
            return;
        };
        let next = match self.node(id).tasks.swap_remove(at) {
            Task::AskRoots { peer, epoch, at } => self.show_roots(peer, epoch, at),
            Task::TakeRoots(all) => return self.compare(id, all),
            Task::BeginList(cover) => self.begin_list(id, cover),
            Task::List(list, step) => self.list(id, list, step),
        };
        self.node(id).tasks.extend(next);
    }

    fn show_roots(&self, peer: NodeId, epoch: Epoch, at: Tick) -> Option<Task> {
        let theirs = &self.nodes[&peer];
        if theirs.view.placement.epoch() != epoch && self.keeps(Rule::RootsNeedEpoch) {
            return None;
        }
        let cut = Cut {
            stored_at: Millis(self.now.0),
            position: self.now.0,
        };
        let show = |unit| {
            (
                Cover {
                    unit,
                    peer,
                    epoch,
                    cut,
                    time: Some(at),
                    missing: Vec::new(),
                    unsettled: Vec::new(),
                },
                theirs.roots(unit),
            )
        };
        Some(Task::TakeRoots(
            theirs.view.leads(peer).into_iter().map(show).collect(),
        ))
    }

    fn compare(&mut self, id: NodeId, all: Vec<(Cover, Roots)>) {
        let node = self.node(id);
        for (cover, theirs) in all {
            if cover.epoch != node.view.placement.epoch()
                || !node.cursors.units.contains_key(&cover.unit)
            {
                continue;
            }
            if node.roots(cover.unit) == theirs {
                node.granted.push(cover);
            } else {
                node.tasks.push(Task::BeginList(cover));
            }
        }
    }

    fn begin_list(&mut self, id: NodeId, mut cover: Cover) -> Option<Task> {
        let is_rest = self.random.draw().is_multiple_of(2);
        let node = &self.nodes[&id];
        let state = node
            .cursors
            .units
            .get(&cover.unit)
            .filter(|it| it.number <= cover.epoch)?;
        let cursor = state.cursor(cover.peer)?;
        let partial = cursor.partial.as_ref().filter(|_| is_rest);
        if let Some(partial) = partial.filter(|_| self.keeps(Rule::ExceptionsStay)) {
            cover.missing.clone_from(&partial.missing);
        }
        let list = List {
            cover,
            number: state.number,
            since: partial.map(|it| it.cut).or(cursor.cut),
            queued: Vec::new(),
        };
        Some(Task::List(
            list,
            Step::AskKeyspaces(node.view.placement.epoch()),
        ))
    }

    fn list(&mut self, id: NodeId, mut list: List, step: Step) -> Option<Task> {
        let (peer, is_stuck) = (list.cover.peer, self.random.draw().is_multiple_of(8));
        let (own, theirs) = (&self.nodes[&id], &self.nodes[&peer]);
        match step {
            Step::AskKeyspaces(epoch) => {
                let answers = theirs.view.leads(peer).contains(&list.cover.unit)
                    && (theirs.view.placement.epoch() == epoch
                        || !self.keeps(Rule::KeyspacesNeedEpoch));
                let roots = answers.then(|| theirs.roots(list.cover.unit))?;
                return Some(Task::List(list, Step::TakeKeyspaces(roots)));
            }
            Step::TakeKeyspaces(mut roots) => {
                roots.retain(|keyspace, root| own.changes(*keyspace, None) != *root);
                roots.retain(|keyspace, _| !list.cover.missing.contains(keyspace));
                list.queued.extend(roots.keys());
            }
            Step::AskPage(keyspace) => {
                theirs
                    .view
                    .number(keyspace, peer)
                    .filter(|it| *it == list.number)?;
                let page = theirs.changes(keyspace, list.since);
                return Some(Task::List(list, Step::TakePage(keyspace, page)));
            }
            Step::TakePage(keyspace, _) if is_stuck => list.cover.missing.push(keyspace),
            Step::TakePage(keyspace, page) => {
                if !page.is_empty() && own.view.number(keyspace, id) != Some(list.number) {
                    return None;
                }
                self.install(id, &page);
            }
        }
        let Some(next) = list.queued.pop() else {
            self.node(id).granted.push(list.cover);
            return None;
        };
        Some(Task::List(list, Step::AskPage(next)))
    }
}
