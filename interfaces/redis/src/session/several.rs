//! The commands on several keys, none of which is atomic.

use bytes::Bytes;
use dunlin_client::{Error, boxed};
use dunlin_front::{AuditEntry, authorize};
use dunlin_protocol::{Key, Right, Rights};

use super::Session;
use crate::command::{Command, Fold, Glob, Keyword, Request, SYNTAX, ScanOptions, Whole};
use crate::failure::partial;
use crate::memory::{FREE_LEN, Lease};
use crate::resp::Reply;
use crate::store::{Step, Target};

pub(super) fn check_flush_mode(words: &[Bytes]) -> Result<(), Reply> {
    match words {
        [] => Ok(()),
        [mode] if matches!(Keyword::of(mode).as_str(), "sync" | "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}

impl Session {
    pub(super) fn check_split(&self) -> Result<(), Reply> {
        self.config.splits.then_some(()).ok_or(Reply::error(
            "CROSSSLOT Keys in request don't hash to the same slot: Dunlin is atomic for one key. \
             With redis.cross_key = \"split\", it runs such requests key by key",
        ))
    }

    pub(super) async fn each_key(
        &mut self,
        command: &Command,
        fold: Fold,
        words: &[Bytes],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let (parts, now) = (fold.parts(words)?, self.target().context.now);
        if fold == Fold::Pairs && parts.clone().any(|it| it[0] != words[1]) {
            self.check_split()?;
        }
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
        self.check_split()?;
        self.target().split(&request, lease).await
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
            Whole::Rename | Whole::RenameIfAbsent => {
                if words[1] != words[2] {
                    self.check_split()?;
                }
                let replaces = which == Whole::Rename;
                let has_moved = self.target().rename(&words[1], &words[2], replaces).await?;
                Ok(if replaces {
                    Reply::OK
                } else {
                    Reply::flag(has_moved)
                })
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
                .pinned();
            boxed(client.resolve_keyspace()).await?;
            clients.push(client);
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
