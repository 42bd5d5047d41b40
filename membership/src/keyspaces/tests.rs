//! Tests of changes to keyspaces.

use dunlin_protocol::{Change, KeyPrefix};

use super::*;
use crate::changing::{Chore, next_topology};
use crate::founding::tests::founded;

fn create(name: &str, settings: &[Setting]) -> Change {
    Change::CreateKeyspace {
        name: name.to_owned(),
        settings: settings.to_vec(),
    }
}

fn changed(topology: &Topology, change: &Change) -> Topology {
    let next = next_topology(topology, change).expect("possible");
    let next = next.expect("something changes");
    next.validate().expect("valid");
    next
}

fn dropped(topology: &Topology, id: KeyspaceId) -> Topology {
    let begun = changed(topology, &Change::DropKeyspace(id));
    let ended = Chore::EndDrops(vec![id]).next_topology(&begun);
    ended.expect("possible").expect("something changes")
}

fn refused(topology: &Topology, change: &Change) -> KeyspaceError {
    match next_topology(topology, change) {
        Err(ChangeError::Keyspace(error)) => error,
        other => panic!("{other:?}"),
    }
}

fn id_of(topology: &Topology, name: &str) -> KeyspaceId {
    topology.keyspace_named(name).expect("it exists").id
}

#[test]
fn keyspaces_come_and_go_and_ids_do_not_return() {
    let mut topology = founded("keyspaces", 5);
    for (name, replicas, assignments) in [("a", 3, 1), ("b", 5, 2), ("c", 1, 3), ("d", 5, 3)] {
        topology = changed(&topology, &create(name, &[Setting::Replicas(replicas)]));
        let id = id_of(&topology, name);
        let mut partitions = topology.partitioning.all();
        assert!(partitions.all(|partition| {
            let holders = topology.holders(id, partition).expect("placed");
            holders.count() == usize::from(replicas)
        }));
        assert_eq!(topology.assignments.len(), assignments, "{name}");
    }
    let ids = |t: &Topology| t.keyspaces.iter().map(|k| k.id.0).collect::<Vec<_>>();
    assert_eq!(ids(&topology), [0, 1, 2, 3, 4, 5]);
    assert!(!topology.may_get(KeyspaceId(5)) && topology.may_get(KeyspaceId(6)));

    let drop = |name, topology: &Topology| {
        let id = id_of(topology, name);
        let begun = changed(topology, &Change::DropKeyspace(id));
        assert_eq!(
            refused(&begun, &create(name, &[])).status(),
            Status::PreconditionFailed
        );
        let next = dropped(topology, id);
        for topology in [&begun, &next] {
            assert_eq!(next_topology(topology, &Change::DropKeyspace(id)), Ok(None));
            assert!(!topology.may_get(id) && topology.keyspace(id).is_none());
        }
        next
    };
    // The assignment of `b` stays, because `d` uses it. That of `c` is the last one.
    topology = drop("c", &drop("b", &topology));
    assert_eq!(topology.assignments.len(), 2);
    topology = drop("d", &topology);
    assert_eq!(topology.assignments.len(), 1);
    topology = changed(&topology, &create("d", &[]));
    assert_eq!(ids(&topology), [0, 1, 2, 6]);
}

/// A node of 2bbb64f gives a new keyspace the first assignment with its number of replicas, and
/// drops one by leaving it out.
#[test]
fn assignment_of_a_drop_misleads_no_node_that_knows_no_drops() {
    let mut topology = founded("keyspaces", 5);
    for (name, replicas) in [("a", 2), ("b", 4)] {
        topology = changed(&topology, &create(name, &[Setting::Replicas(replicas)]));
    }
    let a = id_of(&topology, "a");
    topology = changed(&topology, &Change::DropKeyspace(a));
    let Assignment { factor, .. } = topology.assignments[1];
    assert!(topology.assignments[1].is_dropped());
    assert!(next_topology(&topology, &create("d", &[Setting::Replicas(factor)])).is_err());

    topology.keyspaces.retain(|keyspace| keyspace.id != a);
    topology = changed(&topology, &create("c", &[]));
    assert!(!topology.assignments.iter().any(Assignment::is_dropped));
}

#[test]
fn later_assignment_takes_the_place_of_an_unused_one() {
    let mut topology = founded("keyspaces", 5);
    for (name, replicas) in [("a", 1), ("b", 2)] {
        topology = changed(&topology, &create(name, &[Setting::Replicas(replicas)]));
    }
    let a = id_of(&topology, "a");
    topology = dropped(&topology, a);
    topology = changed(&topology, &create("c", &[Setting::Replicas(4)]));
    let factors: Vec<_> = topology.assignments.iter().map(|a| a.factor).collect();
    assert_eq!(factors, [3, 4, 2]);
}

fn alter(keyspace: KeyspaceId, settings: &[Setting]) -> Change {
    Change::AlterKeyspace {
        keyspace,
        settings: settings.to_vec(),
    }
}

#[test]
fn altered_replicas_move_apart_from_those_of_others() {
    let topology = changed(&founded("keyspaces", 5), &create("a", &[]));
    let a = id_of(&topology, "a");
    let more = changed(&topology, &alter(a, &[Setting::Replicas(5)]));
    assert_eq!(more.assignments[0], topology.assignments[0]);
    for partition in more.partitioning.all() {
        let before = topology.replicas(a, partition).expect("placed");
        let after = more.replicas(a, partition).expect("placed");
        assert_eq!((&after.old, after.number), (&before.old, more.epoch));
        assert_eq!(after.target().len(), 5);
        // Those that hold the partition continue with what they have.
        let mut stay = before.old.iter();
        assert!(stay.all(|holder| after.target().contains(holder)));
    }
    let again = next_topology(&more, &alter(a, &[Setting::Replicas(5)]));
    assert_eq!(again, Ok(None));
    // Now it has an assignment of its own.
    let fewer = changed(&more, &alter(a, &[Setting::Replicas(1), Setting::Ttl(5)]));
    assert_eq!(fewer.assignments.len(), 2);
    assert_eq!(fewer.keyspace(a).map(|k| k.ttl_millis), Some(5));
    for partition in fewer.partitioning.all() {
        let replicas = fewer.replicas(a, partition).expect("placed");
        assert_eq!((replicas.old.len(), replicas.target().len()), (3, 1));
        assert_eq!(replicas.number, fewer.epoch);
    }
    // A new keyspace is replicated like `default`.
    let all = alter(KeyspaceId::DEFAULT, &[Setting::Replicas(4)]);
    let all = changed(&changed(&fewer, &all), &create("b", &[]));
    let assignment = |name| all.keyspace_named(name).expect("it exists").assignment;
    assert_eq!(assignment("b"), assignment("default"));
}

#[test]
fn partitioning_is_chosen_once() {
    let by = |depth| Setting::PartitionBy(KeyPrefix::new('/', depth).expect("in range"));
    let topology = changed(&founded("keyspaces", 3), &create("a", &[by(2)]));
    let a = id_of(&topology, "a");
    for same in [create("a", &[by(2)]), alter(a, &[by(2)])] {
        assert_eq!(next_topology(&topology, &same), Ok(None));
    }
    let taken = refused(&topology, &create("a", &[]));
    assert_eq!(taken, KeyspaceError::Taken("a".into()));
    for (keyspace, name) in [(a, "a"), (KeyspaceId::DEFAULT, "default")] {
        let error = refused(&topology, &alter(keyspace, &[Setting::Ttl(5), by(1)]));
        assert_eq!(error, KeyspaceError::Partitioned(name.into()));
        assert_eq!(error.status(), Status::InvalidArgument);
    }
}

#[test]
fn creating_it_again_changes_nothing() {
    let topology = founded("keyspaces", 3);
    let all = &[Setting::ReadLevel(Level::All)];
    let topology = changed(&topology, &create("a", all));
    assert_eq!(next_topology(&topology, &create("a", all)), Ok(None));
    for settings in [&[][..], &[all[0].clone(), Setting::Replicas(2)]] {
        let error = refused(&topology, &create("a", settings));
        assert_eq!(error, KeyspaceError::Taken("a".into()));
    }
}

#[test]
fn impossible_changes_are_refused() {
    let mut topology = founded("keyspaces", 3);
    let three = [Setting::Replicas(2), Setting::WriteLevel(Level::Three)];
    for (change, status) in [
        (create("a b", &[]), Status::InvalidArgument),
        (create("a", &three), Status::InvalidLevel),
        (
            Change::DropKeyspace(KeyspaceId::SYSTEM),
            Status::InvalidArgument,
        ),
        (Change::DropKeyspace(KeyspaceId(7)), Status::UnknownKeyspace),
        (alter(KeyspaceId(7), &[]), Status::UnknownKeyspace),
        (
            alter(KeyspaceId::SYSTEM, &[Setting::Ttl(5)]),
            Status::InvalidArgument,
        ),
        (alter(KeyspaceId::DEFAULT, &three), Status::InvalidLevel),
    ] {
        assert_eq!(refused(&topology, &change).status(), status, "{change:?}");
    }
    let none = next_topology(&topology, &create("a", &[Setting::Replicas(0)]));
    assert!(matches!(none, Err(ChangeError::Proposal(_))), "{none:?}");
    let keyspace = |id| Keyspace::new(KeyspaceId(id), &id.to_string(), 0);
    topology
        .keyspaces
        .extend((2..MAX_KEYSPACES as u32 - 1).map(keyspace));
    topology = changed(&topology, &create("last", &[]));
    assert_eq!(
        refused(&topology, &create("a", &[])),
        KeyspaceError::TooMany
    );
}
