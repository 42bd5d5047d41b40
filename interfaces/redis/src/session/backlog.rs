//! Group commit: pipelined writes that would wait for each other share one transaction.
//!
//! They take effect at one instant, which keeps their order. A group has one brief attempt. If that
//! definitely fails, its commands run one by one, so each gets the reply that it would get alone.

use std::collections::{BTreeSet, VecDeque};
use std::io;

use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_protocol::transaction::{MAX_BYTES, MAX_KEYS};
use tokio::time::Instant;

use super::Session;
use crate::command::{Command, Kind};
use crate::memory::Lease;
use crate::resp::Reply;
use crate::store::{Step, Transaction, Watched};

const MAX_COMMANDS: usize = 256;
/// Fewer writes in sequence are as fast as a transaction.
const MIN_WRITES: usize = 8;
/// Maximum number of groups in flight at a node. A group doubles the Paxos rounds of its writes,
/// which does not pay once many connections keep the cluster busy.
pub(super) const MAX_GROUPS: usize = 4;
/// After a failed group, a connection forms none for this many times as long as it has lost.
const BACKOFF_FACTOR: u32 = 8;

/// The commands after the wave. They are admitted only when their turn comes.
#[derive(Default)]
pub(super) struct Backlog {
    requests: VecDeque<(&'static Command, Vec<Bytes>)>,
    resumes_at: Option<Instant>,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

impl Session {
    pub(super) fn may_group(&self) -> bool {
        self.target().allows_groups()
            && self
                .backlog
                .resumes_at
                .is_none_or(|it| it <= Instant::now())
            && self.check_atomic().is_ok()
    }

    pub(super) async fn defer(
        &mut self,
        command: &'static Command,
        words: &[Bytes],
    ) -> io::Result<()> {
        self.backlog.requests.push_back((command, words.to_vec()));
        if self.backlog.requests.len() == MAX_COMMANDS {
            boxed(self.advance_backlog()).await?;
        }
        Ok(())
    }

    /// Commits the first commands as a group, or else passes at least one on to the wave.
    pub(super) async fn advance_backlog(&mut self) -> io::Result<()> {
        let steps = self.plan_group().await;
        let count = steps.len().max(1);
        if steps.chunk_by(|a, b| a.0 == b.0).count() >= MIN_WRITES && self.may_group() {
            self.run_wave().await?;
            self.socket.flush_if_late().await?;
            let lease = &mut Lease::default();
            if let Some(replies) = boxed(self.commit_group(steps, lease)).await {
                self.backlog.requests.drain(..count);
                for reply in replies {
                    self.reply(reply).await?;
                }
                return self.socket.flush_if_late().await;
            }
        }
        for (command, words) in Vec::from_iter(self.backlog.requests.drain(..count)) {
            self.join_wave(command, &words, false).await?;
        }
        Ok(())
    }

    /// Returns the steps of as many commands as can share a transaction.
    async fn plan_group(&mut self) -> Vec<(Bytes, Step)> {
        let (mut steps, mut keys, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
        while let Some(&(command, _)) = self.backlog.requests.get(steps.len())
            && self.admit(command).await.is_ok()
        {
            let words = &self.backlog.requests[steps.len()].1;
            let Ok((key, step)) = self.step(command, words) else {
                break;
            };
            bytes += words.iter().map(Bytes::len).sum::<usize>();
            // A claim would turn a read into two writes, and make its key serial.
            let only_reads = keys.insert(key.clone()) && step.kind() == Kind::Read;
            if only_reads || keys.len() > MAX_KEYS || bytes > MAX_BYTES / 4 {
                break;
            }
            steps.push((key.clone(), step));
        }
        steps
    }

    /// Returns a reply for each step, or `None` if none of them has had an effect.
    async fn commit_group(
        &mut self,
        steps: Vec<(Bytes, Step)>,
        lease: &mut Lease,
    ) -> Option<Vec<Reply>> {
        let _slot = self.service.groups.try_acquire().ok()?;
        let (count, began) = (steps.len(), Instant::now());
        let group = Transaction::new(steps, Watched::new()).ok()?;
        match group
            .try_once(self.target(), &self.service.updates, lease)
            .await
        {
            Ok(Some(Reply::Array(replies))) => Some(replies),
            Err(error) if error.is_indefinite() => Some(vec![error.into(); count]),
            _ => {
                self.backlog.resumes_at = Some(Instant::now() + began.elapsed() * BACKOFF_FACTOR);
                None
            }
        }
    }
}
