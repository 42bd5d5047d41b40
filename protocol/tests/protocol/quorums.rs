//! Properties of the quorums of replicas in regions (docs/protocol.md 2.10), and of their encoding.
//! Each seed generates a placement, and all sets of its replicas are tried.

use std::collections::BTreeMap;

use dunlin_protocol::{
    Assignment, Epoch, Holder, NodeId, PreferenceList, Quorums, ReplicaSet, Replicas, Serial,
    SplitMix,
};
use serde::Deserialize;

const SEEDS: u64 = 300;
const NODES: u64 = 8;
const REGIONS: u16 = 3;

/// The replicas of a partition, which often are in a change.
struct Case {
    seed: u64,
    replicas: Replicas,
    list: PreferenceList,
    regions: BTreeMap<NodeId, u16>,
}

impl Case {
    fn generate(seed: u64) -> Self {
        let mut random = SplitMix::new(seed);
        let region = |node| (NodeId(node), (random.draw() % u64::from(REGIONS)) as u16);
        let regions: BTreeMap<_, _> = (0..NODES).map(region).collect();
        let mut replicas = Replicas::founded(Epoch(1), []);
        let mut bits = random.draw();
        for epoch in 2..3 + random.draw() % 3 {
            bits ^= random.draw() & random.draw();
            let is_in = |node: &u64| bits >> node & 1 == 1 || *node == seed % NODES;
            let nodes: Vec<_> = (0..NODES).filter(is_in).map(NodeId).collect();
            let home = nodes
                .get((random.draw() % 5) as usize)
                .map(|it| regions[it]);
            let mut followers = nodes.clone();
            followers.retain(|node| home.is_some_and(|home| regions[node] != home));
            let lost = NodeId(random.draw() % (3 * NODES));
            let is_spare = replicas.has_quorum(|node| node != lost);
            let lost = Vec::from_iter(is_spare.then_some(lost));
            replicas.retarget_with(Epoch(epoch), &nodes, &followers, &lost);
            if replicas.old.is_empty() {
                replicas.finish(Epoch(epoch));
            }
        }
        Self {
            seed,
            list: PreferenceList::new(&replicas).in_regions(&regions),
            replicas,
            regions,
        }
    }

    /// All sets of replicas.
    fn sets(&self) -> impl Iterator<Item = ReplicaSet> {
        let len = self.list.nodes.len();
        (0..1u32 << len).map(move |bits| (0..len).filter(|it| bits >> it & 1 == 1).collect())
    }

    fn quorums(&self, quorums: Quorums) -> impl Iterator<Item = ReplicaSet> {
        self.sets().filter(move |set| quorums.is_quorum(*set))
    }

    /// The replicas of each region that has some.
    fn regions(&self) -> impl Iterator<Item = ReplicaSet> {
        let of = |region| {
            let all = 0..self.list.nodes.len();
            all.filter(|it| self.regions[&self.list.nodes[*it]] == region)
                .collect()
        };
        (0..REGIONS)
            .map(of)
            .filter(|it: &ReplicaSet| !it.is_empty())
    }

    fn among(&self, holders: &[Holder], is_it: impl Fn(&Holder) -> bool) -> ReplicaSet {
        let holders = holders.iter().filter(|it| is_it(it));
        holders
            .filter_map(|it| self.list.number_of(it.node))
            .collect()
    }

    /// Old with the replicas that have lost their data, and New.
    fn sides(&self) -> [ReplicaSet; 2] {
        [&self.replicas.old, self.replicas.target()].map(|side| self.among(side, |_| true))
    }

    /// Whether a region has other replicas in New than in Old.
    fn changes(&self, region: ReplicaSet) -> bool {
        let [old, new] = self.sides().map(|side| side.and(region));
        old != new || old != self.list.quorums.old().and(region)
    }
}

/// Whether a set has a part in every majority of a side, as far as that has its data.
fn meets_majorities(set: ReplicaSet, side: ReplicaSet, healthy: ReplicaSet) -> bool {
    let healthy = healthy.and(side);
    !is_majority(side.without(set.and(healthy)), side) || set.and(healthy) == healthy
}

fn is_majority(set: ReplicaSet, of: ReplicaSet) -> bool {
    2 * set.and(of).len() > of.len()
}

fn cases() -> impl Iterator<Item = Case> {
    (0..SEEDS).map(Case::generate)
}

#[test]
fn a_quorum_meets_all_others_and_those_before_and_after_its_change() {
    let mut moving_homes = 0;
    for case in cases() {
        let (quorums, [old, new]) = (case.list.quorums, case.sides());
        let deciding = |side| case.among(side, |it| !it.is_follower);
        let (before, after) = (
            deciding(&case.replicas.old),
            deciding(case.replicas.target()),
        );
        moving_homes += usize::from(before != old && after != new && before.and(after).is_empty());
        for set in case.sets() {
            let is_quorum = is_majority(set.and(quorums.old()), before) && is_majority(set, after);
            assert_eq!(
                quorums.is_quorum(set),
                is_quorum,
                "seed {}: {set:?}",
                case.seed
            );
            assert!(
                !is_quorum || !quorums.is_possible(set),
                "seed {}",
                case.seed
            );
            let (need, have) = quorums.count_quorum(set);
            assert_eq!(have >= need, is_quorum, "seed {}: {set:?}", case.seed);
        }
    }
    assert!(moving_homes > 20, "{moving_homes}");
}

#[test]
fn every_majority_of_a_deciding_region_is_a_quorum() {
    let mut among_others = 0;
    for case in cases() {
        let quorums = case.list.quorums;
        for region in case.regions().filter(|it| quorums.is_decided_in(*it)) {
            among_others += usize::from(region != quorums.all());
            let [old, new] = case.sides().map(|side| side.and(region));
            for set in case.sets() {
                let is_local = is_majority(set.and(quorums.old()), old) && is_majority(set, new);
                let (need, have) = quorums.count_in(region, set);
                assert_eq!(have >= need, is_local, "seed {}: {set:?}", case.seed);
                assert!(!is_local || quorums.is_quorum(set), "seed {}", case.seed);
            }
        }
    }
    assert!(among_others > 50, "{among_others}");
}

#[test]
fn copies_and_watermarks_meet_every_local_majority() {
    for case in cases() {
        let (quorums, [old, new], seed) = (case.list.quorums, case.sides(), case.seed);
        let changing: Vec<_> = case.regions().filter(|it| case.changes(*it)).collect();
        let deciding = case.among(&case.replicas.old, |it| !it.is_follower);
        for set in case.quorums(quorums.of_old(true)) {
            assert!(is_majority(set.and(quorums.old()), deciding), "seed {seed}");
            for region in &changing {
                let meets = meets_majorities(set, old.and(*region), quorums.old());
                assert!(meets, "seed {seed}: {set:?}");
            }
        }
        for set in case.quorums(quorums.meeting_each_region()) {
            assert!(quorums.is_quorum(set), "seed {seed}: {set:?}");
            for region in case.regions() {
                let meets = meets_majorities(set, old.and(region), quorums.old())
                    && meets_majorities(set, new.and(region), new);
                assert!(meets, "seed {seed}: {set:?}");
            }
        }
    }
}

#[test]
fn each_quorum_and_finish_have_the_majorities_of_regions() {
    for case in cases() {
        let (quorums, [old, new], seed) = (case.list.quorums, case.sides(), case.seed);
        let has = |set, side: ReplicaSet| side.is_empty() || is_majority(set, side);
        for set in case.quorums(quorums.in_each_region()) {
            assert!(quorums.is_quorum(set), "seed {seed}: {set:?}");
            for region in case.regions() {
                let meets = meets_majorities(set, old.and(region), quorums.old());
                assert!(meets && has(set, new.and(region)), "seed {seed}: {set:?}");
            }
        }
        let deciding = case.among(case.replicas.target(), |it| !it.is_follower);
        for set in case.quorums(quorums.of_new()) {
            let mut changing = case.regions().filter(|it| case.changes(*it));
            assert!(is_majority(set, deciding), "seed {seed}: {set:?}");
            assert!(changing.all(|it| has(set, new.and(it))), "seed {seed}");
        }
        // No change waits for more than there is.
        for kind in [
            quorums.of_old(true),
            quorums.of_new(),
            quorums.in_each_region(),
        ] {
            assert!(kind.is_quorum(quorums.all()), "seed {seed}");
        }
    }
}

#[test]
fn followers_survive_the_encoding_and_older_binaries_skip_them() {
    /// An assignment as version 1 knows it.
    #[derive(Deserialize)]
    struct First {
        factor: u8,
        partitions: Vec<Replicas>,
    }
    let widest = |seed: u64| {
        let mut replicas = Replicas::founded(Epoch(1), (0..32).map(NodeId));
        replicas.old[31 - seed as usize % 32].is_follower = true;
        replicas
    };
    for seed in 0..SEEDS {
        let partitions = (seed..=seed + seed % 3).map(|it| Case::generate(it).replicas);
        let wide = (seed < 32).then(|| widest(seed));
        let mut assignment = Assignment::new(3, partitions.chain(wide).collect());
        // Old keeps its followers for a while after the keyspace has lost its home.
        if seed % 2 == 0 {
            assignment.replication.serial = Serial::Home("eu".into());
            assignment.replication.regions.insert("eu".into(), 3);
        }
        let bytes = rmp_serde::to_vec_named(&assignment).expect("memory takes it");
        assert_eq!(
            rmp_serde::from_slice(&bytes).ok().as_ref(),
            Some(&assignment)
        );
        let first: First = rmp_serde::from_slice(&bytes).expect("it skips new fields");
        let first = Assignment::new(first.factor, first.partitions);
        assert_eq!(assignment.is_regional(), assignment != first, "seed {seed}");
        for replicas in &mut assignment.partitions {
            let holders = replicas
                .old
                .iter_mut()
                .chain(replicas.new.iter_mut().flatten());
            holders.for_each(|holder| holder.is_follower = false);
        }
        assert_eq!(first.partitions, assignment.partitions, "seed {seed}");
    }
}
