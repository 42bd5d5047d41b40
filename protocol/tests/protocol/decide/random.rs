//! Random requests in random order.

use proptest::prelude::*;

use super::super::generate;
use super::*;

proptest! {
    /// The rule never panics, and promise, ballot and serial state only go forwards.
    #[test]
    fn any_requests_leave_a_valid_register(requests in prop::collection::vec(small(generate::register_request()), 1..40)) {
        let mut it: Register<u64> = Register::default();
        for (i, request) in requests.iter().enumerate() {
            let before = it;
            let Decision { change, .. } = it.decide(request, Millis::MAX, &TIMES);
            let Some(change) = change else { continue };
            let record = match request {
                RegisterRequest::Write { record } | RegisterRequest::Accept { record, .. } => Some(record),
                RegisterRequest::Install { record, .. } | RegisterRequest::Fast { record, .. } => Some(record),
                RegisterRequest::Commit { record, .. } => record.as_ref(),
                _ => None,
            };
            let held = record.map(|r| Held { head: r.head(), place: i as u64 });
            it.apply(change, held.filter(|_| change.takes_record()), Millis(i as u64));
            if change == Change::Forget {
                prop_assert!(before.head().tombstone && before.pending.is_none());
                continue;
            }
            prop_assert!(it.promised >= before.promised && it.ballot >= before.ballot);
            prop_assert!(it.is_serial() || !before.is_serial());
            prop_assert!((it.ballot, it.head().stamp) >= (before.ballot, before.head().stamp));
            if let Some((ballot, _)) = it.pending {
                prop_assert!(ballot > it.ballot && ballot <= it.promised);
            }
        }
    }
}

/// Maps all ballots and stamps of the requests to a few, so that they meet.
fn small(
    requests: impl Strategy<Value = RegisterRequest>,
) -> impl Strategy<Value = RegisterRequest> {
    let shrink = |stamp: Stamp| at(stamp.wall().0 % 6);
    let ballot = |stamp: Stamp| at(1 + stamp.wall().0 % 6);
    let shrunk = move |record: Record| Record {
        stamp: shrink(record.stamp),
        expires_at: Millis::NONE,
        ..record
    };
    requests.prop_map(move |request| match request {
        RegisterRequest::Read { want } => RegisterRequest::Read { want },
        RegisterRequest::Write { record } => RegisterRequest::Write {
            record: shrunk(record),
        },
        RegisterRequest::Prepare { ballot: b, want } => RegisterRequest::Prepare {
            ballot: ballot(b),
            want,
        },
        RegisterRequest::Accept {
            ballot: b,
            record,
            next,
        } => RegisterRequest::Accept {
            ballot: ballot(b),
            record: shrunk(record),
            next: shrink(next),
        },
        RegisterRequest::Commit {
            ballot: b,
            stamp,
            record,
        } => {
            let record = record.map(shrunk);
            let stamp = record.as_ref().map_or(shrink(stamp), |r| r.stamp);
            RegisterRequest::Commit {
                ballot: ballot(b),
                stamp,
                record,
            }
        }
        RegisterRequest::Install { ballot, record } => RegisterRequest::Install {
            ballot: shrink(ballot),
            record: shrunk(record),
        },
        RegisterRequest::Fast {
            ballot: b,
            base,
            record,
            next,
            want,
        } => RegisterRequest::Fast {
            ballot: ballot(b).to_fast().expect("a small origin"),
            base: shrink(base),
            record: shrunk(record),
            next: shrink(next),
            want,
        },
        RegisterRequest::Drop {
            ballot,
            stamp,
            started_at,
        } => RegisterRequest::Drop {
            ballot: shrink(ballot),
            stamp: shrink(stamp),
            started_at,
        },
    })
}
