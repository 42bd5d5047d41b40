//! The ledger's client: bursts of operations, and what its reads may show.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error};
use dunlin_protocol::{Level, Stamp, Tick};

use super::Ledger;
use super::account::{CLOCK_ERROR, Effect, Entry};
use crate::trial::invariant::Invariant;

const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a healthy cluster may take to answer.
const PATIENCE: Duration = Duration::from_secs(10);

/// What a burst does.
#[derive(Clone, Copy, Debug)]
pub(in crate::trial) struct Mix {
    /// The share of the keys that it uses.
    pub(in crate::trial) share: f64,
    /// The share of its writes that delete or have a time to live.
    pub(in crate::trial) ending: f64,
    /// Whether some writes wait for one replica only. No replica may be lost before they spread.
    pub(in crate::trial) has_weak_writes: bool,
}

impl Ledger {
    /// Writes some of the keys, and reads a few. Anything may fail.
    pub(in crate::trial) async fn burst(&self, mix: Mix) {
        // A client that stays would keep its connections alive, which takes time to simulate.
        let Ok(client) = self.net.client().await else {
            return;
        };
        self.stir();
        let mut random = self.random.borrow().fork("burst", self.net.random());
        let keys = self.accounts.borrow().len();
        for number in 0..keys {
            if !random.chance(mix.share) {
                continue;
            }
            let stays_plain = self.accounts.borrow()[number].stays_plain;
            let mut level = random.weighted(&[
                (3, Level::Quorum),
                (3 * u64::from(!stays_plain), Level::Serial),
                (u64::from(stays_plain && mix.has_weak_writes), Level::One),
            ]);
            let longest = random.weighted(&[(2, Duration::from_secs(3)), (1, self.grace / 4)]);
            let effect = match (random.chance(mix.ending), random.chance(0.5)) {
                (false, _) => Effect::Put,
                (true, false) => Effect::Delete,
                (true, true) => Effect::Expiring(random.duration(longest / 10, longest)),
            };
            let most = random.weighted(&[(4, 20), (1, self.value_bytes)]);
            let value = vec![b'7'; random.between(most / 2, most) as usize];
            self.write(&client, number, level, effect, value).await;
            if random.chance(0.1) {
                if level == Level::One {
                    level = Level::Quorum;
                }
                self.read(&client, number, level, TIMEOUT).await.ok();
            }
        }
        client.close().await;
    }

    /// Reads every key at some level. The cluster must be healthy, and its replicas level.
    pub(in crate::trial) async fn audit(&self) {
        let client = match self.net.client().await {
            Ok(client) => client,
            Err(error) => {
                let how = format!("no client can connect to a healthy cluster: {error}");
                return self.fail(None, &self.keys()[0], how);
            }
        };
        for (number, key) in self.keys().iter().enumerate() {
            let stays_plain = self.accounts.borrow()[number].stays_plain;
            let level = self.random.borrow_mut().weighted(&[
                (2, Level::One),
                (1, Level::Quorum),
                (1, Level::All),
                (u64::from(!stays_plain), Level::Serial),
            ]);
            if let Err(error) = self.read(&client, number, level, PATIENCE).await {
                let how = format!("a read at {level} fails in a healthy cluster: {error}");
                self.fail(None, key, how);
            }
        }
        client.close().await;
    }

    async fn write(
        &self,
        client: &Client,
        number: usize,
        level: Level,
        effect: Effect,
        value: Vec<u8>,
    ) {
        let (key, world) = (self.key_bytes(number), self.net.world());
        let write = match effect {
            Effect::Put => client.put(key, value),
            Effect::Expiring(ttl) => client.put(key, value).ttl(ttl),
            Effect::Delete => client.delete(key),
        };
        let invoked = world.now();
        let ended = write.level(level).timeout(TIMEOUT).await;
        self.count(ended.as_ref().err());
        let version = match ended {
            Ok(written) => Some(written.version),
            Err(error) if error.status().is_indefinite() => None,
            Err(_) => return,
        };
        self.accounts.borrow_mut()[number].writes.push(Entry {
            effect,
            is_quorum: level != Level::One,
            invoked,
            returned: world.now(),
            version,
        });
    }

    async fn read(
        &self,
        client: &Client,
        number: usize,
        level: Level,
        timeout: Duration,
    ) -> Result<(), Error> {
        let invoked = self.net.world().now();
        let read = client.get(self.key_bytes(number));
        let ended = read.level(level).timeout(timeout).await;
        self.count(ended.as_ref().err());
        self.judge(number, level, invoked, ended?.map(|found| found.version));
        Ok(())
    }

    /// Judges a read, which has found a value of this version or none.
    fn judge(&self, number: usize, level: Level, invoked: Tick, found: Option<Stamp>) {
        let account = &self.accounts.borrow()[number];
        let at_quorum = account.latest(Some(Tick::NEVER), true);
        let known = [
            account.everywhere,
            at_quorum.filter(|_| level != Level::One),
        ];
        let known = known.into_iter().flatten().max_by_key(|it| it.version);
        let Some(version) = found else {
            let now = self.net.world().now() + CLOCK_ERROR;
            if let Some(write) = known.filter(|it| account.may_end(it).is_none_or(|at| at > now)) {
                let how = format!("a read at {level} finds nothing after {write}");
                self.fail(None, &account.key, how);
            }
            return;
        };
        let ended_by = known.filter(|write| write.ends(version));
        if let Some(write) = ended_by.or(account.expired(version, invoked)) {
            let how = format!("a read at {level} shows {version} after {write}");
            self.fail(Some(Invariant::StaysDeleted), &account.key, how);
        }
    }

    fn key_bytes(&self, number: usize) -> Bytes {
        Bytes::copy_from_slice(self.accounts.borrow()[number].key.as_bytes())
    }

    fn count(&self, error: Option<&Error>) {
        let mut tally = self.tally.get();
        match error {
            None => tally.acknowledged += 1,
            Some(error) if error.status().is_indefinite() => tally.unknown += 1,
            Some(_) => tally.refused += 1,
        }
        self.tally.set(tally);
    }
}
