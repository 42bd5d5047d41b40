//! Writes as HTTP clients make them: with ids of their own, some by wrong clocks, and through a
//! proxy that sends each write twice.

use std::cell::Cell;
use std::time::Duration;

use dunlin_client::{Client, Refusal, WriteId};
use dunlin_protocol::{Key, Millis, OpId, Status, Tick, Times};

use super::call::{Ended, write_ended, write_for};
use crate::random::Random;
use crate::trial::journal::Journal;
use crate::trial::journal::op_record::{Intent, is_decided};

/// The longest delay of a copy, which outlasts most partitions.
const LATE: Duration = Duration::from_secs(8);

/// Refreshes the client's time as the HTTP server does for `hello`.
pub(super) async fn refresh_time(client: &Client, wall: Millis) {
    let refresh = async {
        let deviation = client.cluster_time().map(|it| it.0.abs_diff(wall.0));
        if deviation.map(Duration::from_millis) > Some(Times::default().max_clock_skew / 2) {
            let _ = client.status().await;
        }
        client.confirm_time().await
    };
    let _ = tokio::time::timeout(Duration::from_secs(1), refresh).await;
}

/// Returns the error of an id in milliseconds. Most ids have none.
pub(super) fn id_error(random: &mut Random) -> i64 {
    random.weighted(&[(14, 0), (1, -3_000), (2, -400), (2, 400), (1, 100)])
}

/// Generates a write id as docs/reference/clients.md describes, and adds an error to it. A client
/// that is ahead therefore adds its error to the stamps that it has seen. A process that has just
/// started has seen none.
pub(super) fn write_id(
    client: &Client,
    (error, has_started): (i64, bool),
    random: &mut Random,
) -> Option<WriteId> {
    let floor = if has_started {
        0
    } else {
        WriteId::floor(client)
    };
    let time = (client.cluster_time()?.0 * 1_000).max(floor + 1);
    let time = time.saturating_add_signed(error * 1_000);
    let text = format!("{time}.{:016x}.{}", random.next(), WriteId::basis(client));
    WriteId::parse(&text, Duration::ZERO).ok()
}

/// Generates the UUIDv7 of an application whose clock has this error.
pub(super) fn uuid(client: &Client, error: i64, random: &mut Random) -> OpId {
    let wall = client.draw_op_id().wall().0.saturating_add_signed(error);
    let counter = 0x7000 | random.below(0x1000) as u16;
    OpId::new(Millis(wall), counter, 0b10 << 62 | random.next() >> 2)
}

/// Whether a quorum holds the record of a plain write.
pub(super) fn is_at_quorum(journal: &Journal, key: usize, id: OpId) -> bool {
    let (seen, topology) = (journal.observations(key), journal.topology());
    let holds = |node| {
        (seen.iter()).any(|it| it.node == node && it.ballot.is_zero() && it.head.op_id == id)
    };
    (journal.replicas(key, &topology)).is_some_and(|it| it.has_quorum(holds))
}

/// Sends a write, and again after `delay`, whether or not the first copy has ended. Also returns
/// when a copy first succeeded.
pub(super) async fn call_twice(
    (client, journal): (&Client, &Journal),
    key: &Key,
    intent: &Intent,
    (id, delay): (WriteId, Duration),
    timeout: Duration,
) -> (Ended, Option<Tick>) {
    let may_be_weak =
        !intent.action.is_conditional() && !journal.plan.is_quorum(intent.key, intent.level);
    let acknowledged = Cell::new(None);
    let copy = async |delay, is_batched: bool| {
        tokio::time::sleep(delay).await;
        // A copy does most harm after others have written without knowing of the first one.
        if (acknowledged.get()).is_some_and(|id| !is_at_quorum(journal, intent.key, id)) {
            tokio::time::sleep(LATE.min(delay * 100)).await;
        }
        let write = write_for(client, key.to_bytes(), intent, OpId::ZERO).expect("it writes");
        let (write, refusal) = (id.attach(write).timeout(timeout), Refusal::default());
        let written = if is_batched && !intent.action.is_conditional() {
            // A batch needs two items, so it has two more copies.
            let both = client.write_many([write.clone(), write]).await.into_iter();
            let best = both.max_by_key(|it| match it {
                Ok(written) => (true, !written.is_superseded, false),
                Err(error) => (false, is_decided(error.status()), error.is_indefinite()),
            });
            best.expect("each write has a result")
        } else {
            write.report_refusal(&refusal).await
        };
        acknowledged.set((written.as_ref().ok().map(|it| it.op_id)).filter(|_| may_be_weak));
        let succeeded = written.is_ok().then(|| journal.stamp());
        (write_ended(refusal.error().map_or(written, Err)), succeeded)
    };
    let way = id.op_id().origin() % 4;
    let copies = tokio::join!(biased; copy(Duration::ZERO, way == 0), copy(delay, way == 1));
    let ((first, first_at), (mut second, second_at)) = copies;
    if first_at.is_some() && second_at.is_some() && !first.outcome.is_superseded() {
        // The client has had a bare success.
        second.outcome.message.clear();
    }
    if may_be_weak && first_at.is_some() && second.outcome.status == Status::NotApplied {
        journal.fail(format!(
            "a copy of an acknowledged write of {key} is reported as not applied"
        ));
    }
    // The client believes any decision. A refusal covers only its own copy.
    let ended = std::cmp::max_by_key(first, second, |it| {
        let status = it.outcome.status;
        (is_decided(status), status.is_indefinite())
    });
    (ended, first_at.into_iter().chain(second_at).min())
}
