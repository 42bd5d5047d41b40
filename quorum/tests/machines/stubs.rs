//! Reads of a key that is a stub at one replica and the value of that stub at another.

use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Ballot, Content, Millis, Record};

use crate::cluster::{Cluster, record, stamp};
use crate::run::Run;

fn value() -> Record {
    Record {
        expires_at: Millis(7),
        ..record(stamp(5))
    }
}

/// Replica 0 holds the stub, and replica 1 the value with this ballot.
fn mixed(ballot: Ballot) -> Cluster {
    let stub = Record {
        content: Content::Tombstone,
        ..value()
    };
    let install = |ballot, record| RegisterRequest::Install { ballot, record };
    let history: [(&[usize], _); 2] = [
        (&[1], install(ballot, value())),
        (&[0], install(Ballot::ZERO, stub)),
    ];
    Cluster::after(3, &history)
}

#[test]
fn a_read_takes_the_value_from_a_replica_that_has_it() {
    let sent = [(0, "value"), (1, "head"), (1, "value")];
    Run::new(mixed(Ballot::ZERO), "quorum", true).check_found(&sent, stamp(5), Ballot::ZERO);
}

#[test]
fn a_settled_value_replaces_its_stub() {
    let run = Run::new(mixed(stamp(6)), "quorum", true).run();
    for register in &run.cluster.registers[..2] {
        assert_eq!(
            (register.ballot, register.head()),
            (stamp(6), value().head())
        );
    }
}

#[test]
fn a_repair_fetches_the_value_from_a_replica_that_has_it() {
    let run = Run::new(mixed(Ballot::ZERO), "all", false).run();
    assert_eq!(run.cluster.registers[2].head(), value().head());
}
