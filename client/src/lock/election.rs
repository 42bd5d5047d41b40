//! `Election`: a lock whose holder tells the others who it is.

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Level, Stamp};
use tokio::time::sleep;

use super::claim::Claim;
use super::follower::Follower;
use super::request::{LockRequest, key_named};
use crate::client::Client;
use crate::error::Error;
use crate::time::backoff::Backoff;
use crate::time::ticks::end_of;
use crate::value::{IntoBytes, ValueError};

impl Client {
    /// Returns the election of this name. Its leader is the holder of the [lock](Self::lock) of the
    /// same name.
    pub fn election(&self, name: impl IntoBytes) -> Election {
        Election {
            client: self.clone(),
            key: key_named(name),
        }
    }
}

/// Lets one of several applications lead, and tells the others which one.
///
/// ```no_run
/// # async fn schedule_jobs() {}
/// # async fn example(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// // Each candidate:
/// let lead = client.election("scheduler").campaign("10.0.0.7:8080").await?;
/// lead.while_held(schedule_jobs()).await?;
/// lead.resign().await?;
///
/// // Anybody else:
/// let mut leaders = client.election("scheduler").observe();
/// loop {
///     match leaders.next().await? {
///         Some(leader) => println!("send the jobs to {}", leader.text()?),
///         None => println!("nobody leads"),
///     }
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    key: Result<Bytes, Error>,
}

/// The holder of a lock, as others see it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Leader {
    /// The value with which it has campaigned.
    pub value: Bytes,
    /// Its fencing token, which is higher for each later leader.
    pub token: Stamp,
}

impl Leader {
    /// Returns the value as text.
    ///
    /// # Errors
    /// Fails if the value is not UTF-8.
    pub fn text(&self) -> Result<&str, ValueError> {
        std::str::from_utf8(&self.value).map_err(|_| ValueError::Text)
    }
}

impl Election {
    /// Stands for election. Await the returned [`LockRequest`] to wait for the lead. Others see
    /// `value` for as long as the [`Lock`](crate::Lock) is held.
    pub fn campaign(&self, value: impl IntoBytes) -> LockRequest {
        LockRequest::new(&self.client, self.key.clone()).value(value)
    }

    /// Returns the leader, or `None` if nobody holds a lease. The end of a lease is judged by the
    /// cluster's time here, so only the [`Lock`](crate::Lock) itself says who may act.
    ///
    /// # Errors
    /// Fails like a serial read.
    pub async fn leader(&self) -> Result<Option<Leader>, Error> {
        Ok(self.read().await?.and_then(|(_, leader)| leader))
    }

    /// Follows who leads.
    pub fn observe(&self) -> Leaders {
        Leaders {
            follower: Follower::new(&self.client, self.key.clone().unwrap_or_default()),
            backoff: self.client.core.backoff(),
            election: Self {
                client: self.client.pinned(),
                key: self.key.clone(),
            },
            claim: None,
            told: None,
            must_read: true,
        }
    }

    /// Returns what the key holds, and the leader if the lease of that claim has not expired.
    async fn read(&self) -> Result<Option<(Claim, Option<Leader>)>, Error> {
        let read = self
            .client
            .get(self.key.clone()?)
            .consistency(Level::Serial);
        Ok(read.await?.map(|found| {
            let claim = Claim::from(&found);
            let end = claim.nominal_end();
            let has_ended = end.is_some() && self.client.cluster_time() >= Some(end);
            let leader = Leader {
                value: found.value,
                token: claim.token,
            };
            (claim, (!has_ended).then_some(leader))
        }))
    }
}

/// How often an election without a leader is read. A watch does not tell of a rename.
const READ_AGAIN: Duration = Duration::from_secs(15);

/// The leaders of an [`Election`], one after the other.
#[derive(Debug)]
pub struct Leaders {
    election: Election,
    follower: Follower,
    backoff: Backoff,
    /// The latest claim that is known.
    claim: Option<Claim>,
    /// The token of the leader that was returned last. `None` before the first call.
    told: Option<Option<Stamp>>,
    must_read: bool,
}

impl Leaders {
    /// Returns the present leader at the first call, and then waits for each change. `None` means
    /// that nobody leads. Leaders that came and went meanwhile are skipped.
    ///
    /// This is cancel-safe, and waits through outages.
    ///
    /// # Errors
    /// Fails if the keyspace is unknown or without serial operations, or if the right to read it is
    /// missing. Fails once the keyspace is renamed.
    pub async fn next(&mut self) -> Result<Option<Leader>, Error> {
        loop {
            while !self.must_read {
                self.wait().await;
            }
            let (claim, leader) = match self.election.read().await {
                Ok(read) => read.unzip(),
                Err(error) if error.status().is_permanent() => return Err(error),
                Err(_) => {
                    sleep(self.backoff.next_delay()).await;
                    continue;
                }
            };
            self.backoff.reset();
            (self.claim, self.must_read) = (claim, false);
            let leader = leader.flatten();
            let token = leader.as_ref().map(|leader| leader.token);
            if self.told.replace(token) != Some(token) {
                return Ok(leader);
            }
        }
    }

    /// Waits for a change of the key, or for the end of the leader's lease.
    async fn wait(&mut self) {
        let (leading, claim) = (self.told.flatten(), self.claim.as_ref());
        let until = match claim.filter(|_| leading.is_some()) {
            Some(claim) => self.follower.instant_of(claim.nominal_end()),
            None => end_of(READ_AGAIN),
        };
        let known = claim.map_or(Stamp::ZERO, |claim| claim.version);
        match self.follower.next(known, until).await {
            Some(renewal) if Some(renewal.token) == leading => self.claim = Some(renewal),
            _ => self.must_read = true,
        }
    }
}
