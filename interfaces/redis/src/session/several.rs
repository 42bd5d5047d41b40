//! The commands on several keys.

use bytes::Bytes;
use dunlin_client::{Error, boxed};
use dunlin_front::{AuditEntry, authorize};
use dunlin_protocol::{Key, Right, Rights, Version};

use super::Session;
use crate::command::{Command, Fold, Glob, Keyword, Op, Request, SYNTAX, ScanOptions, Whole};
use crate::failure::partial;
use crate::memory::{FREE_LEN, Lease};
use crate::resp::Reply;
use crate::store::{Step, Target, Transaction, Watched};

pub(super) fn check_flush_mode(words: &[Bytes]) -> Result<(), Reply> {
    match words {
        [] => Ok(()),
        [mode] if matches!(Keyword::of(mode).as_str(), "sync" | "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}

impl Session {
    /// Fails unless requests can be atomic across keys.
    pub(super) fn check_atomic(&self) -> Result<(), Reply> {
        let needed = if self.config.splits || self.config.refuses {
            "redis.cross_key = \"atomic\""
        } else if self.host.client()?.cluster_version() < Version::TRANSACTIONS {
            "cluster version 4: run `dunlin upgrade finish`"
        } else {
            return Ok(());
        };
        let text = "CROSSSLOT Keys in request don't hash to the same slot";
        Err(Reply::Error(
            format!("{text}: atomicity across keys needs {needed}").into(),
        ))
    }

    /// Returns the reply to each step. Any other reply to `EXEC` is the error.
    pub(super) async fn run_atomically(
        &mut self,
        steps: Vec<(Bytes, Step)>,
        watched: Watched,
        lease: &mut Lease,
    ) -> Result<Vec<Reply>, Reply> {
        self.check_atomic()?;
        let transaction = Transaction::new(steps, watched)?;
        let (updates, may_write) = (&self.service.updates, self.check(Right::Write).is_ok());
        let target = self.target();
        match boxed(transaction.run(target, updates, may_write, lease)).await? {
            Reply::Array(replies) => Ok(replies),
            other => Err(other),
        }
    }

    /// Runs the steps of one command atomically.
    pub(super) async fn run_command(
        &mut self,
        steps: Vec<(Bytes, Step)>,
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let replies = self.run_atomically(steps, Watched::new(), lease).await?;
        Ok(Fold::Single.join(replies))
    }

    pub(super) async fn each_key(
        &mut self,
        command: &Command,
        fold: Fold,
        words: &[Bytes],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let (parts, now) = (fold.parts(words)?, self.target().context.now);
        for part in parts.clone() {
            Key::new(part[0].clone()).map_err(Error::from)?;
        }
        let writes = command.right == Some(Right::Write);
        let step = |part| {
            Step::Op(
                command
                    .parse(part, now)
                    .expect("a key or a pair has no options"),
            )
        };
        if fold == Fold::Pairs && !self.config.splits && parts.clone().any(|it| it[0] != words[1]) {
            let steps = parts.map(|part| (part[0].clone(), step(part))).collect();
            return self.run_command(steps, lease).await;
        }
        let mut steps = parts.map(|part| (&part[0], step(part)));
        Ok(fold.join(self.run_unordered(&mut steps, writes, lease).await?))
    }

    pub(super) async fn collections(
        &mut self,
        command: &Command,
        words: &[Bytes],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let request = Request::new(command, words)?;
        if self.config.splits && !request.only_creates() {
            return self.target().split(&request, lease).await;
        }
        let key = request.keys[0].clone();
        let step = Step::Op(Op::Collection(request.into()));
        self.run_command(vec![(key, step)], lease).await
    }

    /// Runs the parts of one command, and stops after the first wave in which a part fails.
    pub(super) async fn run_unordered(
        &mut self,
        steps: &mut (dyn ExactSizeIterator<Item = (&Bytes, Step)> + Send),
        writes: bool,
        lease: &mut Lease,
    ) -> Result<Vec<Reply>, Reply> {
        let count = steps.len();
        // All parts must reach the same keyspace, whatever is renamed meanwhile.
        let target = &if count > 1 {
            self.target().pinned()
        } else {
            self.target().clone()
        };
        let (mut replies, mut next) = (Vec::with_capacity(count), steps.next());
        while next.is_some() {
            while let Some((key, step)) = next.take() {
                if let Err(step) = self.wave.push(key, step, target, true) {
                    next = Some((key, step));
                    break;
                }
                next = steps.next();
            }
            self.wave.run(target, &self.service.updates).await;
            while let Some(mut reply) = self.wave.next(target).await {
                if !writes
                    && let Err(error) = lease.add(&self.socket.budget, reply.weight(FREE_LEN))
                {
                    reply = error.into();
                }
                if let Reply::Error(_) = reply {
                    self.wave.clear();
                    return Err(if writes && count > 1 {
                        partial(reply)
                    } else {
                        reply
                    });
                }
                // A write that was applied must not fail for lack of memory.
                self.wave.hand_over(lease);
                replies.push(reply);
            }
        }
        Ok(replies)
    }

    pub(super) async fn whole(
        &mut self,
        which: Whole,
        words: &[Bytes],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let service = self.service.clone();
        match which {
            Whole::Count => self.target().count().await,
            Whole::Keys => self.target().keys(&Glob::new(&words[1])?, lease).await,
            Whole::Scan => {
                self.target()
                    .scan(
                        &ScanOptions::parse(&words[1..], "scan")?,
                        &service.cursors,
                        lease,
                    )
                    .await
            }
            Whole::Flush => self.flush(&[self.keyspace().to_owned()], &words[1..]).await,
            Whole::FlushAll => {
                self.flush(&self.config.clone().databases, &words[1..])
                    .await
            }
        }
    }

    async fn flush(&mut self, keyspaces: &[String], mode: &[Bytes]) -> Result<Reply, Reply> {
        check_flush_mode(mode)?;
        let mut own = None;
        if self.level() == Some(dunlin_client::Consistency::Session) {
            self.refresh_target().await?;
            own = self.target.as_ref().map(|it| it.client.clone());
        }
        let (by, host, token) = (self.identity(), &*self.host, self.chosen.token.as_deref());
        let audit =
            |keyspace| AuditEntry::begin("redis", "keyspace.flush", keyspace, &by, host.address());
        let check = |keyspace| {
            let rights = if host.is_open() {
                Rights::all()
            } else {
                host.rights(token).unwrap_or_default()
            };
            authorize(&rights, keyspace, Right::Admin)
        };
        let fail = |entry: AuditEntry, error: Error| {
            entry.fail(error.status().code(), &error.to_string());
            Reply::from(error)
        };
        let mut clients = Vec::new();
        for keyspace in keyspaces {
            check(keyspace).map_err(|error| fail(audit(keyspace), error))?;
            let client = host
                .client()?
                .without_session()
                .in_keyspace(keyspace)
                .refusing_merging()
                .pinned();
            boxed(client.resolve_keyspace())
                .await
                .map_err(|error| fail(audit(keyspace), error))?;
            clients.push(
                own.iter()
                    .fold(client, dunlin_client::Client::in_session_of),
            );
        }
        for (keyspace, client) in keyspaces.iter().zip(clients) {
            let target = Target::new(
                client,
                self.socket.budget.clone(),
                self.level(),
                &self.config,
            );
            let entry = audit(keyspace);
            match boxed(target.flush(&|| check(keyspace).is_ok())).await {
                Ok(()) => entry.succeed(),
                Err(error) => {
                    // Some keys may be gone, so this is no refusal.
                    entry.fail(
                        dunlin_client::Status::OutcomeUnknown.code(),
                        &error.to_string(),
                    );
                    return Err(partial(error.into()));
                }
            }
        }
        Ok(Reply::OK)
    }
}
