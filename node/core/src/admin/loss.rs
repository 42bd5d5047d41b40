//! [`KeyspaceLoss`]: what a keyspace may lose if members are given up. An operator accepts a loss
//! on these figures, so each errs on the safe side.

use std::collections::BTreeSet;
use std::time::Duration;

use dunlin_client::{Client, NodeId};
use dunlin_membership::Losses;
use dunlin_protocol::{Canary, Failover, Keyspace, KeyspaceId, Replicas, Serial, Topology};
use tokio::time::Instant;

use super::Lags;
use super::recovery::Damage;

/// What a keyspace loses with some members.
#[derive(Debug)]
#[non_exhaustive]
pub struct KeyspaceLoss {
    /// The id of the keyspace.
    pub id: KeyspaceId,
    /// The name of the keyspace.
    pub name: String,
    /// Which acknowledged writes may be lost.
    pub loss: Loss,
    /// Why writes at a quorum may be lost although half of the replicas are left.
    pub doubt: Option<Doubt>,
    /// The survivors' region, if the lost members could have failed it over without its knowledge.
    /// [`Loss::BelowQuorum`] holds only if no operator has done that.
    pub unless_failed_over: Option<String>,
    /// The number of partitions that have no complete replica elsewhere, and may lose all keys.
    pub empty: usize,
    /// How many of them keep a replica that may be damaged or still copying.
    pub partial: usize,
    /// The other replicas have the writes that a quorum acknowledged more than this many
    /// milliseconds ago. `None` if that is not known of every partition.
    pub fresh_millis: Option<u64>,
    /// The same for writes at any level.
    pub complete_millis: Option<u64>,
    /// Whether its home is removed.
    pub loses_home: bool,
    /// The settings that it gets, as options of `dunlin keyspace alter`.
    pub new_options: Vec<String>,
    /// The members that are down and not given up, and whose replicas its quorums may need.
    pub waits_for: BTreeSet<NodeId>,
    /// Warnings that concern a failover.
    pub warnings: Vec<String>,
}

/// Which acknowledged writes may be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Loss {
    /// None, because the members hold nothing.
    Nothing,
    /// Only writes below a quorum.
    BelowQuorum,
    /// Also writes at a local quorum, in a keyspace without serial operations.
    Local,
    /// Also writes at a quorum, because the home is lost.
    Home,
    /// Also writes at a quorum, because the majority of the replicas is lost, or by a [`Doubt`].
    Majority,
}

/// Why half of the replicas may not be enough.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Doubt {
    /// Some of the survivors are damaged.
    Damaged,
    /// The lost members may have finished moving partitions to themselves, unknown to the others.
    Moved,
    /// The survivors run a release that continues with a majority of that half.
    OldRelease,
}

impl Loss {
    /// Returns a stable word for it.
    pub fn word(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::BelowQuorum => "below-quorum",
            Self::Local => "local",
            Self::Home => "home",
            Self::Majority => "majority",
        }
    }
}

impl KeyspaceLoss {
    /// Returns the keyspaces that lose a replica with the members that are down.
    pub async fn assess(client: &Client, damage: &Damage, timeout: Duration) -> Vec<Self> {
        let all = Self::all(damage, &damage.gone).map(|(_, loss)| loss);
        let mut all: Vec<_> = all
            .filter(|it| it.loss != Loss::Nothing || !it.warnings.is_empty())
            .collect();
        Self::ask_watermarks(&mut all, client, damage, &damage.gone, timeout).await;
        all
    }

    /// Returns what each keyspace loses with the members `gone`, without its watermarks.
    pub(super) fn all<'a>(
        damage: &'a Damage,
        gone: &BTreeSet<NodeId>,
    ) -> impl Iterator<Item = (&'a Keyspace, Self)> {
        let losses = Losses::with_only(&damage.topology, |node| !damage.gone.contains(&node));
        // An imposed topology follows the last one that the survivors have heard of.
        let may_be_stale = losses.keepers || losses.clocks || !damage.damaged.is_empty();
        let keyspaces = damage.topology.live_keyspaces();
        keyspaces.map(move |it| (it, Self::of(damage, it, gone, may_be_stale)))
    }

    fn of(
        damage: &Damage,
        keyspace: &Keyspace,
        gone: &BTreeSet<NodeId>,
        may_be_stale: bool,
    ) -> Self {
        let assignment = &damage.topology.assignments[usize::from(keyspace.assignment)];
        let is_left = |node| !gone.contains(&node);
        let is_healthy = |node| is_left(node) && !damage.damaged.contains_key(&node);
        let is_hit = |it: &&Replicas| gone.iter().any(|node| it.since(*node).is_some());
        let hit: Vec<_> = assignment.partitions.iter().filter(is_hit).collect();
        let loses_quorum = hit.iter().any(|it| !it.meets_every_quorum(is_left));
        let doubt_of = |replicas: &&Replicas| {
            let mut moved = Replicas::clone(replicas);
            moved.finish(moved.number);
            if !replicas.meets_every_quorum(is_healthy) {
                Some(Doubt::Damaged)
            } else if may_be_stale && !moved.meets_every_quorum(is_healthy) {
                Some(Doubt::Moved)
            } else {
                let shrinks = replicas.deciding().count() > 2 && !replicas.has_quorum(is_left);
                (damage.is_old_release && shrinks).then_some(Doubt::OldRelease)
            }
        };
        let doubt = hit.iter().find_map(doubt_of).filter(|_| !loses_quorum);
        let loss = if hit.is_empty() {
            Loss::Nothing
        } else if loses_quorum || doubt.is_some() {
            Loss::Majority
        } else if assignment.replication.serial == Serial::Off {
            Loss::Local
        } else {
            Loss::BelowQuorum
        };
        let is_empty = |it: &&&Replicas| !it.voters().any(|holder| is_left(holder.node));
        let incomplete = hit
            .iter()
            .filter(|it| !complete(it).any(is_healthy))
            .count();
        let is_down = |node: &NodeId| damage.gone.contains(node);
        let short = hit.iter().filter(|it| !it.has_quorum(|n| !is_down(&n)));
        let down = short.flat_map(|it| it.nodes().filter(|node| it.since(*node).is_some()));
        let failover = assignment.replication.failover.as_ref();
        let abandoned = failover.and_then(|it @ Failover { region, .. }| {
            if it.awaits_export() && gone.iter().any(|it| damage.topology.is_in(*it, region)) {
                let lost = "The writes that a failover has left only on these nodes can no longer \
                            be exported";
                return Some(lost.to_owned());
            }
            (incomplete > 0 || it.is_restoring && loses_quorum).then(|| {
                format!(
                    "The region {region:?} has an older copy: afterwards, run \
                     `dunlin region restore {region:?}` and `dunlin region apply`"
                )
            })
        });
        let sole_region = |replicas: &&Replicas| {
            let left = || {
                replicas
                    .voters()
                    .map(|it| it.node)
                    .filter(|it| is_left(*it))
            };
            let region = &damage.topology.member(left().next()?)?.region;
            let is_in = |node| damage.topology.is_in(node, region);
            let keepers = &damage.topology.keepers;
            let could_decide = keepers.has_quorum(|it| is_down(&it) && !is_in(it));
            (could_decide && left().all(is_in) && !replicas.voters().all(|it| is_in(it.node)))
                .then(|| region.clone())
        };
        let mut spared = hit.iter().filter(|_| loss == Loss::BelowQuorum);
        Self {
            unless_failed_over: spared.find_map(sole_region),
            warnings: abandoned.into_iter().collect(),
            id: keyspace.id,
            name: keyspace.name.clone(),
            loss,
            doubt,
            empty: incomplete,
            partial: incomplete - hit.iter().filter(is_empty).count(),
            fresh_millis: None,
            complete_millis: None,
            loses_home: false,
            new_options: Vec::new(),
            waits_for: down.filter(|it| is_down(it) && is_left(*it)).collect(),
        }
    }

    /// Asks the survivors up to which time they have the writes.
    pub(super) async fn ask_watermarks(
        losses: &mut [Self],
        client: &Client,
        damage: &Damage,
        gone: &BTreeSet<NodeId>,
        timeout: Duration,
    ) {
        let members = damage.topology.members.iter().map(|member| member.id);
        let answering = members.filter(|node| !damage.gone.contains(node));
        let asked = Instant::now();
        let lags = Lags::ask(client, answering.collect(), timeout).await;
        for loss in losses {
            loss.vouch(&lags, asked.elapsed(), &damage.topology, gone);
        }
    }

    /// Takes the watermarks from answers of this age, if they cover all that is left.
    pub(super) fn vouch(
        &mut self,
        lags: &Lags,
        age: Duration,
        topology: &Topology,
        gone: &BTreeSet<NodeId>,
    ) {
        let Some(keyspace) = topology.keyspace(self.id) else {
            return;
        };
        let has_told = |node| {
            let told = lags.of(node).map_or(&[][..], |status| &status.keyspaces);
            told.iter().any(|it| it.keyspace == self.id)
        };
        let partitions = &topology.assignments[usize::from(keyspace.assignment)].partitions;
        let voters = partitions.iter().flat_map(Replicas::voters);
        let mut left = voters.map(|it| it.node).filter(|it| !gone.contains(it));
        if self.empty == 0 && left.all(has_told) {
            let lag = lags.of_keyspace(topology, keyspace);
            let age = age.as_micros().div_ceil(1_000) as u64;
            let aged = |millis| {
                if Canary::LossIsUnderstated.is_planted() {
                    0
                } else {
                    millis + age
                }
            };
            self.fresh_millis = lag.fresh_millis.map(aged);
            self.complete_millis = lag.complete_millis.map(aged);
        }
    }

    /// Whether `later` is about the same keyspace, and loses and changes no more.
    pub(super) fn covers(&self, later: &Self) -> bool {
        let is_named = |option| self.new_options.contains(option);
        (self.id, &self.name) == (later.id, &later.name)
            && self.loss as u8 >= later.loss as u8
            && self.empty >= later.empty
            && self.empty - self.partial >= later.empty - later.partial
            && later.new_options.iter().all(is_named)
    }
}

/// Returns the replicas that are known to have copied the partition. Until the copy after a loss
/// has finished, the younger voters may be members of New (docs/protocol.md 2.5, H5).
fn complete(replicas: &Replicas) -> impl Iterator<Item = NodeId> {
    let has_lost = replicas.new.is_some() && replicas.voters().count() < replicas.old.len();
    let oldest = replicas.voters().map(|it| it.since).min();
    let voters = replicas.voters();
    let complete = voters.filter(move |it| !has_lost || Some(it.since) == oldest);
    complete.map(|it| it.node)
}
