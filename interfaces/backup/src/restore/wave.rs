//! [`Wave`]: keyspaces that take the steps of their restore together.
//!
//! They share the writes of the journal, and their round trips overlap. Only their topology changes
//! take turns, since each is made in one epoch.

use std::sync::Arc;

use dunlin_client::{Client, KeyspaceId, boxed, join_all};
use dunlin_protocol::Epoch;

use super::journal::{self, Entry};
use super::load::Load;
use super::{Planned, Restore, Start};
use crate::error::Error;
use crate::pace::{Throttle, retry};

/// Maximum number of keyspaces in a wave. A change that loses an epoch is sent again.
const MAX_KEYSPACES: usize = 8;
/// A keyspace with more bytes in the backup is restored alone, which bounds the memory.
const SMALL_BYTES: u64 = 1 << 20;

struct Wave<'a> {
    parts: Vec<Part<'a>>,
    /// The error of the first keyspace that has failed. The others continue.
    failure: Option<Error>,
}

/// One keyspace of a wave.
struct Part<'a> {
    planned: &'a Planned,
    entry: Entry,
    /// The name of the keyspace that gets the keys.
    holder: String,
    /// Pinned to that keyspace, once it exists.
    client: Client,
}

/// Each step is recorded in the journal before the next one begins.
#[derive(Clone, Copy)]
enum Step {
    Prepare,
    Load,
    Rename,
}

/// Splits keyspaces into waves, and keeps their order.
pub(super) fn waves<'a, 'p>(all: &'a [&'p Planned]) -> Vec<&'a [&'p Planned]> {
    let is_small = |it: &Planned| it.bytes <= SMALL_BYTES && !it.is_in_place;
    let runs = all.chunk_by(|a, b| is_small(a) && is_small(b));
    runs.flat_map(|run| run.chunks(MAX_KEYSPACES)).collect()
}

impl Wave<'_> {
    async fn record(&self, client: &Client) -> Result<(), Error> {
        let entries = Vec::from_iter(self.parts.iter().map(|it| (&*it.planned.name, &it.entry)));
        if entries.is_empty() {
            Ok(())
        } else {
            journal::write(client, &entries).await
        }
    }

    /// Takes the result of each keyspace's step, and leaves out those that have failed.
    fn sort_out(&mut self, results: Vec<Result<(), Error>>) {
        for (part, result) in std::mem::take(&mut self.parts).into_iter().zip(results) {
            match result {
                Ok(()) => self.parts.push(part),
                Err(_) if self.failure.is_some() => {}
                Err(Error::Cluster(error)) if error.is_keyspace_changed() => {
                    self.failure = Some(displaced(part.planned))
                }
                Err(error) => self.failure = Some(error),
            }
        }
    }
}

impl Restore {
    /// Returns the [last loss](Entry::last_loss) of each keyspace.
    pub(super) async fn restore_wave<'a>(
        &self,
        keyspaces: &[&'a Planned],
        throttle: &Arc<Throttle>,
    ) -> Result<Vec<(&'a Planned, Epoch)>, Error> {
        let mut wave = Wave {
            parts: Vec::new(),
            failure: None,
        };
        for &planned in keyspaces {
            let holder = if planned.is_in_place {
                planned.name.clone()
            } else {
                planned.entry.temporary(&planned.name)
            };
            wave.parts.push(Part {
                planned,
                entry: planned.entry.clone(),
                holder,
                client: self.client.clone(),
            });
        }
        // The question and the other keyspaces may have taken hours since the plan.
        wave.record(&self.client).await?;
        for step in [Step::Prepare, Step::Load, Step::Rename] {
            let mut steps = Vec::new();
            for part in &mut wave.parts {
                steps.push(match step {
                    Step::Prepare => boxed(self.begin(part)),
                    Step::Load => boxed(self.load(part, throttle)),
                    Step::Rename => boxed(self.rename(part)),
                });
            }
            let results = join_all(steps).await;
            wave.sort_out(results);
            wave.record(&self.client).await?;
        }
        let losses = wave.parts.iter().map(|it| (it.planned, it.entry.last_loss));
        wave.failure.map_or(Ok(losses.collect()), Err)
    }

    async fn begin(&self, part: &mut Part<'_>) -> Result<(), Error> {
        let planned = part.planned;
        if planned.is_in_place && planned.start == Start::Anew {
            if !self.is_empty(&planned.name).await? {
                return Err(Error::Exists(vec![planned.name.clone()]));
            }
            part.entry.began = Some(self.client.draw_op_id());
        }
        part.client = Box::pin(self.prepare(planned, &part.holder)).await?;
        let id = part.client.keyspace_id();
        if id != part.entry.keyspace {
            (part.entry.keyspace, part.entry.next) = (id, 0);
        }
        Ok(())
    }

    async fn load(&self, part: &mut Part<'_>, throttle: &Arc<Throttle>) -> Result<(), Error> {
        let (planned, client) = (part.planned, &part.client);
        let mut load = Load {
            client: client.clone(),
            store: self.store.clone(),
            progress: self.progress.clone(),
            throttle: throttle.clone(),
            keeps_present: planned.is_in_place,
            deleted_after: planned.entry.began.filter(|_| planned.is_in_place),
        };
        let (entry, period) = (&mut part.entry, self.options.checkpoint_period);
        let mut has_keys = entry.next > 0;
        loop {
            let last_loss = journal::last_loss(client);
            if std::mem::replace(&mut entry.last_loss, last_loss) != last_loss && has_keys {
                entry.next = 0;
                self.progress.note(format!(
                    "the cluster has lost a replica, so all keys of `{}` are restored again",
                    planned.name
                ));
            }
            Box::pin(load.clone().run(planned, entry, period)).await?;
            Box::pin(self.restore_cors(planned, client)).await?;
            retry(|| client.refresh_topology()).await?;
            if journal::last_loss(client) == last_loss {
                break;
            }
            has_keys = true;
            load.deleted_after = entry.began.filter(|_| planned.is_in_place);
            self.progress.add_steps(Load::STEPS);
        }
        retry(|| client.alter_keyspace_with(&part.holder, &planned.fitted.last)).await?;
        part.entry.is_partial = false;
        Ok(())
    }

    async fn rename(&self, part: &mut Part<'_>) -> Result<(), Error> {
        let name = &part.planned.name;
        if !part.planned.is_in_place
            && let Err(error) = retry(|| part.client.rename_keyspace(&part.holder, name)).await
        {
            // An attempt whose answer was lost may have renamed it.
            match self.id_of(name).await? {
                found if found == part.entry.keyspace => {}
                Some(_) => return Err(Error::Exists(vec![name.clone()])),
                None => return Err(error.into()),
            }
        }
        part.entry.is_done = true;
        Ok(())
    }

    /// Creates or alters the keyspace that gets the keys. Returns a client that is pinned to it, so
    /// that no later step reaches another keyspace that takes its name.
    async fn prepare(&self, planned: &Planned, holder: &str) -> Result<Client, Error> {
        let first = &planned.fitted.first;
        let mut topology = retry(|| self.client.refresh_topology()).await?;
        let (client, mut entry) = (self.client.in_keyspace(holder), planned.entry.clone());
        let is_new = topology.keyspace_named(holder).is_none();
        if is_new {
            retry(|| client.create_keyspace_with(holder, first)).await?;
            topology = retry(|| client.refresh_topology()).await?;
            entry.keyspace = None;
        }
        let client = match topology.keyspace_named(holder) {
            Some(it) if planned.is_in_place || self.is_own(it, &entry).await? => {
                client.pinned_to(it.id)
            }
            _ => return Err(displaced(planned)),
        };
        if !is_new {
            retry(|| client.alter_keyspace_with(holder, first)).await?;
        }
        Ok(client)
    }

    async fn id_of(&self, keyspace: &str) -> Result<Option<KeyspaceId>, Error> {
        let topology = retry(|| self.client.refresh_topology()).await?;
        Ok(topology.keyspace_named(keyspace).map(|it| it.id))
    }
}

fn displaced(planned: &Planned) -> Error {
    let holder = planned.entry.temporary(&planned.name);
    Error::Overtaken(format!(
        "the keyspace `{holder}` was dropped or renamed meanwhile"
    ))
}
