use super::*;

#[test]
fn plain_and_mixed_histories() {
    let read = |client, when, reply| quorum(serial(client, when, Call::Read, reply));
    for (case, events, expected) in [
        (
            "the later stamp wins",
            vec![
                plain_put(1, ONE, 1, 5),
                plain_put(2, TWO, 2, 7),
                read(1, THREE, is(2, 7)),
            ],
            None,
        ),
        (
            "a lower stamp that comes later takes no effect",
            vec![
                plain_put(1, ONE, 1, 7),
                plain_put(2, TWO, 2, 5),
                read(1, THREE, is(1, 7)),
            ],
            None,
        ),
        (
            "but its stamp does not win",
            vec![
                plain_put(1, ONE, 1, 7),
                plain_put(2, TWO, 2, 5),
                read(1, THREE, is(2, 5)),
            ],
            Some(Claim::WriteIsRead),
        ),
        (
            "an acknowledged write is not read",
            vec![plain_put(1, ONE, 1, 5), read(2, TWO, none())],
            Some(Claim::WriteIsRead),
        ),
        (
            "but it may have been deleted",
            vec![
                plain_put(1, ONE, 1, 5),
                unknown(Event {
                    call: Call::Delete,
                    ..plain_put(3, (5, 15), 0, 6)
                }),
                read(2, TWO, none()),
            ],
            None,
        ),
        (
            "reads go back",
            vec![
                plain_put(1, ONE, 1, 5),
                unknown(plain_put(2, (0, 90), 2, 7)),
                read(3, TWO, is(2, 7)),
                read(3, THREE, is(1, 5)),
            ],
            Some(Claim::ReadsRise),
        ),
        (
            "a weak acknowledgement promises nothing",
            vec![weak(plain_put(1, ONE, 1, 5)), read(2, TWO, none())],
            None,
        ),
        (
            "a conditional write goes over an acknowledged one",
            vec![
                plain_put(1, ONE, 1, 5),
                serial(
                    2,
                    TWO,
                    Call::Cas {
                        expect: Expect::Absent,
                        new: Some(2),
                    },
                    done(6),
                ),
            ],
            Some(Claim::Linearizable),
        ),
        (
            "a condition fails on what lies below an acknowledged write",
            vec![
                plain_put(1, ONE, 1, 5),
                plain_put(1, TWO, 2, 7),
                serial(2, THREE, cas(9, 3), failed(5)),
            ],
            Some(Claim::WriteSurvivesCas),
        ),
        (
            "a conditional write takes its version below an acknowledged write",
            vec![
                plain_put(1, ONE, 1, 5),
                serial(2, TWO, Call::Increment(1), sum(2, 4)),
            ],
            Some(Claim::WriteSurvivesCas),
        ),
        (
            "on a serial key plain writes are linearizable, whatever their ids",
            vec![
                serial(1, ONE, cas(0, 1), failed(0)),
                plain_put(2, TWO, 1, 9),
                Event {
                    op_id: version(3),
                    ..quorum(serial(1, THREE, Call::Put(2), done(11)))
                },
                read(3, FOUR, is(2, 11)),
            ],
            None,
        ),
        (
            "and none is without effect",
            vec![
                serial(1, ONE, cas(0, 1), failed(0)),
                Event {
                    op_id: version(8),
                    ..quorum(serial(1, TWO, Call::Put(1), done(10)))
                },
                Event {
                    op_id: version(3),
                    ..quorum(serial(1, THREE, Call::Put(2), done(11)))
                },
                read(3, FOUR, is(1, 10)),
            ],
            Some(Claim::WriteIsRead),
        ),
        (
            "an unknown plain write may have gone either way",
            vec![
                plain_put(1, ONE, 1, 7),
                unknown(plain_put(2, (5, 15), 2, 5)),
                serial(3, TWO, cas(2, 3), done(12)),
                read(3, THREE, is(3, 12)),
            ],
            None,
        ),
    ] {
        assert_eq!(verdict(events), expected, "{case}");
    }
}

#[test]
fn a_key_is_plain_again_only_if_it_was_collected() {
    let verdict_after = |last: Call, collections: &[u64]| {
        let mut events = vec![
            serial(1, ONE, Call::Put(1), done(1)),
            serial(1, TWO, last, done(2)),
            plain_put(2, (1_000, 1_010), 2, 9),
            plain_put(3, (1_020, 1_030), 3, 8),
            quorum(serial(1, (1_040, 1_050), Call::Read, is(2, 9))),
        ];
        crate::checker::lives::number_lives(&mut events, collections);
        verdict(events)
    };
    assert_eq!(verdict_after(Call::Delete, &[900]), None);
    let broken = Some(Claim::Linearizable);
    assert_eq!(
        verdict_after(Call::Delete, &[]),
        broken,
        "it is old, but there"
    );
    assert_eq!(verdict_after(Call::Delete, &[2_000]), broken, "too late");
    assert_eq!(verdict_after(Call::Put(5), &[]), broken, "it has a value");
}

#[test]
fn only_an_overlapping_quorum_read_may_return_a_write_that_had_lost() {
    let read = |when| serial(3, when, Call::Read, is(2, 5));
    for (read, is_legal) in [
        (quorum(read((0, 90))), true),
        (read((0, 90)), false),
        (quorum(read((25, 90))), false),
    ] {
        let mut events = [
            read,
            plain_put(1, (10, 20), 1, 7),
            plain_put(2, (30, 40), 2, 5),
        ];
        events.sort_by_key(|it| it.invoked_at);
        assert_eq!(
            crate::checker::check(&events.into_iter().collect()).is_ok(),
            is_legal,
            "{read:?}"
        );
    }
}
