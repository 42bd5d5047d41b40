//! `RollCall`: how the founders of a cluster agree on its first topology.

use std::collections::BTreeMap;

use dunlin_protocol::{DataId, Epoch, Extension, NodeId, Topology, Version};

use crate::topology_codec::encode_plain;

/// The hash of the draft to which a founder has pledged itself.
pub type Pledge = [u8; 32];

/// What a founder sends before it has pledged itself.
const NO_PLEDGE: Pledge = [0; 32];

/// From version 2 on, a pledge begins with this and its version. Releases place partitions
/// differently, so a founder cannot tell another's release by computing its draft.
const VERSION_TAG: &[u8] = b"dunlin";

/// What a founder must make durable next. Call [`RollCall::stored`] after a pledge.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum RollStep {
    /// Store the pledge: the draft, with the data directories of all founders.
    Pledge(Topology),
    /// Store the topology of epoch 1. The cluster is founded.
    Found(Topology),
}

/// Why the founders cannot agree. An operator has to fix this before the cluster is founded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RollConflict {
    /// A founder has another data directory than in this founder's pledge.
    #[error(
        "founder {founder} has a different data directory than before: the earlier one was lost, \
         or two processes run under this id. If it was lost, empty the data directories of all \
         founders and start them again: they hold no data yet"
    )]
    Directory {
        /// The other founder.
        founder: NodeId,
    },
    /// A founder has pledged itself to another draft.
    #[error(
        "founder {founder} has different settings or data directories than this node: give all \
         founders the same [cluster] section (replication, regions, zones, weights), and restart \
         those that had another one"
    )]
    Pledge {
        /// The other founder.
        founder: NodeId,
    },
    /// A founder would bootstrap the cluster at an older version.
    #[error(
        "founder {founder} runs an older release, and a new cluster begins at the newest version: start all founders with the same one"
    )]
    Version {
        /// The other founder.
        founder: NodeId,
    },
}

/// One founder's part in founding a cluster (docs/protocol.md 2.4).
///
/// 1. Every founder tells the others which data directory it has.
/// 2. A founder that knows all directories pledges itself to the draft with these directories,
///    durably. From then on it sends the hash of this draft.
/// 3. A founder that knows that all have pledged themselves to the same draft has founded the
///    cluster, and may vote.
///
/// So only one draft is ever founded. A founder that voted and then lost its directory cannot found
/// again with a new one, because the others are bound to the old one. The price is that all
/// founders must be up at the same time, once. This is unanimous agreement as in two-phase commit
/// (Gray 1978), with every founder as coordinator.
///
/// The owner sends the result of [`call`](Self::call) to every other founder, again and again, and
/// passes on what they send with [`hear`](Self::hear). After each, it calls [`step`](Self::step)
/// and makes the result durable.
#[derive(Debug)]
pub struct RollCall {
    me: NodeId,
    /// The draft, with the data directories that are known.
    draft: Topology,
    /// The version at which the cluster begins. It is a part of the pledge.
    version: Version,
    state: State,
    /// The pledges of the others.
    pledges: BTreeMap<NodeId, Pledge>,
    /// The hash of the draft, once all directories are known.
    own_pledge: Pledge,
    /// The last conflict with another founder, unless it was resolved.
    conflict: Option<RollConflict>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    Gathering,
    Pledging,
    Pledged,
    Founding,
}

impl RollCall {
    /// Creates the roll call of the founder `me` with the data directory `data`. `draft` comes from
    /// [`Founders::draft`](crate::Founders::draft) or, if this founder has pledged itself in an
    /// earlier life, from its disk.
    ///
    /// The cluster begins at the oldest version.
    pub fn new(me: NodeId, data: DataId, draft: Topology) -> Self {
        Self::at_version(me, data, draft, Version::OLDEST)
    }

    /// Like [`new`](Self::new), for a cluster that begins at `version`.
    pub fn at_version(me: NodeId, data: DataId, mut draft: Topology, version: Version) -> Self {
        let is_pledged = draft.members.iter().all(|m| m.data != DataId::UNKNOWN);
        let own = draft.members.iter_mut().find(|m| m.id == me);
        if let (Some(own), false) = (own, is_pledged) {
            own.data = data;
        }
        let (state, own_pledge) = if is_pledged {
            (State::Pledged, pledge_of(&draft, version))
        } else {
            (State::Gathering, NO_PLEDGE)
        };
        Self {
            me,
            draft,
            version,
            state,
            pledges: BTreeMap::new(),
            own_pledge,
            conflict: None,
        }
    }

    /// Whether a founder is still bound by the pledge of an earlier life. A founder is free if its
    /// configuration was corrected, so that it now gives another `draft`. This is safe, because
    /// founding takes the pledges of all founders in their present lives.
    pub fn is_bound(me: NodeId, data: DataId, pledge: &Topology, draft: &Topology) -> bool {
        let settings = |topology: &Topology| {
            let mut settings = topology.clone();
            for member in &mut settings.members {
                member.address.clear();
                member.data = DataId::UNKNOWN;
            }
            settings
        };
        pledge.member(me).is_some_and(|own| own.data == data) && settings(pledge) == settings(draft)
    }

    /// Returns what to tell every other founder: the data directory and the pledge of this one.
    pub fn call(&self) -> (DataId, Pledge) {
        let data = self
            .draft
            .member(self.me)
            .map_or(DataId::UNKNOWN, |own| own.data);
        let pledge = match self.state {
            State::Gathering | State::Pledging => NO_PLEDGE,
            State::Pledged | State::Founding => self.own_pledge,
        };
        (data, pledge)
    }

    /// Takes what another founder tells. Nodes that are no founders are ignored.
    pub fn hear(&mut self, from: NodeId, data: DataId, pledge: Pledge) -> Result<(), RollConflict> {
        if from == self.me || data == DataId::UNKNOWN {
            return Ok(());
        }
        let gathering = self.state == State::Gathering;
        let Some(founder) = self.draft.members.iter_mut().find(|m| m.id == from) else {
            return Ok(());
        };
        if gathering {
            // Before the pledge, another founder may still start again with a new directory.
            founder.data = data;
        } else if founder.data != data {
            self.conflict = Some(RollConflict::Directory { founder: from });
            return Err(RollConflict::Directory { founder: from });
        } else if pledge != NO_PLEDGE && pledge != self.own_pledge {
            let conflict = if version_of(&pledge) < self.version {
                RollConflict::Version { founder: from }
            } else {
                RollConflict::Pledge { founder: from }
            };
            self.conflict = Some(conflict);
            return Err(conflict);
        }
        if self
            .conflict
            .is_some_and(|conflict| conflict.founder() == from)
        {
            self.conflict = None;
        }
        self.pledges.insert(from, pledge);
        Ok(())
    }

    /// Returns what to make durable now, if anything. Each step comes once.
    pub fn step(&mut self) -> Option<RollStep> {
        match self.state {
            State::Gathering if self.draft.members.iter().all(|m| m.data != DataId::UNKNOWN) => {
                self.state = State::Pledging;
                self.own_pledge = pledge_of(&self.draft, self.version);
                Some(RollStep::Pledge(self.draft.clone()))
            }
            State::Pledged if self.waits_for().is_empty() => {
                debug_assert_eq!(
                    self.own_pledge,
                    pledge_of(&self.draft, self.version),
                    "a draft does not change after the pledge"
                );
                self.state = State::Founding;
                Some(RollStep::Found(Topology {
                    epoch: Epoch(1),
                    ..self.draft.clone()
                }))
            }
            _ => None,
        }
    }

    /// Notes that the pledge is durable.
    pub fn stored(&mut self) {
        if self.state == State::Pledging {
            self.state = State::Pledged;
        }
    }

    /// Returns the conflict that an operator has to resolve, if there is one.
    pub fn conflict(&self) -> Option<RollConflict> {
        self.conflict
    }

    /// Whether all founders have been heard of.
    pub fn is_complete(&self) -> bool {
        self.state != State::Gathering
    }

    /// Returns the founders that have not been heard of. Once all have, returns those that have not
    /// pledged themselves to the same draft.
    pub fn waits_for(&self) -> Vec<NodeId> {
        let others = self.draft.members.iter().filter(|m| m.id != self.me);
        let misses = |id: &NodeId, data: DataId| match self.state {
            State::Gathering => data == DataId::UNKNOWN,
            _ => self.pledges.get(id) != Some(&self.own_pledge),
        };
        others
            .filter(|m| misses(&m.id, m.data))
            .map(|m| m.id)
            .collect()
    }
}

impl RollConflict {
    /// The founder with which there is a conflict.
    pub fn founder(self) -> NodeId {
        match self {
            Self::Directory { founder } | Self::Pledge { founder } | Self::Version { founder } => {
                founder
            }
        }
    }
}

fn pledge_of(draft: &Topology, version: Version) -> Pledge {
    let mut draft = draft.clone();
    // Leave out the addresses, which may change.
    draft
        .members
        .iter_mut()
        .for_each(|member| member.address.clear());
    let encoded = encode_plain(&draft, &Extension::of(version));
    let mut pledge = blake3::derive_key("dunlin pledge 1", &encoded);
    if version >= Version::EXTENSION {
        pledge[..VERSION_TAG.len()].copy_from_slice(VERSION_TAG);
        pledge[VERSION_TAG.len()..][..2].copy_from_slice(&version.0.to_le_bytes());
    }
    pledge
}

/// Returns the version at which the founder of a pledge would begin.
fn version_of(pledge: &Pledge) -> Version {
    match pledge.strip_prefix(VERSION_TAG) {
        Some([low, high, ..]) => Version(u16::from_le_bytes([*low, *high])),
        _ => Version::OLDEST,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founding::tests::founders;
    use proptest::prelude::*;

    /// A founder with its disk.
    struct Host {
        data: DataId,
        /// Which of two configurations it has.
        zone: usize,
        stored: Option<Topology>,
        roll: RollCall,
        /// What it has to make durable.
        wants: Option<RollStep>,
    }

    struct World {
        hosts: Vec<Host>,
        /// The draft of each configuration.
        drafts: [Topology; 2],
        directories: u128,
        /// All topologies that were ever founded, with the founder and its directory.
        founded: Vec<(usize, DataId, Topology)>,
    }

    fn draft(count: usize, zone: usize) -> Topology {
        let mut founders = founders("roll", count as u64);
        founders.members[0].zone = format!("z{zone}");
        let mut draft = founders.draft(3).expect("drafted");
        draft
            .members
            .iter_mut()
            .for_each(|m| m.data = DataId::UNKNOWN);
        draft
    }

    impl World {
        fn new(count: usize) -> Self {
            let drafts = [draft(count, 0), draft(count, 1)];
            let host = |i: usize| {
                let data = DataId(i as u128 + 1);
                let roll = RollCall::at_version(
                    NodeId(i as u64 + 1),
                    data,
                    drafts[0].clone(),
                    Version::NEWEST,
                );
                Host {
                    data,
                    zone: 0,
                    stored: None,
                    roll,
                    wants: None,
                }
            };
            let hosts = (0..count).map(host).collect();
            Self {
                hosts,
                drafts,
                directories: count as u128,
                founded: Vec::new(),
            }
        }

        fn ask_step(&mut self, at: usize) {
            let host = &mut self.hosts[at];
            if host.wants.is_none() {
                host.wants = host.roll.step();
            }
        }

        /// Lets one founder call another, which may have founded already.
        fn call(&mut self, from: usize, to: usize) {
            let (data, pledge) = self.hosts[from].roll.call();
            // A conflict is for the operator, and changes nothing.
            let _ = self.hosts[to]
                .roll
                .hear(NodeId(from as u64 + 1), data, pledge);
            self.ask_step(to);
        }

        fn store(&mut self, at: usize) {
            let host = &mut self.hosts[at];
            match host.wants.take() {
                Some(RollStep::Pledge(topology)) => {
                    host.stored = Some(topology);
                    host.roll.stored();
                }
                Some(RollStep::Found(topology)) => {
                    self.founded.push((at, host.data, topology.clone()));
                    host.stored = Some(topology);
                }
                None => {}
            }
            self.ask_step(at);
        }

        /// Lets all founders call each other, more often than necessary.
        fn meet(&mut self) {
            let count = self.hosts.len();
            for _ in 0..6 {
                (0..count)
                    .flat_map(|a| (0..count).map(move |b| (a, b)))
                    .for_each(|(a, b)| self.call(a, b));
                (0..count).for_each(|at| self.store(at));
            }
        }

        fn restart(&mut self, at: usize, wiped: bool) {
            let host = &mut self.hosts[at];
            host.wants = None;
            if wiped {
                self.directories += 1;
                host.data = DataId(self.directories);
                host.stored = None;
            }
            let (me, draft) = (NodeId(at as u64 + 1), &self.drafts[host.zone]);
            let draft = match &host.stored {
                Some(topology)
                    if topology.is_founded()
                        || RollCall::is_bound(me, host.data, topology, draft) =>
                {
                    Topology {
                        epoch: Epoch(0),
                        ..topology.clone()
                    }
                }
                _ => draft.clone(),
            };
            host.roll = RollCall::at_version(me, host.data, draft, Version::NEWEST);
        }

        fn correct(&mut self, at: usize, zone: usize) {
            self.hosts[at].zone = zone;
            self.restart(at, false);
        }
    }

    #[test]
    fn founders_that_are_all_there_found() {
        let mut world = World::new(3);
        assert_eq!(world.hosts[0].roll.waits_for(), [NodeId(2), NodeId(3)]);
        world.meet();
        assert_eq!(world.founded.len(), 3);
        assert!(
            world
                .founded
                .iter()
                .all(|(_, _, t)| *t == world.founded[0].2 && t.is_founded())
        );
        world.founded[0].2.validate().expect("valid");
    }

    #[test]
    fn founders_with_other_settings_found_nothing() {
        let mut world = World::new(2);
        world.correct(1, 1);
        world.meet();
        assert!(world.founded.is_empty());
        assert_eq!(
            world.hosts[0].roll.conflict(),
            Some(RollConflict::Pledge { founder: NodeId(2) })
        );
        // They do once the settings are the same.
        world.correct(1, 0);
        world.meet();
        assert_eq!(world.founded.len(), 2);
        // An address may differ.
        let mut world = World::new(2);
        let mut moved = draft(2, 0);
        moved.members[0].address = "elsewhere:1".into();
        world.hosts[1].roll =
            RollCall::at_version(NodeId(2), world.hosts[1].data, moved, Version::NEWEST);
        world.meet();
        assert_eq!(world.founded.len(), 2);
    }

    #[test]
    fn one_founder_alone() {
        let mut world = World::new(1);
        world.ask_step(0);
        world.store(0);
        world.store(0);
        assert_eq!(world.founded.len(), 1);
    }

    #[test]
    fn a_directory_lost_after_the_pledge_is_a_conflict() {
        let mut world = World::new(2);
        world.call(1, 0);
        world.store(0);
        world.restart(1, true);
        let (data, pledge) = world.hosts[1].roll.call();
        assert_eq!(
            world.hosts[0].roll.hear(NodeId(2), data, pledge),
            Err(RollConflict::Directory { founder: NodeId(2) })
        );
        // Before the pledge, a lost directory does not matter.
        let mut world = World::new(3);
        world.call(1, 0);
        world.restart(1, true);
        let (data, pledge) = world.hosts[1].roll.call();
        assert_eq!(world.hosts[0].roll.hear(NodeId(2), data, pledge), Ok(()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(512))]
        /// Directories may be lost at any time. As long as one of those that founded is left, no
        /// other list is founded.
        #[test]
        fn at_most_one_list_is_founded(
            count in 1usize..5,
            happenings in prop::collection::vec((0u8..13, 0usize..5, 0usize..5), 0..120),
            corrects in any::<bool>(),
        ) {
            let mut world = World::new(count);
            (0..count).for_each(|at| world.ask_step(at));
            for (kind, a, b) in happenings {
                let (a, b) = (a % count, b % count);
                match kind {
                    0..7 => world.call(a, b),
                    7..10 => world.store(a),
                    10 => world.restart(a, false),
                    11 => world.restart(a, true),
                    _ if corrects => world.correct(a, b % 2),
                    _ => {}
                }
                let is_left = |at: usize, data: DataId| world.hosts[at].data == data;
                let mut left = world.founded.iter().filter(|(at, data, _)| is_left(*at, *data));
                let first = left.next();
                prop_assert!(left.all(|(_, _, other)| first.is_some_and(|(_, _, one)| one == other)));
                let voters = |t: &Topology| t.members.iter().map(|m| m.data).collect::<Vec<_>>();
                for (_, _, one) in &world.founded {
                    for (_, _, other) in &world.founded {
                        let same = voters(one) == voters(other);
                        // If two lists share no directory, all those of the earlier one were lost.
                        let apart = voters(one).iter().all(|data| !voters(other).contains(data));
                        prop_assert!(same || apart || corrects);
                    }
                }
                for (_, data, topology) in &world.founded {
                    prop_assert!(voters(topology).contains(data));
                }
            }
        }
    }

    #[test]
    fn founders_of_two_versions_found_nothing() {
        let mut draft = founders("versions", 2).draft(3).expect("valid");
        for member in &mut draft.members {
            member.data = DataId(member.id.0.into());
        }
        // The older release places the partitions in its own way.
        let mut older = draft.clone();
        older.assignments[0].partitions.reverse();
        assert_ne!(older, draft);
        let old = RollCall::at_version(NodeId(1), DataId(1), older, Version::OLDEST);
        let mut new = RollCall::at_version(NodeId(2), DataId(2), draft, Version::NEWEST);
        let ((data, pledge), founder) = (old.call(), NodeId(1));
        let conflict = RollConflict::Version { founder };
        assert_eq!(new.hear(founder, data, pledge), Err(conflict));
        assert_eq!(new.step(), None);
    }
}
