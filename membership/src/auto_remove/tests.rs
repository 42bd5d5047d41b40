use std::time::Duration;

use dunlin_protocol::message::{Health, OutageReport};
use dunlin_protocol::{AutoRemove, Change, Epoch, NodeId, RegionSettings, Setting, Tick, Topology};

use super::*;
use crate::changing::{next_topology, next_topology_with};
use crate::founding::tests::{founded, founders};

const DEAD: NodeId = NodeId(1);
const HOUR: Duration = Duration::from_secs(3_600);

/// Bootstraps a cluster with a member for each word, whose letters are its region, zone and host.
fn cluster(sites: &str) -> Topology {
    let mut list = founders("removal", sites.split(' ').count() as u64);
    for (member, site) in list.members.iter_mut().zip(sites.split(' ')) {
        (member.region, member.zone, member.host) =
            (site[..1].into(), site[1..2].into(), site[2..].into());
    }
    Topology {
        epoch: Epoch(1),
        ..list.draft(3).expect("drafted")
    }
}

fn obstacle(topology: &Topology) -> &'static str {
    Forecast::of(topology, DEAD).map_or_else(|it| it.word(), |_| "")
}

#[test]
fn a_removal_keeps_every_failure_domain() {
    for (sites, expected) in [
        ("ea1 ea2 ea3 ea4", ""),
        ("ea1 eb2 ec3 ed4", ""),
        ("ea1 ea2 eb3 ec4", ""),
        ("ea1 eb2 ua3 ub4 sa5 sb6", ""),
        ("ea1 eb2 ec3", "replicas"),
        ("ea1 eb2 eb3 ec4", "zone_down"),
        ("ea1 eb2 eb3 ec4 ed5", "zone_down"),
        ("ea1 ea2 ea2 ea3", "spread"),
        ("ua1 ea2 eb3 ec4", "region_down"),
    ] {
        assert_eq!(obstacle(&cluster(sites)), expected, "{sites}");
    }
    let forecast = Forecast::of(&cluster("ea1 ea2 eb3 ec4"), DEAD).expect("safe");
    assert_eq!(forecast.transfers.len(), 32);
    assert!(
        forecast
            .transfers
            .iter()
            .all(|it| it.to == NodeId(2) && it.from > it.to)
    );
}

#[test]
fn every_keyspace_keeps_its_quorum_and_its_replicas() {
    let check = |sites, settings, regions| {
        let change = Change::CreateKeyspace {
            name: "own".into(),
            settings,
        };
        let next = next_topology_with(&cluster(sites), &change, &regions);
        obstacle(&next.expect("valid").expect("changed"))
    };
    for (replicas, expected) in [(1, "quorum"), (2, "quorum"), (4, ""), (5, "replicas")] {
        let settings = vec![Setting::Replicas(replicas)];
        let found = check("ea1 ea2 ea3 ea4 ea5", settings, RegionSettings::default());
        assert_eq!(found, expected, "{replicas}");
    }
    for (replicas, serial, expected) in [
        (1, "global", ""),
        (1, "u", ""),
        (1, "off", "quorum"),
        (2, "e", "quorum"),
        (3, "e", ""),
        (3, "off", ""),
        (4, "global", "replicas"),
    ] {
        let regions = RegionSettings::default()
            .replicas_in("e", replicas)
            .replicas_in("u", 3);
        let found = check(
            "ea1 ea2 ea3 ea4 ua5 ua6 ua7",
            Vec::new(),
            regions.serial(serial.into()),
        );
        assert_eq!(found, expected, "{replicas} {serial}");
    }
}

#[test]
fn removals_go_one_by_one_and_do_not_cascade() {
    let check = |topology: &Topology, removed, down: &[NodeId]| {
        let mut record = AutoRemove::default();
        record.removed = vec![NodeId(99); removed];
        candidate(topology, &record, down).map_err(|it| it.word())
    };
    let five = founded("removal", 5);
    assert_eq!(check(&five, 0, &[]), Ok(None));
    assert_eq!(check(&five, 1, &[DEAD]), Ok(Some(DEAD)));
    assert_eq!(check(&five, 2, &[DEAD]), Err("limit"));
    assert_eq!(check(&five, 0, &[DEAD, NodeId(2)]), Err("several_down"));
    let moving = next_topology(&five, &Change::Leave(NodeId(2))).expect("valid");
    assert_eq!(
        check(&moving.expect("changed"), 0, &[DEAD]),
        Err("rebalancing")
    );
}

#[test]
fn any_survivor_can_stop_a_removal() {
    let topology = founded("removal", 4);
    let mut usual = OutageReport::default();
    (usual.epoch, usual.down, usual.waited_millis) = (topology.epoch, vec![DEAD], 3_600_000);
    (usual.used_bytes, usual.free_bytes) = (500, Some(500));
    usual.transfers = Some(vec![(NodeId(4), 100)]);
    let check = |edit: fn(&mut OutageReport)| {
        let mut odd = usual.clone();
        edit(&mut odd);
        let report_of = |node| Some(if node == NodeId(4) { &odd } else { &usual });
        judge(&topology, DEAD, HOUR, report_of)
            .map(|it| it.as_secs())
            .map_err(|it| it.word())
    };
    assert_eq!(check(|_| ()), Ok(0));
    assert_eq!(check(|it| it.waited_millis = 600_000), Ok(3_000));
    assert_eq!(check(|it| it.epoch = Epoch(2)), Ok(1));
    assert_eq!(check(|it| it.transfers = None), Ok(1));
    assert_eq!(check(|it| it.down.clear()), Err("unconfirmed"));
    assert_eq!(check(|it| it.down.push(NodeId(2))), Err("unconfirmed"));
    assert_eq!(
        check(|it| it.trouble = Some(Health::Suspect)),
        Err("not_ready")
    );
    assert_eq!(check(|it| it.release = "9".into()), Err("upgrading"));
    assert_eq!(check(|it| it.awaits_upgrade = true), Err("upgrading"));
    assert_eq!(check(|it| it.free_bytes = Some(499)), Err("disk_space"));
    assert_eq!(check(|it| it.free_bytes = None), Err("disk_space"));
    assert_eq!(
        judge(&topology, DEAD, HOUR, |_| None),
        Err(Obstacle::Unconfirmed(NodeId(2)))
    );
}

#[test]
fn only_time_that_was_watched_counts() {
    let (mut countdown, mut now) = (Countdown::default(), Tick(0));
    let mut watch = |looks, seconds, after, candidate, is_heard| {
        for _ in 0..looks {
            now = now + Duration::from_secs(seconds);
            countdown.look(now, after, candidate, |_, _| is_heard);
        }
        assert!(countdown.waited(DEAD, now + HOUR, |_, _| false).is_zero());
        countdown.waited(DEAD, now, |_, _| false).as_secs()
    };
    assert_eq!(watch(101, 1, HOUR, Some(DEAD), false), 100);
    assert_eq!(watch(1, 86_400, HOUR, Some(DEAD), false), 100, "a pause");
    assert_eq!(watch(5_000, 1, HOUR, None, false), 100, "a wider outage");
    assert_eq!(watch(3_501, 1, HOUR, Some(DEAD), false), 3_600);
    assert_eq!(watch(1, 1, HOUR, None, false), 3_540, "a minute to settle");
    assert_eq!(watch(1, 1, HOUR, Some(DEAD), true), 0, "a sign of life");
    assert_eq!(watch(9, 1, HOUR, Some(DEAD), false), 9);
    assert_eq!(watch(1, 1, HOUR / 2, Some(DEAD), false), 0, "a new delay");
}
