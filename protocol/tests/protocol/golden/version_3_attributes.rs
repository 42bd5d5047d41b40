//! The bytes of the scans of attributes, which wire version 3 adds.

use dunlin_protocol::message::{ClientRequest, Direction, Gather, GatherTask, PeerRequest};
use dunlin_protocol::{Epoch, KeyspaceId, Millis};

use super::{check, client_requests};

const GOLDEN: &str = include_str!("../../../../checks/compat/snapshots/wire-3-attributes.txt");

#[test]
fn the_scan_is_what_it_was() {
    let scan = client_requests()
        .into_iter()
        .find_map(|request| match request {
            ClientRequest::Scan(scan) => Some(ClientRequest::ScanAttributes(
                scan,
                None,
                Direction::Ascending,
            )),
            _ => None,
        });
    check(
        (GOLDEN, "ScanAttributes"),
        &[scan.unwrap()],
        ClientRequest::write,
        ClientRequest::read,
    );
}

#[test]
fn its_gather_is_what_it_was() {
    let task = GatherTask::Keys {
        direction: Direction::Ascending,
        after: None,
        with_values: "v".into(),
        limit: 5,
        limit_bytes: 6,
        attributes_only: true,
    };
    let gather = Gather {
        keyspace: KeyspaceId::DEFAULT,
        epoch: Epoch(2),
        number: Epoch(3),
        deadline: Millis(4),
        partitions: "a".into(),
        prefix: "p".into(),
        start: "s".into(),
        end: "e".into(),
        task,
    };
    check(
        (GOLDEN, "Gather"),
        &[PeerRequest::Gather(gather)],
        PeerRequest::write,
        PeerRequest::read,
    );
}
