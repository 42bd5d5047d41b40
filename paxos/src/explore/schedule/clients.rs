//! What the clients of a schedule ask for, and what they do without an answer.

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Attributes, Condition, Millis, Mutation, Stamp};

use super::{Asked, Attempt, Client, Focus, Machine, Operation, Status, World};
use super::{MAX_OPERATIONS, WRONG_NODE};

impl World {
    /// Lets a random idle client begin its next operation.
    pub(super) fn begin(&mut self) -> bool {
        let idle = |c: &Client| c.left > 0 && c.waits_for.is_none();
        let idle: Vec<usize> = (0..self.clients.len())
            .filter(|&c| idle(&self.clients[c]))
            // One contender stays free, to overtake the node at which the others wait.
            .filter(|&c| c > 0 || self.focus != Focus::Contest || self.deaf_for > 0)
            // Only the plain writer, who is the last client, acts until the key has a value.
            .filter(|&c| !self.awaits_value() || c + 1 == self.clients.len())
            .collect();
        let most = MAX_OPERATIONS * if self.focus == Focus::Contest { 2 } else { 1 };
        if idle.is_empty() || self.operations.len() >= most {
            return false;
        }
        // The plain writer mostly comes first, because later the key is serial.
        let client = if self.operations.is_empty() && self.random.percent(50) {
            idle[idle.len() - 1]
        } else {
            self.random.pick(&idle)
        };
        self.clients[client].left -= 1;
        let node = self.node();
        let asked = self.ask(client);
        let operation = self.invoke(asked, node);
        self.attempt(client, operation, node);
        true
    }

    pub(super) fn awaits_value(&self) -> bool {
        self.focus == Focus::Renewals && self.counts.plain == 0
    }

    /// Lets all clients replace a plain value by its version, shortly before it expires.
    pub(super) fn near_expiry(&mut self, version: Stamp, expires_at: Millis) {
        let lead = Duration::from_millis(1 + self.random.below(4) as u64);
        self.tick = self.tick + expires_at.minus(lead).since(self.wall());
        for client in &mut self.clients {
            (client.version, client.writes_plainly, client.left) = (version, false, 3);
        }
    }

    /// Returns the node that gets the next operation.
    fn node(&mut self) -> usize {
        if self.focus == Focus::Future {
            let right = self.random.below(WRONG_NODE);
            return if self.wrong_for > 0 {
                WRONG_NODE
            } else {
                right
            };
        }
        if self.focus == Focus::Contest {
            let is_elsewhere = self.random.percent(if self.deaf_for > 0 { 70 } else { 4 });
            return usize::from(is_elsewhere) * self.random.below(self.nodes.len());
        }
        if self.focus != Focus::Meeting || self.random.percent(15) {
            self.meeting = self.random.below(self.nodes.len());
        }
        self.meeting
    }

    /// Returns the next operation of a contender. The few values make conditions true again.
    fn contend(&mut self, client: usize) -> Asked {
        let is_open = |o: &Operation| {
            [Status::Unknown, Status::Running].contains(&o.status)
                && matches!(o.asked, Asked::Write { .. })
        };
        let open = self.operations.iter().rposition(is_open);
        let Client { version, value, .. } = &self.clients[client];
        let (condition, is_delete) = match (self.random.below(40), open) {
            (0..20, _) if client == 0 => (None, false),
            _ if version.is_zero() => (Some(Condition::Absent), false),
            (0 | 1, Some(of)) if self.with_queries => return Asked::Outcome { of },
            (2..6, _) => return Asked::Read,
            (6 | 7, _) => (None, false),
            (8, _) => (Some(Condition::Version(*version)), true),
            _ if client % 2 == 1 && value.is_some() => (value.clone().map(Condition::Value), false),
            _ => (Some(Condition::Version(*version)), false),
        };
        let expires = self.expiring && self.random.percent(30);
        let put = Mutation::Put {
            value: self.random.below(3).to_string().into(),
            attributes: Attributes::default(),
            ttl_millis: u64::from(expires) * (1 + self.random.below(60) as u64),
        };
        Asked::Write {
            condition,
            mutation: if is_delete { Mutation::Delete } else { put },
            plain: false,
        }
    }

    fn ask(&mut self, client: usize) -> Asked {
        if self.focus == Focus::Contest {
            return self.contend(client);
        }
        let ttl = if self.focus == Focus::Renewals {
            u64::from(self.clients[client].writes_plainly) * 100
        } else if self.expiring && self.random.percent(60) {
            1 + self.random.below(60) as u64
        } else {
            0
        };
        self.next_value += 1;
        let value = if self.random.percent(5) {
            Bytes::from("no number")
        } else {
            self.next_value.to_string().into()
        };
        let put = Mutation::Put {
            value,
            attributes: Attributes::default(),
            ttl_millis: ttl,
        };
        if self.clients[client].writes_plainly {
            let mutation = if self.random.percent(15) {
                Mutation::Delete
            } else {
                put
            };
            return Asked::Write {
                condition: None,
                mutation,
                plain: true,
            };
        }
        // The query may be about an operation in flight. Its later attempts then find the decision.
        let open = [Status::Unknown, Status::Running];
        let unanswered =
            |o: &Operation| open.contains(&o.status) && matches!(o.asked, Asked::Write { .. });
        let unanswered: Vec<usize> = (0..self.operations.len())
            .filter(|&o| unanswered(&self.operations[o]))
            .collect();
        if self.with_queries && !unanswered.is_empty() && self.random.percent(40) {
            return Asked::Outcome {
                of: self.random.pick(&unanswered),
            };
        }
        let range = if self.focus == Focus::Duels { 3 } else { 12 }.min(self.next_value - 100);
        let earlier = (self.next_value - self.random.below(range as usize) as i64).to_string();
        let serial = |condition, mutation| Asked::Write {
            condition,
            mutation,
            plain: false,
        };
        let add = 1000 * (1 + self.random.below(3) as i64);
        let kinds: &[usize] = match self.focus {
            Focus::Renewals => &[0, 0, 0, 0, 0, 0, 6, 6, 8],
            Focus::Broad | Focus::Future => &[0, 1, 2, 3, 4, 5, 6, 7, 8, 9],
            Focus::Duels => &[0, 2, 2, 3, 5, 5, 5, 5, 8],
            Focus::Endings => &[0, 0, 0, 0, 0, 2],
            Focus::Retries => &[0, 2, 3, 4, 4, 4],
            Focus::Meeting => &[0, 0, 2, 5, 8, 8, 8],
            Focus::Contest => unreachable!("contenders ask by themselves"),
        };
        match self.random.pick(kinds) {
            0 | 1 => Asked::Read,
            2 => serial(None, put),
            3 => serial(None, Mutation::Delete),
            4 => serial(Some(Condition::Absent), put),
            5 => serial(Some(Condition::Value(earlier.into())), put),
            6 => serial(Some(Condition::Version(self.clients[client].version)), put),
            7 => serial(
                Some(Condition::Version(self.clients[client].version)),
                Mutation::Delete,
            ),
            _ => serial(None, Mutation::increment(add)),
        }
    }

    pub(super) fn invoke(&mut self, asked: Asked, node: usize) -> usize {
        let op_id = match asked {
            Asked::Outcome { of } => self.operations[of].op_id,
            Asked::Write { plain: false, .. } if self.has_slow_ids => {
                let id = self.draw(node);
                Stamp::from_hlc(id.hlc() - (2_000 << 16), id.origin() + 100)
            }
            _ => self.draw(node),
        };
        if matches!(asked, Asked::Write { plain: true, .. }) {
            self.last_plain = op_id;
        }
        self.moment += 1;
        let (invoked, answered) = (self.moment, u64::MAX);
        self.operations.push(Operation {
            asked,
            op_id,
            invoked,
            answered,
            status: Status::Running,
            attempts: 0,
        });
        self.operations.len() - 1
    }

    /// Generates a stamp. Waits until the physical clock is near if the hybrid clock is ahead.
    fn draw(&mut self, node: usize) -> Stamp {
        loop {
            let now = self.now(node);
            match self.nodes[node].clock.draw_above(self.last_plain, now.wall) {
                Ok(stamp) => return stamp,
                Err(_) => self.tick = self.tick + Duration::from_millis(100),
            }
        }
    }

    /// Sends an operation to a node, for the first time or again.
    pub(super) fn attempt(&mut self, client: usize, operation: usize, node: usize) {
        let widths: &[u64] = match self.focus {
            Focus::Broad | Focus::Future => &[5, 40, 400, 400, 3000],
            Focus::Duels => &[400],
            Focus::Endings => &[20],
            Focus::Retries | Focus::Meeting | Focus::Contest | Focus::Renewals => &[400],
        };
        let width = Duration::from_millis(self.random.pick(widths));
        let state = &mut self.operations[operation];
        let is_chosen =
            self.has_slow_ids && matches!(state.asked, Asked::Write { plain: false, .. });
        let tried = state.attempts > 0 || is_chosen;
        state.attempts += 1;
        self.counts.retried += u64::from(tried);
        let deadline = match &state.asked {
            Asked::Read => Duration::from_secs(60),
            Asked::Outcome { .. } => 2 * width,
            Asked::Write { .. } => 4 * width,
        };
        let is_quorum_read = self.focus == Focus::Renewals && matches!(state.asked, Asked::Read);
        let plain = match &state.asked {
            Asked::Write {
                mutation,
                plain: true,
                ..
            } => Some(mutation.clone()),
            _ => None,
        };
        // The retry of a plain write is plain, too. It may be acknowledged while the first attempt
        // is still on its way.
        let plain = plain.filter(|_| !tried || self.random.percent(50));
        let attempt = self.attempts.len();
        self.attempts.push(Attempt {
            operation,
            client,
            machine: self.machines.len(),
            deadline: None,
        });
        self.clients[client].waits_for = Some(attempt);
        match plain {
            Some(mutation) => {
                self.machines.push(Machine { node, work: None });
                self.write_plainly(attempt, mutation, tried);
            }
            None if is_quorum_read => {
                self.machines.push(Machine { node, work: None });
                self.read_at_quorum(attempt);
            }
            None => self.propose(attempt, node, tried, self.tick + deadline),
        }
    }

    /// Lets a client stop waiting. Its coordinator continues, or has crashed.
    pub(super) fn quit(&mut self) {
        let waiting: Vec<usize> = self
            .clients
            .iter()
            .filter_map(|client| client.waits_for)
            .collect();
        if waiting.is_empty() {
            return;
        }
        let attempt = self.random.pick(&waiting);
        if !self.random.percent(40) {
            return self.try_again(attempt, true);
        }
        self.crash(self.attempts[attempt].machine);
    }

    /// Crashes the node with the wrong clock. Later plain writes could lose to its records.
    pub(super) fn end_wrong_time(&mut self) {
        (self.wrong_for, self.last_plain) = (0, Stamp::ZERO);
        for client in &mut self.clients {
            (client.writes_plainly, client.left) = (false, 3);
        }
        (0..self.machines.len()).for_each(|machine| self.crash(machine));
    }

    /// Crashes a machine, and with it all that it works on.
    fn crash(&mut self, machine: usize) {
        let waiting = Vec::from_iter(self.clients.iter().filter_map(|it| it.waits_for));
        self.machines[machine].work = None;
        let proposer = &mut self.nodes[self.machines[machine].node].proposer;
        proposer.take_if(|proposer| *proposer == machine);
        for attempt in &mut self.attempts {
            attempt.deadline.take_if(|_| attempt.machine == machine);
        }
        for attempt in waiting {
            if self.attempts[attempt].machine == machine {
                self.try_again(attempt, true);
            }
        }
    }

    /// Lets a client without an answer try again, or give up. `sent` says that something was sent
    /// that may take effect.
    pub(super) fn try_again(&mut self, attempt: usize, sent: bool) {
        let Attempt {
            operation, client, ..
        } = self.attempts[attempt];
        let state = &mut self.operations[operation];
        let again = matches!(state.asked, Asked::Write { .. }) && state.attempts < 4;
        if again && self.random.percent(65) {
            let node = self.node();
            return self.attempt(client, operation, node);
        }
        self.clients[client].waits_for = None;
        let sent = sent || state.attempts > 1 || self.has_slow_ids;
        state.status = if sent { Status::Unknown } else { Status::Void };
        if sent {
            self.counts.unknown += 1
        } else {
            self.counts.void += 1
        }
    }
}
