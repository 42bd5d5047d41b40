//! `Lockers`: clients that compete for one lock.

use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

use dunlin_client::{Client, Lock, Stamp};
use dunlin_protocol::Tick;

use super::remote_locks::{RemoteHolder, Requests};
use crate::random::Random;
use crate::trial::invariant::Invariant;
use crate::trial::journal::Journal;
use crate::trial::journal::facts::Grant;
use crate::trial::part::Part;
use crate::trial::plan::keys::{LOCK, Usage};

pub(super) const LEASE: Duration = Duration::from_secs(2);

pub(in crate::trial) struct Lockers {
    journal: Rc<Journal>,
    /// The number of the lock's key.
    key: usize,
    clients: [Client; 2],
    /// All locks so far, each with the time at which it was asked for.
    held: RefCell<Vec<(Tick, Weak<dyn Holder>)>>,
    requests: Requests,
}

/// Somebody who has got the lock.
pub(super) trait Holder {
    fn token(&self) -> Stamp;
    fn is_lost(&self) -> bool;
}

impl Holder for Lock {
    fn token(&self) -> Stamp {
        self.token()
    }

    fn is_lost(&self) -> bool {
        self.is_lost()
    }
}

impl Lockers {
    /// Connects the clients, if the plan has a lock.
    pub(in crate::trial) async fn connect(journal: Rc<Journal>) -> Option<Rc<Self>> {
        let key = journal
            .plan
            .keys
            .iter()
            .position(|it| it.usage == Usage::Lock)?;
        let clients = [
            journal.connect(0, |_| ()).await,
            journal.connect(1, |_| ()).await,
        ];
        Some(Rc::new(Self {
            journal,
            key,
            clients,
            held: RefCell::default(),
            requests: Requests::default(),
        }))
    }

    /// Lets one of the two clients take the lock again and again during a round.
    pub(in crate::trial) async fn work(self: Rc<Self>, number: usize, mut random: Random) {
        while self.journal.is_busy.get() {
            let max_wait = random.millis(0, 3_000);
            // The future may be dropped with a request in flight.
            let limit = random.weighted(&[(1, max_wait / 100), (4, LEASE * 10)]);
            if random.chance(0.5) {
                let asked = self.journal.stamp();
                let granted = |holder: Rc<RemoteHolder>| self.note(number, asked, holder);
                Box::pin(
                    self.requests
                        .turn(&self.client(number), max_wait, &mut random, granted),
                )
                .await;
            } else if let Ok(Ok(lock)) =
                tokio::time::timeout(limit, self.acquire(number, max_wait)).await
            {
                tokio::time::sleep(random.exponential(LEASE / 2).min(LEASE * 2)).await;
                Box::pin(self.fence(number, &lock)).await;
                if let Some(lock) = Rc::into_inner(lock).filter(|_| random.chance(0.5)) {
                    // If this fails, the lease expires.
                    let _ = lock.release().await;
                }
            }
            self.journal.pause(random.millis(50, 500)).await;
        }
    }

    /// Takes the lock in the healthy cluster. What faults have left expires with its lease.
    pub(in crate::trial) async fn audit(&self) {
        self.journal
            .insist("take the lock", async || self.acquire(0, LEASE * 5).await)
            .await;
    }

    /// Checks that no transaction commits under a lock that is known to have a successor.
    async fn fence(&self, number: usize, lock: &Lock) {
        let (journal, token) = (&self.journal, lock.token());
        if !journal.plan.parts.has(Part::Transactions) {
            return;
        }
        let latest = journal.key(self.key).grants.iter().map(|it| it.token).max();
        let ended = self.client(number).transact([lock.check()]).await;
        // After a loss of writes, the earlier claim may be back.
        if ended.is_ok() && latest > Some(token) && journal.key(self.key).losses.is_empty() {
            let what = format!("the lock {token} passes its check after {latest:?} was granted");
            journal.fail(Invariant::LocksExclude.broken(what));
        }
    }

    async fn acquire(&self, number: usize, max_wait: Duration) -> crate::Result<Rc<Lock>> {
        let (client, asked) = (self.client(number), self.journal.stamp());
        let lock = Rc::new(
            client
                .lock(LOCK)
                .ttl(LEASE)
                .within(max_wait)
                .await?
                .ok_or("it is taken")?,
        );
        self.note(number, asked, lock.clone());
        Ok(lock)
    }

    fn client(&self, number: usize) -> Client {
        let journal = &self.journal;
        self.clients[number].in_keyspace(&journal.name_of(journal.plan.keys[self.key].space))
    }

    /// Records a grant, with a rival that still holds the lock.
    fn note(&self, number: usize, asked: Tick, lock: Rc<dyn Holder>) {
        let journal = &self.journal;
        let mut held = self.held.borrow_mut();
        held.retain(|(_, it)| it.upgrade().is_some_and(|it| !it.is_lost()));
        let rival = held
            .last()
            .map(|(asked, _)| *asked)
            .filter(|_| !lock.is_lost());
        let grant = Grant {
            asked,
            at: journal.stamp(),
            token: lock.token(),
            rival,
        };
        journal.remark(|| format!("locker {number} gets {grant:?}"));
        journal.key(self.key).grants.push(grant);
        journal.act(Part::Locks);
        held.push((asked, Rc::downgrade(&lock)));
    }
}
