//! The bytes of the request to accept a clock, which wire version 3 adds.

use dunlin_protocol::message::ClientRequest;

use super::check;

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-clock.txt");

#[test]
fn requests_are_what_they_were() {
    check(
        (GOLDEN, "ClientAcceptClock"),
        &[ClientRequest::AcceptClock],
        ClientRequest::write,
        ClientRequest::read,
    );
}
