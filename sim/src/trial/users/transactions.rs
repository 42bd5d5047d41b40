//! `Bank`: transactions and single operations on groups of accounts, with a serial order.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Error, Found, ItemResult, Level, TransactionItem};

use super::history::History;
use crate::random::Random;
use crate::search::Model;
use crate::trial::invariant::Invariant;
use crate::trial::journal::Journal;
use crate::trial::part::Part;

/// These only change together, so a held backup has equal values.
pub(super) const TWINS: [&str; 2] = ["bank-twin-a", "bank-twin-b"];
const ACCOUNTS: usize = 3;
/// A group is retired after this many requests, which keeps its search short.
const REQUESTS_PER_GROUP: usize = 30;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Does {
    Get,
    /// Adds an amount, unless the balance would become negative.
    Add(i64),
    Set(Option<i64>),
    RequireAbsent,
}

type Request = Vec<(usize, Does)>;
/// What each item has read or summed up. It is empty if a condition has failed.
type Reply = Vec<Option<i64>>;

struct Accounts;

impl Model for Accounts {
    type State = [Option<i64>; ACCOUNTS];
    type Operation = (Request, Option<Reply>);

    fn successor(
        &self,
        state: &Self::State,
        (request, reply): &Self::Operation,
        choice: usize,
    ) -> Option<Self::State> {
        let mut next = *state;
        let apply = |&(key, does): &(usize, Does)| match does {
            Does::Get => Some(next[key]),
            Does::Add(by) => {
                next[key] = Some(next[key].unwrap_or(0) + by);
                Some(next[key]).filter(|it| *it >= Some(0))
            }
            Does::Set(value) => {
                next[key] = value;
                Some(None)
            }
            Does::RequireAbsent => next[key].is_none().then_some(None),
        };
        let due = request
            .iter()
            .map(apply)
            .collect::<Option<Reply>>()
            .unwrap_or_default();
        // The retry of a single increment may not learn the sum.
        let lacks_sum =
            |it: &Reply| matches!((&request[..], &it[..]), ([(_, Does::Add(_))], [None]));
        let fits = choice == 0 && reply.as_ref().is_none_or(|it| *it == due || lacks_sum(it));
        fits.then_some(if due.is_empty() { *state } else { next })
    }

    fn is_read_only(&self, (request, reply): &Self::Operation) -> bool {
        reply
            .as_ref()
            .is_some_and(|it| it.is_empty() || only_reads(request))
    }
}

fn only_reads(request: &Request) -> bool {
    request.iter().all(|it| it.1 == Does::Get)
}

pub(in crate::trial) struct Bank {
    journal: Rc<Journal>,
    space: usize,
    clients: [Client; 2],
    /// The history of each group of the round. The last one is in use.
    groups: RefCell<Vec<History<Request, Reply>>>,
}

impl Bank {
    /// Connects, if the plan has transactions and a keyspace with serial operations.
    pub(in crate::trial) async fn connect(journal: Rc<Journal>) -> Option<Rc<Self>> {
        let space = journal.plan.spaces.iter().position(|it| !it.is_off());
        let space = space.filter(|_| journal.plan.parts.has(Part::Transactions))?;
        let clients = [
            journal.connect(0, |_| ()).await,
            journal.connect(1, |_| ()).await,
        ];
        clients[0].enable_auto_batching();
        Some(Rc::new(Self {
            journal,
            space,
            clients,
            groups: RefCell::default(),
        }))
    }

    pub(in crate::trial) async fn work(self: Rc<Self>, random: Random) {
        self.groups.replace(vec![History::new()]);
        let teller = |number| Box::pin(self.serve(random.fork("teller", number)));
        tokio::join!(
            teller(0),
            teller(1),
            teller(2),
            Box::pin(self.raise_twins(random.fork("twins", 0)))
        );
    }

    async fn raise_twins(&self, mut random: Random) {
        while self.journal.is_busy.get() && self.journal.plan.parts.has(Part::Backups) {
            let client = self.clients[0].in_keyspace(&self.journal.name_of(self.space));
            _ = client
                .transact(TWINS.map(|it| client.increment(it, 1)))
                .await;
            self.journal.pause(random.millis(0, 200)).await;
        }
    }

    /// Reads all accounts of the round in the healthy cluster, and judges their histories.
    pub(in crate::trial) async fn audit(&self) {
        let count = self.groups.borrow().len();
        for (group, key) in (0..count).flat_map(|it| (0..ACCOUNTS).map(move |key| (it, key))) {
            let read = async || self.ask(group, vec![(key, Does::Get)], 0).await;
            self.journal.insist("read an account", read).await;
        }
        for (group, history) in self.groups.take().into_iter().enumerate() {
            history.judge(
                &self.journal,
                (Accounts, [None; ACCOUNTS]),
                &self.name_of(group),
                Invariant::Serializable,
            );
        }
    }

    fn name_of(&self, group: usize) -> String {
        format!("bank-{}-{group}", self.journal.acted.borrow().len())
    }

    async fn serve(&self, mut random: Random) {
        while self.journal.is_busy.get() {
            if self
                .groups
                .borrow()
                .last()
                .is_some_and(|it| it.len() >= REQUESTS_PER_GROUP)
            {
                self.groups.borrow_mut().push(History::new());
            }
            let group = self.groups.borrow().len() - 1;
            let (mut keys, amount) = ([0, 1, 2], random.between(1, 100_000) as i64);
            random.shuffle(&mut keys);
            let deposit = Does::Add(3 * amount);
            let does = random
                .weighted::<&[Does]>(&[
                    (5, &[Does::Add(-amount), Does::Add(amount)]),
                    (2, &[deposit, Does::Get, deposit]),
                    (2, &[Does::Set(None), deposit]),
                    (1, &[Does::RequireAbsent, Does::Set(Some(amount))]),
                    (1, &[Does::Set(None), Does::Get, Does::Set(None)]),
                    (3, &[Does::Get; ACCOUNTS]),
                    (3, &[Does::Get]),
                    (1, &[deposit]),
                ])
                .to_vec();
            let request = keys.into_iter().zip(does).collect();
            _ = self
                .ask(group, request, random.between(0, 9) as usize)
                .await;
            // All tellers mostly wake at the same moments, so that they compete.
            let wait = 500 - self.journal.net.elapsed().as_millis() as u64 % 500;
            let wait = if random.chance(0.7) { wait } else { 0 };
            self.journal.pause(random.millis(wait, wait + 5)).await;
        }
    }

    /// Sends a request in one of ten manners, and notes its outcome.
    async fn ask(&self, group: usize, request: Request, manner: usize) -> Result<(), Error> {
        let (journal, name) = (&self.journal, self.name_of(group));
        let invoked_at = journal.stamp().0;
        let reply = Box::pin(self.send(&name, &request, manner)).await;
        let times = (invoked_at, journal.stamp().0);
        journal.remark(|| format!("{name} answers {request:?} with {reply:?}"));
        if reply.is_ok() && request.len() > 1 {
            journal.act(Part::Transactions);
        }
        let history = &mut self.groups.borrow_mut()[group];
        match &reply {
            Ok(reply) => history.note((request, Some(reply.clone())), times),
            Err(Error::Precondition { .. }) => history.note((request, Some(Vec::new())), times),
            Err(_) if only_reads(&request) => {}
            Err(error) if error.is_indefinite() => history.note((request, None), times),
            Err(_) => history.note_refusal(request, times),
        }
        reply.map(drop)
    }

    async fn send(&self, group: &str, request: &Request, manner: usize) -> Result<Reply, Error> {
        let client = self.clients[manner % 2].in_keyspace(&self.journal.name_of(self.space));
        let name = |key| format!("{group}-{key}");
        let number = |found: Option<Found>| str::from_utf8(&found?.value).ok()?.parse().ok();
        let item = |&(key, does): &(usize, Does)| -> TransactionItem {
            match does {
                Does::Get => client.get(name(key)).into(),
                Does::Add(by) => client.increment(name(key), by).at_least(0).into(),
                Does::Set(Some(value)) => client.put(name(key), value.to_string()).into(),
                Does::Set(None) => client.delete(name(key)).into(),
                Does::RequireAbsent => client.check(name(key)).if_absent().return_current().into(),
            }
        };
        let transact = client
            .transact(request.iter().map(item))
            .timeout(Duration::from_secs(3));
        let results = match (&request[..], manner / 2) {
            ([(key, Does::Get)], _) => {
                return Ok(vec![number(
                    client.get(name(*key)).consistency(Level::Serial).await?,
                )]);
            }
            ([(key, Does::Add(by))], _) => {
                return Ok(vec![client.increment(name(*key), *by).await?.number]);
            }
            // A proxy sends it twice.
            (_, 0) => {
                let id = client.draw_op_id();
                let (one, other) = tokio::join!(transact.clone().op_id(id), transact.op_id(id));
                match (one, other) {
                    (Err(one), other) if other.is_ok() || !one.error.is_indefinite() => other?,
                    (one, _) => one?,
                }
            }
            // The query races with the transaction.
            (_, 1) => transact.timeout(Duration::from_millis(30)).settle().await?,
            (_, 2) => transact.settle().await?,
            // It claims its keys in a request of its own, as Redis does after conflicts.
            (_, 4) if !only_reads(request) => {
                let (id, gets) = (
                    client.draw_op_id(),
                    request.iter().map(|it| client.get(name(it.0))),
                );
                _ = client.transact(gets).op_id(id).stay_claimed().await;
                transact.op_id(id).await?
            }
            _ => transact.await?,
        };
        Ok(results
            .into_iter()
            .map(|it: ItemResult| it.number.or(number(it.found)))
            .collect())
    }
}
