//! The bytes of the request to learn a topology, which wire version 3 adds.

use dunlin_protocol::message::ClientRequest;

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-topology.txt");

#[test]
fn requests_are_what_they_were() {
    check(
        (GOLDEN, "ClientLearnTopology"),
        &[ClientRequest::LearnTopology("abc".into())],
        ClientRequest::write,
        ClientRequest::read,
    );
}
