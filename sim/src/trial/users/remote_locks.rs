//! Holders that use the lock as HTTP clients do, through a proxy that repeats their requests.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, RemoteLock, Stamp};
use tokio::time::{Instant, sleep};

use super::locks::{Holder, LEASE};
use crate::random::Random;
use crate::trial::plan::keys::LOCK;

pub(super) struct RemoteHolder {
    token: Stamp,
    /// When its latest successful request was sent.
    renewed: Cell<Instant>,
}

impl Holder for RemoteHolder {
    fn token(&self) -> Stamp {
        self.token
    }

    fn is_lost(&self) -> bool {
        self.renewed.get().elapsed() >= LEASE * 49 / 50
    }
}

#[derive(Clone)]
enum Request {
    Acquire(String, Duration),
    Renew(Stamp),
    Release(Stamp),
    Withdraw(String),
}

impl Request {
    /// Returns the token if the lock was granted or renewed.
    async fn run(self, lock: &RemoteLock) -> Option<Stamp> {
        match self {
            Self::Acquire(holder, wait) => lock.acquire(&holder, wait, pending()).await.ok()?,
            Self::Renew(token) => lock.renew(token).await.ok()?.then_some(token),
            Self::Release(token) => lock.release(token).await.ok().and(None),
            Self::Withdraw(holder) => lock.withdraw(&holder).await.ok().and(None),
        }
    }
}

/// All requests so far.
#[derive(Default)]
pub(super) struct Requests(RefCell<Vec<Request>>);

impl Requests {
    /// Acquires, renews and perhaps releases the lock, beside duplicates of recent requests.
    pub(super) async fn turn(
        &self,
        client: &Client,
        wait: Duration,
        random: &mut Random,
        granted: impl FnOnce(Rc<RemoteHolder>),
    ) {
        let lock = &RemoteLock::new(client.lock(LOCK).ttl(LEASE), LEASE).expect("it is valid");
        let send = |request: Request| {
            self.0.borrow_mut().push(request.clone());
            Box::pin(request.run(lock))
        };
        let (hold, releases) = (
            random.exponential(LEASE / 2).min(LEASE * 2),
            random.chance(0.7),
        );
        let own = async {
            let (id, sent) = (format!("holder {}", self.0.borrow().len()), Instant::now());
            let Some(token) = send(Request::Acquire(id.clone(), wait)).await else {
                return send(Request::Withdraw(id)).await;
            };
            let holder = Rc::new(RemoteHolder {
                token,
                renewed: Cell::new(sent),
            });
            if sent.elapsed() > LEASE / 2 {
                holder.renewed.set(Instant::now());
                send(Request::Renew(token)).await?;
            }
            if holder.is_lost() {
                return None;
            }
            granted(holder.clone());
            let end = Instant::now() + hold;
            while Instant::now() < end && !holder.is_lost() {
                sleep(LEASE / 3).await;
                let sent = Instant::now();
                if send(Request::Renew(token)).await.is_some() && !holder.is_lost() {
                    holder.renewed.set(sent);
                }
            }
            drop(holder);
            send(releases.then_some(Request::Release(token))?).await
        };
        let mut duplicate = |latest_millis| {
            let (delay, age) = (
                random.millis(0, latest_millis),
                random.weighted(&[(4, 0), (2, 1), (1, 2), (1, 3), (1, 6)]),
            );
            async move {
                sleep(delay).await;
                let request = self.0.borrow().iter().nth_back(age).cloned();
                Box::pin(request?.run(lock)).await
            }
        };
        tokio::join!(biased; own, duplicate(5), duplicate(2_000));
    }
}
