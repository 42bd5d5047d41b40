//! Compare-and-sets that take turns, in simulated time.

use std::collections::BTreeMap;

use super::*;

const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Copy)]
enum Event {
    /// The compare-and-set of this client arrives, with the version that it knows.
    Arrives(usize, Stamp),
    /// A replica's answer to the Accept of this round and ballot arrives.
    Accepted(usize, u32, Ballot),
}

/// Clients that retry with the version that their last answer brought. A round takes 1 ms, and
/// each client takes another time for its retry.
struct Contest {
    script: Script,
    events: BTreeMap<(Tick, usize), Event>,
    planned: usize,
    /// The client of each operation, and the time of its arrival.
    operations: Vec<(usize, Tick)>,
    is_retrying: bool,
    /// The clients from this one on write without a condition.
    first_blind: usize,
    /// How much longer the first client, and each other one, takes for its next write.
    delay: [Duration; 2],
    /// How long the answers of the even and of the odd clients may be held back.
    slack: [Duration; 2],
    wins: Vec<usize>,
    rounds: usize,
    /// Number of calls in which Commits left without an Accept.
    lone_commits: usize,
    longest_wait: Duration,
}

impl Contest {
    fn new(clients: usize) -> Self {
        let mut script = Script::new(put()).start().promised();
        (0..2).for_each(|replica| script.accept(replica));
        let Some((_, Ending::Applied { version, .. })) = script.endings.pop() else {
            panic!("the first write is applied");
        };
        let mut contest = Self {
            script,
            events: BTreeMap::new(),
            planned: 0,
            operations: Vec::new(),
            is_retrying: true,
            first_blind: usize::MAX,
            delay: [Duration::ZERO; 2],
            slack: [180 * MS; 2],
            wins: vec![0; clients],
            rounds: 0,
            lone_commits: 0,
            longest_wait: Duration::ZERO,
        };
        (0..clients).for_each(|client| contest.send(client, version));
        contest
    }

    fn plan(&mut self, after: Duration, event: Event) {
        self.planned += 1;
        let at = self.script.now.tick + after;
        self.events.insert((at, self.planned), event);
    }

    fn send(&mut self, client: usize, version: Stamp) {
        let after = MS / 10 * (1 + client as u32 % 16) + self.delay[client.min(1)];
        self.plan(after, Event::Arrives(client, version));
    }

    /// Runs for this long, and counts anew.
    fn run(&mut self, time: Duration) {
        self.wins.fill(0);
        (self.rounds, self.lone_commits, self.longest_wait) = (0, 0, Duration::ZERO);
        let end = self.script.now.tick + time;
        loop {
            let timer = self.script.proposer.poll_timeout().unwrap_or(Tick::NEVER);
            let first = self.events.keys().next().map_or(Tick::NEVER, |it| it.0);
            if timer.min(first) > end {
                return;
            }
            self.script.now.tick = timer.min(first);
            self.script.now.wall = WALL + self.script.now.tick.since(Tick(0));
            match (first <= timer).then(|| self.events.pop_first()).flatten() {
                Some((_, Event::Arrives(client, version))) => self.submit(client, version),
                Some((_, Event::Accepted(replica, round, ballot))) => {
                    let accepted = Answer::Reply(RegisterReply::Accepted { ballot });
                    self.script.answer_in(round, replica, accepted);
                }
                None => self.script.wait(),
            }
            self.carry_out();
        }
    }

    fn submit(&mut self, client: usize, version: Stamp) {
        let Action::Write { mutation, .. } = put() else {
            unreachable!("it writes");
        };
        let condition = (client < self.first_blind).then_some(Condition::Version(version));
        let (number, conditions) = (self.operations.len(), Vec::from_iter(condition));
        self.operations.push((client, self.script.now.tick));
        let attempt = Attempt {
            action: Action::Write {
                conditions,
                mutation,
            },
            op_id: Stamp::new(self.script.now.wall, 0, 100 + number as u64),
            ..self.script.attempt.clone()
        };
        let slack = self.slack[client % 2];
        self.script
            .call(|proposer, cx| proposer.submit_with_slack(cx, number as u64, attempt, slack));
    }

    fn carry_out(&mut self) {
        let sent = std::mem::take(&mut self.script.sent);
        let has_accept = sent.iter().any(|(_, _, request)| is_accept(request));
        self.rounds += usize::from(has_accept);
        self.lone_commits += usize::from(!has_accept && !sent.is_empty());
        for (replica, round, request) in sent {
            assert!(!is_prepare(&request), "nobody else proposes");
            if let RegisterRequest::Accept { ballot, .. } = request {
                self.plan(MS, Event::Accepted(replica, round, ballot));
            }
        }
        for (number, ending) in std::mem::take(&mut self.script.endings) {
            let (client, arrived) = self.operations[number as usize];
            self.longest_wait = self.longest_wait.max(self.script.now.tick.since(arrived));
            self.wins[client] += usize::from(matches!(ending, Ending::Applied { .. }));
            let (Ending::Applied { version, .. }
            | Ending::ConditionFailed {
                current: version, ..
            }) = ending
            else {
                panic!("{ending:?}");
            };
            if self.is_retrying {
                self.send(client, version);
            }
        }
    }
}

#[test]
fn each_success_takes_one_round_and_all_clients_win_equally_often() {
    for clients in [4, 16, 40] {
        let mut contest = Contest::new(clients);
        contest.run(200 * MS);
        let before = contest.operations.len();
        contest.run(2000 * MS);
        let (wins, operations) = (&contest.wins, contest.operations.len() - before);
        let all: usize = wins.iter().sum();
        assert!(all > 1000, "{wins:?}");
        assert!(
            wins.iter().all(|it| it.abs_diff(all / clients) <= 1),
            "{wins:?}"
        );
        assert!(contest.rounds.abs_diff(all) <= 1, "{}", contest.rounds);
        assert!(operations.abs_diff(2 * all) <= 2, "{operations} for {all}");
        assert_eq!(contest.lone_commits, 0);
    }
}

#[test]
fn a_line_that_is_too_long_holds_nobody_for_long_and_starves_nobody() {
    let mut contest = Contest::new(100);
    contest.slack[1] = 70 * MS;
    contest.run(5000 * MS);
    let (wins, all) = (&contest.wins, contest.wins.iter().sum::<usize>());
    assert!(
        contest.longest_wait <= 100 * MS,
        "{:?}",
        contest.longest_wait
    );
    assert!(
        contest.rounds < all + all / 50,
        "{} for {all}",
        contest.rounds
    );
    assert!(wins.iter().all(|it| *it >= all / 200), "{wins:?}");
}

#[test]
fn compare_and_sets_and_blind_writes_do_not_starve_each_other() {
    for (clients, first_blind) in [(2, 1), (33, 1), (33, 32), (8, 4)] {
        let mut contest = Contest::new(clients);
        contest.first_blind = first_blind;
        contest.run(2000 * MS);
        let (compared, blind) = contest.wins.split_at(first_blind);
        let is_served = |it: &usize| *it > 300 / first_blind;
        assert!(compared.iter().all(is_served), "{:?}", contest.wins);
        assert!(blind.iter().all(|it| *it > 300), "{:?}", contest.wins);
    }
}

#[test]
fn a_slow_client_wins_beside_blind_writes_and_a_hopeless_one_costs_little() {
    for (delay, least) in [
        ([12, 0], [4, 2000]),
        ([20, 10], [1, 300]),
        ([60, 0], [0, 2000]),
    ] {
        let mut contest = Contest::new(9);
        (contest.first_blind, contest.delay) = (1, delay.map(|it| it * MS));
        contest.run(5000 * MS);
        let wins = &contest.wins;
        assert!(wins[0] >= least[0] && wins[1] > least[1], "{wins:?}");
    }
}

#[test]
fn a_single_race_waits_for_no_turn() {
    let mut contest = Contest::new(16);
    contest.is_retrying = false;
    contest.run(100 * MS);
    assert_eq!(contest.wins.iter().sum::<usize>(), 1);
    assert!(contest.longest_wait <= 2 * MS, "{:?}", contest.longest_wait);
}

#[test]
fn one_missed_turn_answers_all_and_commits() {
    let mut contest = Contest::new(16);
    contest.run(200 * MS);
    assert!(contest.script.proposer.held() > 10);
    contest.is_retrying = false;
    contest.run(10 * MS);
    let proposer = &contest.script.proposer;
    assert_eq!((proposer.held(), proposer.queue.len()), (0, 0));
    assert!(contest.events.is_empty() && contest.lone_commits > 0);
}

#[test]
fn a_loser_that_is_given_up_gets_its_answer() {
    let mut contest = Contest::new(16);
    contest.run(200 * MS);
    let script = &mut contest.script;
    let number = script.proposer.turns.iter().next().expect("a loser").number;
    assert!(!script.proposer.has_tried(number));
    script.call(|proposer, _| proposer.give_up(number));
    let endings = &script.endings[..];
    assert!(
        matches!(endings, [(_, Ending::ConditionFailed { .. })]),
        "{endings:?}"
    );
}
