//! A command on several keys, as separate reads and writes.

use std::mem::take;

use dunlin_client::{Error, Level, boxed, join_all};
use tokio::time::Instant;

use super::snapshot::Snapshot;
use super::target::Target;
use super::updates::{RETRY_FOR, change, out_of_time, write_back};
use crate::command::Request;
use crate::failure::partial;
use crate::memory::Lease;
use crate::resp::Reply;

impl Target {
    /// Reads all keys, and writes each changed one unless somebody else has changed it since.
    pub(crate) async fn split(&self, request: &Request, lease: &mut Lease) -> Result<Reply, Reply> {
        let (target, deadline) = (&self.pinned(), Instant::now() + RETRY_FOR);
        let level = if request.writes {
            Level::Serial.into()
        } else {
            self.read_level
        };
        'attempts: while Instant::now() < deadline {
            let reads = Vec::from_iter(request.keys.iter().map(|key| {
                let get = target.client.get_stream(key.clone()).consistency(level);
                boxed(Snapshot::read(Box::new(get), target))
            }));
            let mut snapshots: Vec<_> = Result::from_iter(join_all(reads).await)?;
            if request.renames() {
                snapshots[0].complete(target).await?;
            }
            let mut states = Vec::from_iter(snapshots.iter_mut().map(|it| take(&mut it.state)));
            let reply = request.apply(&mut states, &target.context)?;
            let (mut own, mut has_written) = (Lease::default(), false);
            own.add(&target.budget, reply.weight(0))?;
            // A move names its destination last, which must be durable before the source changes.
            for ((key, mut snapshot), state) in request.keys.iter().zip(snapshots).zip(states).rev()
            {
                snapshot.state = state;
                let write = if request.replaces(key) {
                    change
                } else {
                    write_back
                };
                let Some(write) = write(key, snapshot, target) else {
                    continue;
                };
                match target.decide(write).await {
                    Ok(_) => has_written = true,
                    Err(error) if has_written => return Err(partial(error.into())),
                    Err(Error::Precondition { .. }) => continue 'attempts,
                    Err(error) => return Err(error.into()),
                }
            }
            lease.absorb(own);
            return Ok(reply);
        }
        Err(out_of_time().into())
    }
}
