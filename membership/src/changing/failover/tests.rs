//! Two regions of three nodes and a witness, through an outage and back.

use dunlin_protocol::availability::Survival;
use dunlin_protocol::{Assignment, Change, Moving, NodeId, PartitionId, RegionSettings, Setting};

use super::*;
use crate::founding::tests::founded;
use crate::{Chore, next_topology, next_topology_with, system_awaits_witness};

fn both() -> RegionSettings {
    RegionSettings::default()
        .replicas_in("eu", 3)
        .replicas_in("us", 3)
}

fn made(next: Result<Option<Topology>, ChangeError>) -> Topology {
    next.expect("possible").expect("something changes")
}

fn create(
    at: &Topology,
    name: &str,
    rule: RegionSettings,
) -> Result<Option<Topology>, ChangeError> {
    let (name, settings) = (name.to_owned(), Vec::new());
    next_topology_with(at, &Change::CreateKeyspace { name, settings }, &rule)
}

fn finished(at: &Topology) -> Topology {
    let partitions = (0..).zip(&at.assignments).flat_map(|(assignment, it)| {
        (0..)
            .zip(&it.partitions)
            .map(move |(partition, it)| Moving {
                assignment,
                partition: PartitionId(partition),
                number: it.number,
            })
    });
    let (node, partitions) = (NodeId(4), partitions.collect());
    made(next_topology(at, &Change::Copied { node, partitions }))
}

fn in_regions(regions: &[&str]) -> Topology {
    let mut at = founded("failover", regions.len() as _);
    for (member, region) in at.members.iter_mut().zip(regions) {
        member.region = (*region).to_owned();
        member.weight *= u16::from(*region != "witness");
    }
    finished(&made(follow(&at, retarget)))
}

fn cluster() -> Topology {
    let mut at = in_regions(&["eu", "eu", "eu", "us", "us", "us", "witness"]);
    assert!(system_awaits_witness(&at));
    at = finished(&made(Chore::EnlistWitness.next_topology(&at)));
    for (name, rule) in [
        ("money", RegionSettings::default().survive_region()),
        ("global", both()),
        ("home", both().serial("eu".into())),
        ("off", both().serial(Serial::Off)),
        ("pinned", RegionSettings::default().replicas_in("eu", 3)),
    ] {
        at = made(create(&at, name, rule));
    }
    at
}

fn of<'a>(at: &'a Topology, name: &str) -> &'a Assignment {
    &at.assignments[usize::from(at.keyspace_named(name).expect("it exists").assignment)]
}

fn fail(at: &Topology, accepted: RegionOutage) -> Result<Option<Topology>, ChangeError> {
    let plan = at
        .keyspaces
        .iter()
        .map(|it| (it.id, (accepted, Millis(1))))
        .collect();
    let (region, to) = ("eu".to_owned(), "us".to_owned());
    change_region(at, &RegionChange::FailOver { region, to, plan }, Millis(2))
}

fn bring_back(at: &Topology, exported: Epoch) -> Result<Option<Topology>, ChangeError> {
    let region = "eu".to_owned();
    change_region(at, &RegionChange::Restore { region, exported }, Millis(3))
}

#[test]
fn a_failover_changes_the_keyspaces_that_its_forecast_names() {
    let before = cluster();
    assert!(matches!(
        fail(&before, RegionOutage::Failover),
        Err(ChangeError::Outdated(_))
    ));
    let after = made(fail(&before, RegionOutage::LossyFailover));
    for (name, expected, is_on_witness) in [
        ("system", RegionOutage::Available, true),
        ("money", RegionOutage::Available, true),
        ("off", RegionOutage::LocalLevels, false),
        ("global", RegionOutage::Failover, false),
        ("home", RegionOutage::LossyFailover, false),
        ("default", RegionOutage::LossyFailover, false),
        ("pinned", RegionOutage::Unavailable, false),
    ] {
        let (old, new) = (of(&before, name), of(&after, name));
        assert_eq!(Survival::of(&before, old).regions["eu"], expected, "{name}");
        assert_eq!(new.nodes().contains(&NodeId(7)), is_on_witness, "{name}");
        if expected.needs_failover() {
            assert_eq!(after.outage(new, "eu"), RegionOutage::Available, "{name}");
        } else {
            assert_eq!(old, new, "{name}");
        }
    }
    assert_eq!(fail(&finished(&after), RegionOutage::Failover), Ok(None));
}

#[test]
fn a_restored_region_gets_empty_replicas_and_then_its_home() {
    let failed = made(fail(&cluster(), RegionOutage::LossyFailover));
    let refused = create(&failed, "late", both().serial("eu".into()));
    assert_eq!(refused, Err(ChangeError::Suspended("eu".into())));
    let at = finished(&made(create(&failed, "late", both())));
    assert!(
        of(&at, "late")
            .nodes()
            .into_iter()
            .chain(at.keepers.nodes())
            .all(|it| it.0 > 3)
    );
    assert!(bring_back(&at, Epoch(failed.epoch.0 - 1)).is_err());
    let copying = made(bring_back(&at, failed.epoch));
    let home = of(&copying, "home");
    assert_eq!(home.replication.serial, "us".into());
    assert!(
        home.partitions
            .iter()
            .all(|it| it.since(NodeId(1)) == Some(copying.epoch))
    );
    let back = finished(&finished(&copying));
    for (name, rule) in [("home", both().serial("eu".into())), ("late", both())] {
        assert_eq!(of(&back, name).replication, rule.of(&Default::default()));
        assert_eq!(of(&back, name).nodes().len(), 6);
    }
    assert!(back.keepers.has_quorum(|it| !back.is_in(it, "us")));
}

#[test]
fn a_suspended_region_that_is_removed_gets_no_home_back() {
    let at = finished(&made(fail(&cluster(), RegionOutage::LossyFailover)));
    let (gone, epoch) = ((1..=3).map(NodeId).collect(), at.epoch);
    let at = finished(&made(next_topology(&at, &Change::Recover { gone, epoch })));
    assert_eq!(at.suspension(), None);
    assert_eq!(of(&at, "home").replication.serial, "us".into());
}

#[test]
fn surviving_a_region_takes_as_many_replicas_as_the_regions_can_balance() {
    let survive = || RegionSettings::default().survive_region();
    let two = in_regions(&["eu", "eu", "eu", "us", "us"]);
    assert!(matches!(
        create(&two, "k", survive()),
        Err(ChangeError::Essential(_))
    ));
    let lopsided = in_regions(&["eu", "eu", "eu", "us", "witness"]);
    let at = made(create(&lopsided, "k", survive()));
    assert_eq!(
        Survival::of(&at, of(&at, "k")).to_string(),
        "any node; any region"
    );
    let (keyspace, settings) = (at.keyspaces[2].id, vec![Setting::Replicas(3)]);
    let at = finished(&made(next_topology(
        &at,
        &Change::AlterKeyspace { keyspace, settings },
    )));
    assert!(!of(&at, "k").nodes().contains(&NodeId(5)));
}

#[test]
fn a_suspended_region_keeps_its_nodes_and_gets_no_replicas() {
    let mut at = made(fail(&cluster(), RegionOutage::LossyFailover));
    for node in [4, 5] {
        at = made(next_topology(&at, &Change::Leave(NodeId(node))));
    }
    for node in [1, 6] {
        assert_eq!(
            next_topology(&at, &Change::Leave(NodeId(node))),
            Err(ChangeError::Suspended("eu".into()))
        );
    }
}

#[test]
fn an_unused_assignment_waits_for_no_node() {
    let mut at = cluster();
    let place = at.keyspace_named("global").expect("it exists").assignment;
    at.keyspaces.retain(|it| it.assignment != place);
    let at = made(next_topology(&at, &Change::Leave(NodeId(1))));
    assert!(
        !at.assignments[usize::from(place)]
            .nodes()
            .contains(&NodeId(1))
    );
}

#[test]
fn survival_counts_the_replicas_that_default_levels_need() {
    use dunlin_protocol::Consistency::{EachQuorum, LocalOne, LocalQuorum, Session};
    use dunlin_protocol::DefaultLevels;
    use dunlin_protocol::availability::level_warning;

    let check = |at: &Topology, name: &str, read, write| {
        let keyspace = at.keyspace_named(name).expect("it exists");
        let mut levels = DefaultLevels::default();
        (levels.read, levels.write) = (read, write);
        let survival = Survival::of(at, of(at, name)).at_defaults(keyspace, levels);
        (
            survival.nodes,
            level_warning(at, keyspace, levels).is_some(),
        )
    };
    let (at, local) = (cluster(), Some(LocalQuorum));
    assert_eq!(check(&at, "off", None, None), (2, false));
    assert_eq!(check(&at, "off", local, local), (1, false));
    assert_eq!(check(&at, "off", None, Some(Session)), (1, false));
    assert_eq!(check(&at, "home", local, local), (1, false));
    // It has two replicas in each region, and one on the witness.
    assert_eq!(check(&at, "money", None, Some(Session)), (2, false));
    assert_eq!(check(&at, "money", Some(LocalOne), None), (1, false));
    assert_eq!(check(&at, "money", local, None), (0, true));
    assert_eq!(check(&at, "money", None, Some(EachQuorum)), (0, true));

    let off = RegionSettings::default().serial(Serial::Off);
    let at = made(create(
        &at,
        "k",
        off.replicas_in("eu", 2).replicas_in("us", 1),
    ));
    assert_eq!(check(&at, "k", local, local), (0, true));
    let (keyspace, settings) = (at.keyspace_named("k").expect("it exists").id, Vec::new());
    let change = Change::AlterKeyspace { keyspace, settings };
    let at = made(next_topology_with(&at, &change, &both()));
    assert_eq!(check(&at, "k", local, local), (0, false));
    assert_eq!(check(&finished(&at), "k", local, local), (1, false));
}

#[test]
fn a_restore_that_loses_its_sources_needs_another_export() {
    let failed = finished(&made(fail(&cluster(), RegionOutage::LossyFailover)));
    let restoring = made(bring_back(&failed, failed.epoch));
    let lose = |nodes: &[u64]| {
        let (gone, epoch) = (nodes.iter().copied().map(NodeId).collect(), restoring.epoch);
        let mut at = made(next_topology(&restoring, &Change::Recover { gone, epoch }));
        while at
            .assignments
            .iter()
            .flat_map(|it| &it.partitions)
            .any(|it| it.new.is_some())
        {
            at = finished(&at);
        }
        at
    };
    assert_eq!(of(&lose(&[4]), "home").replication.failover, None);
    let stranded = lose(&[4, 5, 6]);
    assert!(stranded.unexported("eu").is_some() && stranded.suspension().is_none());
    let refused = next_topology(&stranded, &Change::Leave(NodeId(1)));
    assert_eq!(refused, Err(ChangeError::Suspended("eu".into())));
    let stale = bring_back(&stranded, restoring.epoch);
    assert!(matches!(stale, Err(ChangeError::Outdated(_))));
    let restored = made(bring_back(&stranded, stranded.epoch));
    assert_eq!(of(&restored, "home").replication.failover, None);
}

#[test]
fn leaving_nodes_stay_for_the_export_if_a_quorum_may_be_among_them() {
    let one = made(next_topology(&cluster(), &Change::Leave(NodeId(1))));
    let two = made(next_topology(&one, &Change::Leave(NodeId(2))));
    let stay = |at: &Topology| {
        let failed = made(fail(at, RegionOutage::LossyFailover));
        Vec::from_iter(
            failed
                .staying()
                .filter(|it| it.region == "eu")
                .map(|it| it.id.0),
        )
    };
    assert_eq!(stay(&two), [1, 2, 3]);
    assert_eq!(stay(&one), [2, 3]);
}
