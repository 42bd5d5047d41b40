//! `Script`: a proposer whose replicas answer as a test says.

use dunlin_protocol::register::{RegisterReply, RegisterRequest, View};
use dunlin_protocol::{
    Action, Answer, HybridClock, Millis, NodeId, Now, Quorums, Stamp, Status, Tick, Times,
};

use crate::attempt::Attempt;
use crate::config::{Config, Context};
use crate::effect::{Effect, Ending};

use super::super::Proposer;
use super::WALL;

/// A proposer with its clock, the requests that it sent last, and how its operations ended.
pub(super) struct Script {
    pub(super) proposer: Proposer,
    pub(super) clock: HybridClock,
    pub(super) now: Now,
    pub(super) attempt: Attempt,
    pub(super) sent: Vec<(usize, u32, RegisterRequest)>,
    pub(super) endings: Vec<(u64, Ending)>,
    /// Whether the operation that ended last may still take effect.
    pub(super) in_doubt: bool,
}

impl Script {
    pub(super) fn new(action: Action) -> Self {
        let config = Config {
            inline_value_bytes: 4,
            ..Config::default()
        };
        let mut clock = HybridClock::new(NodeId(1), Millis(0), &Times::default());
        clock.confirm(true);
        clock.set_reserve(Millis::MAX);
        let attempt = Attempt {
            action,
            op_id: Stamp::new(WALL, 0, 77),
            tried: false,
            need: 0,
            wants_current: false,
            step: None,
            plain: crate::Plain::Stored,
        };
        Self {
            proposer: Proposer::new(config, Quorums::majority(3), 7),
            clock,
            now: Now {
                tick: Tick(0),
                wall: WALL,
            },
            attempt,
            sent: Vec::new(),
            endings: Vec::new(),
            in_doubt: false,
        }
    }

    /// How the first operation ended.
    pub(super) fn ending(&self) -> Option<Ending> {
        let mut first = self.endings.iter().filter(|(number, _)| *number == 0);
        first.next().map(|(_, ending)| ending.clone())
    }

    pub(super) fn call(&mut self, with: impl FnOnce(&mut Proposer, &mut Context<'_>)) {
        with(
            &mut self.proposer,
            &mut Context {
                now: self.now,
                clock: &mut self.clock,
            },
        );
        self.sent.clear();
        while let Some(effect) = self.proposer.poll_effect() {
            match effect {
                Effect::Send {
                    replica,
                    round,
                    request,
                } => self.sent.push((replica, round, request)),
                Effect::Notify { .. } => unreachable!("no script allows notifications"),
                Effect::Finish {
                    number,
                    ending,
                    in_doubt,
                    ..
                } => {
                    assert!(self.sent.is_empty(), "the answer goes first");
                    let is_it = |(other, _): &(u64, _)| *other == number;
                    assert!(!self.endings.iter().any(is_it), "one ending");
                    self.endings.push((number, ending));
                    self.in_doubt = in_doubt;
                }
            }
        }
    }

    pub(super) fn start(mut self) -> Self {
        self.submit(0, self.attempt.action.clone());
        self
    }

    /// Hands another operation to the proposer.
    pub(super) fn submit(&mut self, number: u64, action: Action) {
        let attempt = Attempt {
            action,
            op_id: Stamp::new(WALL, 0, 77 + number),
            ..self.attempt.clone()
        };
        self.call(|proposer, cx| proposer.submit(cx, number, attempt));
    }

    pub(super) fn answer(&mut self, replica: usize, answer: Answer) {
        let round = self.proposer.round;
        self.answer_in(round, replica, answer);
    }

    pub(super) fn answer_in(&mut self, round: u32, replica: usize, answer: Answer) {
        self.call(|proposer, cx| proposer.handle(cx, replica, round, answer));
    }

    pub(super) fn reply(&mut self, replica: usize, reply: RegisterReply) {
        self.answer(replica, Answer::Reply(reply));
    }

    /// Returns the answer of a replica that accepts the present proposal.
    pub(super) fn accepted(&self) -> Answer {
        let ballot = self.proposer.ballot;
        Answer::Reply(RegisterReply::Accepted { ballot })
    }

    pub(super) fn accept(&mut self, replica: usize) {
        self.answer(replica, self.accepted());
    }

    pub(super) fn refuse(&mut self, replica: usize, status: Status) {
        self.answer(
            replica,
            Answer::Refused {
                status,
                seen: Stamp::ZERO,
            },
        );
    }

    pub(super) fn promise(&mut self, replica: usize, view: View) {
        let promised = self.proposer.ballot;
        self.reply(replica, RegisterReply::Promise(View { promised, ..view }));
    }

    /// Answers with the promises of two replicas that hold nothing.
    pub(super) fn promised(mut self) -> Self {
        self.promise(0, View::absent());
        self.promise(1, View::absent());
        self
    }

    pub(super) fn wait(&mut self) {
        self.now.tick = self.proposer.poll_timeout().expect("something is awaited");
        self.call(|proposer, cx| proposer.handle_timeout(cx));
    }

    #[track_caller]
    pub(super) fn check_sent(&self, what: fn(&RegisterRequest) -> bool, replicas: &[usize]) {
        let to: Vec<usize> = self.sent.iter().map(|(replica, _, _)| *replica).collect();
        assert_eq!(to, replicas, "{:?}", self.sent);
        assert!(
            self.sent.iter().all(|(_, _, request)| what(request)),
            "{:?}",
            self.sent
        );
    }
}
