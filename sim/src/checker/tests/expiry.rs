use super::*;

/// A put whose value expires between 100 and 110.
fn until(event: Event) -> Event {
    Event {
        expiry: Expiry {
            earliest: 100,
            latest: 110,
        },
        ..event
    }
}

#[test]
fn values_that_end() {
    const BEFORE: (u64, u64) = (40, 50);
    const AFTER: (u64, u64) = (120, 130);
    const LATER: (u64, u64) = (140, 150);
    let (put, read) = (Call::Put, Call::Read);
    let ending = || until(serial(1, ONE, put(1), done(1)));
    let plain = || until(plain_put(1, ONE, 1, 5));
    let ended = |client, when, at| {
        quorum(serial(
            client,
            when,
            read,
            Reply::Read {
                value: None,
                version: version(at),
            },
        ))
    };
    let by_version = Call::Cas {
        expect: Expect::Version(version(1)),
        new: Some(2),
    };
    let illegal = Some(Claim::Linearizable);
    for (case, events, expected) in [
        (
            "it is there before",
            vec![ending(), serial(2, BEFORE, read, is(1, 1))],
            None,
        ),
        (
            "it is gone afterwards",
            vec![ending(), serial(2, AFTER, read, none())],
            None,
        ),
        (
            "it is not gone before",
            vec![ending(), serial(2, BEFORE, read, none())],
            illegal,
        ),
        (
            "it is not there afterwards",
            vec![ending(), serial(2, AFTER, read, is(1, 1))],
            illegal,
        ),
        (
            "clocks differ",
            vec![
                ending(),
                serial(2, (95, 99), read, is(1, 1)),
                serial(2, (100, 105), read, none()),
            ],
            None,
        ),
        (
            "on a serial key the end is a decision",
            vec![
                ending(),
                serial(2, (98, 101), read, none()),
                serial(3, (102, 109), read, is(1, 1)),
            ],
            illegal,
        ),
        (
            "a read of a plain key decides nothing",
            vec![
                plain(),
                ended(2, (98, 101), 5),
                quorum(serial(3, (102, 109), read, is(1, 5))),
            ],
            None,
        ),
        (
            "but one client never sees it again",
            vec![
                plain(),
                ended(2, (98, 101), 5),
                quorum(serial(2, (102, 109), read, is(1, 5))),
            ],
            Some(Claim::EndedStaysEnded),
        ),
        (
            "a sum starts at nothing",
            vec![ending(), serial(2, AFTER, Call::Increment(1), sum(1, 2))],
            None,
        ),
        (
            "and not at what has ended",
            vec![ending(), serial(2, AFTER, Call::Increment(1), sum(2, 2))],
            illegal,
        ),
        (
            "its version is no condition any more",
            vec![ending(), serial(2, AFTER, by_version, done(2))],
            illegal,
        ),
        (
            "which fails",
            vec![ending(), serial(2, AFTER, by_version, failed(0))],
            None,
        ),
        (
            "a sum ends when the value would have",
            vec![
                ending(),
                serial(2, BEFORE, Call::Increment(1), sum(2, 2)),
                serial(2, LATER, read, none()),
            ],
            None,
        ),
        (
            "an unknown write may have ended unseen",
            vec![
                serial(1, ONE, put(1), done(1)),
                unknown(until(serial(2, TWO, put(2), done(2)))),
                serial(3, AFTER, read, none()),
            ],
            None,
        ),
    ] {
        assert_eq!(verdict(events), expected, "{case}");
    }
}
