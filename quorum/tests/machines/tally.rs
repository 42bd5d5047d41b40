//! Compares the tally of a batch with the single machines, for every sequence of answers.

use dunlin_protocol::message::{KeyHead, KeyReply};
use dunlin_protocol::register::{RegisterReply, View};
use dunlin_protocol::{Answer, Quorums, ReplicaSet, Status, Tick};
use dunlin_quorum::{
    Effect, KeyTally, Read, ReadEnding, Scope, Target, Verdict, Write, WriteEnding,
};

use crate::cluster::{DEADLINE, TIMEOUT, record, stamp};

/// Calls `check` with each target, and each way in which its replicas choose among `kinds` answers.
fn explore(kinds: usize, check: impl Fn(Target, &[usize])) {
    for replicas in 1..=5 {
        let local = Scope::Within(ReplicaSet::first(replicas.min(3)));
        for (level, scope) in [
            ("one", Scope::All),
            ("quorum", Scope::All),
            ("all", Scope::All),
            ("quorum", local),
        ] {
            let target = Target {
                quorums: Quorums::majority(replicas),
                replicas,
                alive: ReplicaSet::first(replicas),
                level: level.parse().expect(level),
                deadline: DEADLINE,
                scope,
            };
            for number in 0..kinds.pow(replicas as u32) {
                check(
                    target,
                    &Vec::from_iter((0..replicas as u32).map(|at| number / kinds.pow(at) % kinds)),
                );
            }
        }
    }
}

fn ending<T>(poll: impl FnMut() -> Option<Effect<T>>) -> Option<T> {
    std::iter::from_fn(poll).find_map(|effect| match effect {
        Effect::Finish(ending) => Some(ending),
        Effect::Send { .. } => None,
    })
}

#[test]
fn a_write_is_confirmed_and_tried_as_a_single_write_is() {
    let written = |n| Answer::Reply(RegisterReply::Written { stamp: stamp(n) });
    let failed = |answer| (KeyTally::reply_of(&answer), answer);
    let seen = stamp(9);
    let answers = [
        (
            KeyReply::Declined,
            Answer::Reply(RegisterReply::Refused { seen }),
        ),
        failed(Answer::Refused {
            status: Status::DiskFull,
            seen,
        }),
        failed(Answer::Lost),
        (KeyReply::Written, written(5)),
        (KeyReply::Superseded, written(6)),
    ];
    explore(answers.len(), |target, choices| {
        let (mut write, mut tally) = (
            Write::new(target, record(stamp(5)), false),
            KeyTally::default(),
        );
        write.start();
        (0..choices.len()).for_each(|replica| tally.ask(replica));
        for (replica, (reply, answer)) in choices.iter().map(|it| &answers[*it]).enumerate() {
            write.handle(Tick(0), replica, answer.clone());
            let is_written = matches!(
                ending(|| write.poll_effect()),
                Some(WriteEnding::Written { .. })
            );
            let verdict = tally.take_write(replica, reply, &target);
            assert_eq!(
                verdict == Verdict::Met,
                is_written,
                "{choices:?} {target:?}"
            );
            if verdict != Verdict::Open {
                return assert_eq!(tally.is_tried(), choices.iter().any(|it| *it >= 2));
            }
        }
        panic!("{choices:?} leave the key open");
    });
}

#[test]
fn a_read_is_answered_only_as_a_single_read_without_a_repair_is() {
    let view = |n, ballot| View {
        record: record(stamp(n)).into(),
        ballot,
        ..View::absent()
    };
    let plain = Default::default();
    let views = [
        View::absent(),
        view(5, plain),
        view(6, plain),
        view(6, stamp(7)),
        view(6, stamp(8)),
    ];
    explore(views.len(), |target, choices| {
        let order = Vec::from_iter(0..choices.len());
        let (mut read, mut tally) = (
            Read::new(target, &order, true, TIMEOUT),
            KeyTally::default(),
        );
        let (asked, mut verdict) = (target.first_asked(&order), Verdict::Open);
        read.start(Tick(0));
        asked.iter().for_each(|replica| tally.ask(*replica));
        for &replica in &asked {
            assert_ne!(verdict, Verdict::Met);
            let view = views[choices[replica]].clone();
            let value = view.record.content.as_ref().and_then(|it| it.bytes());
            let value = value.map(|it| (it.clone(), Default::default()));
            let reply = KeyReply::Held(KeyHead::new(&view.record.head, view.ballot), value);
            verdict = tally.take_read(replica, reply, &target);
            read.handle(Tick(0), replica, Answer::Reply(RegisterReply::View(view)));
        }
        let agree = asked.iter().all(|it| choices[*it] == choices[0]);
        assert_eq!(verdict, if agree { Verdict::Met } else { Verdict::Single });
        if agree {
            let Some(ReadEnding::Found { record, ballot }) = ending(|| read.poll_effect()) else {
                panic!("a single read does not end with {choices:?}");
            };
            assert_eq!(
                tally.take_record().map(|it| it.0),
                Some(KeyHead::new(&record.head, ballot))
            );
            assert!(!read.repairs());
        }
    });
}
