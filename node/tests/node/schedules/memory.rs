//! The memory that a coordinator uses for long scans and for operations with many rounds.

use dunlin_node::{Input, ReplyTo};
use dunlin_protocol::message::{ClientRequest, ReplyBody, ScanRequest};
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{Action, KeyspaceId, Level, Operation, Rights, Stamp, Status};

use super::net::{Net, operation, put};

/// The pages contain deleted keys, and are dropped one after the other. But all of them were
/// counted until the end of the scan.
#[test]
fn a_scan_gets_past_deleted_keys() {
    const KEYS: usize = 400;
    const LEN: usize = 4_000;
    // Capacity for eight pages of 50 keys from two replicas.
    let mut net = Net::replicated(3, 3, |config| {
        config.coordinator.max_in_flight_bytes = 2 * 8 * 50 * LEN / 2
    });
    for i in 0..KEYS {
        let delete = Action::Write {
            conditions: Vec::new(),
            mutation: dunlin_protocol::Mutation::Delete,
        };
        let key = format!("{i:0LEN$}");
        assert_eq!(
            net.operate(0, operation(&key, delete, Level::All)).status,
            Status::Ok
        );
    }
    net.pass(2_000);
    let mut answers = Vec::new();
    for request_id in (1 << 39)..(1 << 39) + 3u64 {
        let scan = ScanRequest {
            keyspace: KeyspaceId::DEFAULT,
            level: Some(Level::Quorum),
            cursor: None,
            prefix: Default::default(),
            start: Default::default(),
            end: Default::default(),
            limit: 50,
            keys_only: true,
            timeout_millis: 5_000,
            seen: Stamp::ZERO,
        };
        let reply_to = ReplyTo {
            stream: 1 << 40,
            request_id,
        };
        net.input(
            0,
            Input::ClientRequest {
                reply_to,
                rights: Rights::all(),
                version: dunlin_protocol::Version::NEWEST,
                request: ClientRequest::Scan(scan),
            },
        );
        for _ in 0..200 {
            net.run();
            if net.reply(request_id).is_some() {
                break;
            }
            net.pass(1);
        }
        answers.push(match net.reply(request_id).map(|reply| &reply.body) {
            Some(ReplyBody::Page(page)) => format!(
                "a page of {}, goes on: {}",
                page.entries.len(),
                page.next.is_some()
            ),
            Some(ReplyBody::Outcome(outcome)) => format!("{}: {}", outcome.status, outcome.message),
            other => format!("{other:?}"),
        });
        net.pass(2_000);
    }
    assert!(
        answers.iter().all(|answer| answer.starts_with("a page")),
        "{answers:#?}"
    );
}

/// A proposer that needs several rounds counted the old value once per round.
#[test]
fn rounds_of_one_operation_do_not_fill_the_coordinator() {
    const LEN: usize = 1 << 15;
    let mut net = Net::with(5, |config| config.coordinator.max_in_flight_bytes = 4 * LEN);
    let stranger = net.stranger("big");
    assert_eq!(
        net.operate(stranger, put("big", &"x".repeat(LEN), Level::Serial))
            .status,
        Status::Ok
    );
    net.pass(2_000);
    net.hold(|message| matches!(message.register(), Some(RegisterRequest::Accept { .. })));
    let small = Operation {
        timeout_millis: 9_000,
        ..put("big", "s", Level::Serial)
    };
    let waiting = net.ask(stranger, small);
    (0..60).for_each(|_| net.pass(100));
    assert_eq!(net.outcome(waiting), None);
    // One small value is in flight. A second operation still has two thirds of the capacity.
    let other = net.operate(stranger, put("other", &"y".repeat(2 * LEN), Level::One));
    assert_eq!(other.status, Status::Ok, "{}", other.message);
}
