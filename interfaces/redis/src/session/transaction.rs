//! `MULTI`, `WATCH` and `EXEC`. The commands on one key become one atomic step.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Error, boxed};
use dunlin_protocol::{Key, Right};
use twox_hash::XxHash3_64;

use super::Session;
use super::scripting::{check_one_key, split_keys};
use crate::command::{COMMANDS, Command, Fold, Form, Kind, Local, Request, is_over_limit};
use crate::memory::Lease;
use crate::resp::{ARGUMENT_BYTES, Reply};
use crate::script::{Call, MAX_TOTAL_TIME, TOO_LATE};
use crate::store::{Revision, Step};

const WATCHES_ANOTHER: Reply = Reply::error(
    "CROSSSLOT Dunlin is atomic for one key, so WATCH and its transaction must use the same one",
);

/// The commands since `MULTI`.
#[derive(Default)]
pub(super) struct Queue {
    requests: Vec<(&'static Command, Vec<Bytes>)>,
    lease: Lease,
    is_doomed: bool,
}

pub(super) struct Watch {
    database: usize,
    key: Bytes,
    revision: Revision,
}

/// Redis never refuses a `WATCH`, so some clients ignore its reply. Others return the connection to
/// their pool without `UNWATCH`. So it dooms the next transaction only if one of its keys is used.
#[derive(Default)]
pub(super) struct RefusedWatch {
    hashes: Vec<u64>,
    is_relied_on: bool,
}

impl RefusedWatch {
    const MAX_KEYS: usize = 64;

    pub(super) fn add(&mut self, keys: &[Bytes]) {
        self.is_relied_on |= self.hashes.len() + keys.len() > Self::MAX_KEYS;
        let hashes = keys.iter().map(|it| XxHash3_64::oneshot(it));
        self.hashes
            .extend(hashes.take(Self::MAX_KEYS - self.hashes.len()));
    }

    /// Forgets a key that is watched after all.
    fn remove(&mut self, key: &[u8]) {
        self.hashes.retain(|it| *it != XxHash3_64::oneshot(key));
    }

    pub(super) fn note_use(&mut self, words: &[Bytes]) {
        let is_watched = |it: &Bytes| self.hashes.contains(&XxHash3_64::oneshot(it));
        self.is_relied_on |= !self.hashes.is_empty() && words.iter().any(is_watched);
    }
}

/// Where the reply to a queued command comes from.
enum Source<'a> {
    Error(Reply),
    /// The next reply of each of these keys.
    Keys(Fold, Vec<&'a Bytes>),
    Local(Local, &'a [Bytes]),
    Keyless(Arc<Call>),
}

type Steps<'a> = BTreeMap<&'a Bytes, Vec<Step>>;

impl Queue {
    pub(super) fn bytes(&self) -> usize {
        self.lease.used()
    }

    pub(super) fn doom(&mut self) {
        *self = Self {
            is_doomed: true,
            ..Self::default()
        };
    }
}

impl Session {
    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> Result<(), Reply> {
        let database = self.chosen.database;
        let watched = self
            .chosen
            .watch
            .as_ref()
            .map_or((database, &keys[0]), |it| (it.database, &it.key));
        if keys.iter().any(|it| (database, it) != watched) {
            return Err(WATCHES_ANOTHER);
        }
        if self.chosen.watch.is_none() {
            let revision = Revision::read(&keys[0], self.target()).await?;
            self.chosen.refused_watch.remove(&keys[0]);
            let key = Bytes::copy_from_slice(&keys[0]);
            (self.chosen.watch, self.basis) = (
                Some(Watch {
                    database,
                    key,
                    revision,
                }),
                None,
            );
        }
        Ok(())
    }

    pub(super) fn end_transaction(&mut self) {
        (self.chosen.queue, self.chosen.refused_watch) = (None, RefusedWatch::default());
        if self.chosen.watch.take().is_some() {
            self.basis = None;
        }
    }

    /// Queues a command. What Redis would run and Dunlin cannot is refused now, so that the rest of
    /// the transaction does not run without it.
    pub(super) fn enqueue(
        &mut self,
        command: &'static Command,
        words: &[Bytes],
    ) -> Result<(), Reply> {
        if let Form::Script {
            is_named: true,
            may_write,
        } = command.form
            && let Some(source) = self.scripts()?.find(&words[1])
        {
            // The cache may lose the script before `EXEC`.
            let name = Bytes::from_static(if may_write { b"eval" } else { b"eval_ro" });
            let words = [&[name, source], &words[2..]].concat();
            return self.enqueue(&COMMANDS[Command::index_of(&words)?], &words);
        }
        match command.form {
            Form::Control(_) | Form::Whole(_) => {
                return Err(Reply::err(format_args!(
                    "Command '{}' not allowed inside a transaction",
                    command.name
                )));
            }
            Form::Keyed(fold @ Fold::AtomicPairs, _) => drop(fold.parts(words)?),
            Form::Script { .. } => {
                self.scripts()?;
                check_one_key(split_keys(words).unwrap_or_default().0)?;
            }
            Form::Collection(..) => match Request::new(command, words) {
                Ok(request) => drop(request.into_op()?),
                Err(error) if is_over_limit(&error) => return Err(error),
                Err(_) => {}
            },
            Form::Keyed(..) | Form::Local(_) => {}
        }
        let most = self.limits().request_bytes;
        if let Some(queue) = self.chosen.queue.as_mut().filter(|it| !it.is_doomed) {
            let bytes = words.iter().map(|it| it.len() + ARGUMENT_BYTES).sum();
            if queue.bytes() + bytes > most {
                return Err(Reply::err(format_args!(
                    "transaction exceeds maximum allowed size ({most} bytes)"
                )));
            }
            queue.lease.add(&self.socket.budget, bytes)?;
            queue.requests.push((command, words.to_vec()));
        }
        Ok(())
    }

    pub(super) async fn execute(&mut self, lease: &mut Lease) -> Result<Reply, Reply> {
        let queue = self
            .chosen
            .queue
            .take()
            .ok_or(Reply::error("ERR EXEC without MULTI"))?;
        lease.absorb(queue.lease);
        let reply = if queue.is_doomed {
            Err(Reply::error(
                "EXECABORT Transaction discarded because of previous errors.",
            ))
        } else if self.chosen.refused_watch.is_relied_on {
            Err(Reply::error(
                "EXECABORT Transaction discarded because its WATCH was refused.",
            ))
        } else {
            boxed(self.run_queued(&queue.requests, lease)).await
        };
        self.end_transaction();
        reply
    }

    async fn run_queued(
        &mut self,
        requests: &[(&'static Command, Vec<Bytes>)],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let needed = requests
            .iter()
            .filter_map(|(command, _)| command.right)
            .max();
        self.check(needed.unwrap_or(Right::Read))?;
        self.refresh_target().await?;
        let watch = self
            .chosen
            .watch
            .as_ref()
            .map(|it| (it.database, it.key.clone(), it.revision));
        let mut steps = Steps::new();
        let mut sources = Vec::with_capacity(requests.len());
        for (command, words) in requests {
            sources.push(
                self.plan(command, words, &mut steps)
                    .unwrap_or_else(Source::Error),
            );
        }
        if let Some((database, key, revision)) = &watch {
            steps.entry(key).or_default();
            if steps.len() > 1 || *database != self.chosen.database {
                return Err(WATCHES_ANOTHER);
            }
            if revision.was_interrupted(key, self.target()).await? {
                return Ok(Reply::NullArray);
            }
        } else if steps.len() > 1 {
            self.check_split()?;
        }
        let keys = Vec::from_iter(steps.keys().copied());
        for key in &keys {
            Key::new(Bytes::clone(key)).map_err(Error::from)?;
        }
        let writes = steps.values().flatten().any(|it| it.kind() != Kind::Read);
        let watched = watch.as_ref().map(|it| it.2);
        let steps = Vec::from_iter(
            steps
                .into_iter()
                .map(|(key, all)| (key, Step::Transaction(all.into(), watched))),
        );
        let mut of_keys = BTreeMap::new();
        for (reply, key) in self
            .run_unordered(&mut steps.into_iter(), writes, lease)
            .await?
            .into_iter()
            .zip(keys)
        {
            let Reply::Array(replies) = reply else {
                return Ok(reply);
            };
            of_keys.insert(key, replies.into_iter());
        }
        let mut replies = Vec::with_capacity(sources.len());
        let began = tokio::time::Instant::now();
        for source in sources {
            let reply = match source {
                Source::Error(error) => Err(error),
                Source::Keys(fold, keys) => Ok(fold.join(
                    keys.iter()
                        .filter_map(|it| of_keys.get_mut(it)?.next())
                        .collect(),
                )),
                Source::Local(which, words) => self.local(which, words, lease).await,
                Source::Keyless(_) if began.elapsed() > MAX_TOTAL_TIME => Err(TOO_LATE),
                Source::Keyless(call) => self.run_keyless(call, lease).await,
            };
            replies.push(reply.unwrap_or_else(|error| error));
        }
        Ok(Reply::Array(replies))
    }

    /// Adds the steps of a queued command. As in Redis, a wrong argument fails only that command.
    fn plan<'a>(
        &self,
        command: &Command,
        words: &'a [Bytes],
        steps: &mut Steps<'a>,
    ) -> Result<Source<'a>, Reply> {
        match command.form {
            Form::Local(which) => Ok(Source::Local(which, words)),
            Form::Collection(..) => {
                let (key, op) = command.single(words, self.target().context.now)?;
                steps.entry(key).or_default().push(Step::Op(op));
                Ok(Source::Keys(Fold::Single, vec![key]))
            }
            Form::Keyed(fold, _) => {
                let mut keys = Vec::new();
                for part in fold.parts(words)? {
                    let op = command.parse(part, self.target().context.now)?;
                    steps
                        .entry(&part[0])
                        .or_insert_with(|| Vec::with_capacity(1))
                        .push(Step::Op(op));
                    keys.push(&part[0]);
                }
                Ok(Source::Keys(fold, keys))
            }
            _ => {
                let call = self.call(command, words)?;
                if call.keys.is_empty() {
                    return Ok(Source::Keyless(call));
                }
                steps.entry(&words[3]).or_default().push(Step::Script(call));
                Ok(Source::Keys(Fold::Single, vec![&words[3]]))
            }
        }
    }
}
