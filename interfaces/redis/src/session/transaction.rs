//! `MULTI`, `WATCH` and `EXEC`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_client::{Error, boxed, join_all};
use dunlin_protocol::{Key, Right};
use twox_hash::XxHash3_64;

use super::Session;
use super::scripting::{has_several_keys, split_keys};
use crate::command::{
    COMMANDS, Command, Fold, Form, Kind, Local, Request, distinct, is_over_limit,
};
use crate::memory::Lease;
use crate::resp::{ARGUMENT_BYTES, Reply};
use crate::script::{Call, MAX_TOTAL_TIME, TOO_LATE};
use crate::store::{Revision, Step, Transaction, Watched};

const WATCHES_ANOTHER: Reply =
    Reply::error("CROSSSLOT WATCH and its transaction must use the same database");

/// The commands since `MULTI`.
#[derive(Default)]
pub(super) struct Queue {
    requests: Vec<(&'static Command, Vec<Bytes>)>,
    lease: Lease,
    is_doomed: bool,
}

pub(super) struct Watch {
    database: usize,
    revisions: Watched,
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
    Known(Reply),
    /// The replies to this many steps.
    Steps(Fold, usize),
    Local(Local, &'a [Bytes]),
    Keyless(Arc<Call>),
}

/// Each step with its first key.
type Steps = Vec<(Bytes, Step)>;

impl Queue {
    pub(super) fn bytes(&self) -> usize {
        self.lease.used()
    }

    fn flushes_scripts(&self) -> bool {
        self.requests.iter().any(|(command, words)| {
            matches!(command.form, Form::Local(Local::Script))
                && words[1].eq_ignore_ascii_case(b"flush")
        })
    }

    pub(super) fn doom(&mut self) {
        *self = Self {
            is_doomed: true,
            ..Self::default()
        };
    }
}

impl Session {
    fn watched(&self) -> Result<Watched, Reply> {
        match &self.chosen.watch {
            Some(watch) if watch.database != self.chosen.database => Err(WATCHES_ANOTHER),
            Some(watch) => Ok(watch.revisions.clone()),
            None => Ok(Watched::new()),
        }
    }

    pub(super) async fn watch(&mut self, keys: &[Bytes]) -> Result<(), Reply> {
        let (database, mut revisions) = (self.chosen.database, self.watched()?);
        let mut keys = distinct(revisions.keys().chain(keys))?;
        if keys.len() > 1 {
            self.check_atomic()?;
        }
        keys.retain(|it| !revisions.contains_key(it));
        let target = self.target();
        let reads = Vec::from_iter(keys.iter().map(|it| boxed(Revision::read(it, target))));
        let read: Vec<_> = Result::from_iter(join_all(reads).await)?;
        for (key, revision) in keys.iter().zip(read) {
            self.chosen.refused_watch.remove(key);
            revisions.insert(Bytes::copy_from_slice(key), revision);
        }
        (self.chosen.watch, self.basis) = (
            Some(Watch {
                database,
                revisions,
            }),
            None,
        );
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
            && !self
                .chosen
                .queue
                .as_ref()
                .is_some_and(Queue::flushes_scripts)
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
            Form::Script { .. } => {
                self.scripts()?;
                if has_several_keys(words) {
                    self.check_atomic()?;
                    distinct(split_keys(words)?.0)?;
                }
            }
            Form::Collection(..) => match Request::new(command, words) {
                Ok(request) if request.keys.len() > 1 => self.check_atomic()?,
                Err(error) if is_over_limit(&error) => return Err(error),
                _ => {}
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
        let watched = self.watched()?;
        let is_script = |it: &(&Command, _)| matches!(it.0.form, Form::Local(Local::Script));
        if !watched.is_empty() && requests.iter().any(is_script) {
            // These run before the steps, and so before a watch could stop them.
            self.run_steps(Steps::new(), watched.clone(), lease).await?;
        }
        let mut steps = Steps::new();
        let mut sources = Vec::with_capacity(requests.len());
        for (command, words) in requests {
            let source = match command.form {
                // The scripts that follow depend on it.
                Form::Local(Local::Script) => self
                    .local(Local::Script, words, lease)
                    .await
                    .map(Source::Known),
                _ => self.plan(command, words, &mut steps),
            };
            sources.push(source.unwrap_or_else(Source::Known));
        }
        let mut of_steps = self.run_steps(steps, watched, lease).await?.into_iter();
        let mut replies = Vec::with_capacity(sources.len());
        let began = tokio::time::Instant::now();
        for source in sources {
            let reply = match source {
                Source::Known(reply) => Ok(reply),
                Source::Steps(fold, count) => {
                    Ok(fold.join(of_steps.by_ref().take(count).collect()))
                }
                Source::Local(which, words) => self.local(which, words, lease).await,
                Source::Keyless(_) if began.elapsed() > MAX_TOTAL_TIME => Err(TOO_LATE),
                Source::Keyless(call) => self.run_keyless(call, lease).await,
            };
            replies.push(reply.unwrap_or_else(|error| error));
        }
        Ok(Reply::Array(replies))
    }

    async fn run_steps(
        &mut self,
        steps: Steps,
        watched: Watched,
        lease: &mut Lease,
    ) -> Result<Vec<Reply>, Reply> {
        let mut keys = steps.iter().map(|it| &it.0).chain(watched.keys());
        let has_several = keys.next().is_some_and(|first| keys.any(|it| it != first));
        let is_atomic = has_several && !(self.config.splits && watched.is_empty())
            || steps.iter().any(|(key, step)| step.keys(key).len() > 1);
        if is_atomic {
            boxed(self.run_atomically(steps, watched, lease)).await
        } else {
            boxed(self.run_by_key(steps, watched, lease)).await
        }
    }

    /// Like [`run_atomically`](Self::run_atomically), with a transaction for each key. A watched
    /// key must be the only one.
    async fn run_by_key(
        &mut self,
        steps: Steps,
        watched: Watched,
        lease: &mut Lease,
    ) -> Result<Vec<Reply>, Reply> {
        let mut groups = BTreeMap::new();
        for (key, revision) in &watched {
            if revision.was_interrupted(key, self.target()).await? {
                return Err(Reply::NullArray);
            }
            groups.insert(key, Steps::new());
        }
        let writes = steps.iter().any(|it| it.1.kind() != Kind::Read);
        let order = Vec::from_iter(steps.iter().map(|it| it.0.clone()));
        for (key, step) in order.iter().zip(steps) {
            groups
                .entry(key)
                .or_insert_with(|| Vec::with_capacity(1))
                .push(step);
        }
        let (keys, mut steps) = (Vec::from_iter(groups.keys().copied()), Vec::new());
        for (key, group) in groups {
            Key::new(key.clone()).map_err(Error::from)?;
            let transaction = Transaction::new(group, watched.clone())?;
            steps.push((key, Step::Transaction(transaction.into())));
        }
        let mut of_keys = BTreeMap::new();
        let replies = self
            .run_unordered(&mut steps.into_iter(), writes, lease)
            .await?;
        for (reply, key) in replies.into_iter().zip(keys) {
            let Reply::Array(replies) = reply else {
                return Err(reply);
            };
            of_keys.insert(key, replies.into_iter());
        }
        Ok(order
            .iter()
            .filter_map(|it| of_keys.get_mut(it)?.next())
            .collect())
    }

    /// Adds the steps of a queued command. As in Redis, a wrong argument fails only that command.
    fn plan<'a>(
        &self,
        command: &Command,
        words: &'a [Bytes],
        steps: &mut Steps,
    ) -> Result<Source<'a>, Reply> {
        match command.form {
            Form::Local(which) => Ok(Source::Local(which, words)),
            Form::Collection(..) => {
                let (key, op) = command.single(words, self.target().context.now)?;
                steps.push((key.clone(), Step::Op(op)));
                Ok(Source::Steps(Fold::Single, 1))
            }
            Form::Keyed(fold, _) => {
                let before = steps.len();
                for part in fold.parts(words)? {
                    let op = command.parse(part, self.target().context.now)?;
                    steps.push((part[0].clone(), Step::Op(op)));
                }
                Ok(Source::Steps(fold, steps.len() - before))
            }
            _ => {
                let call = self.call(command, words)?;
                if call.keys.is_empty() {
                    return Ok(Source::Keyless(call));
                }
                steps.push((words[3].clone(), Step::Script(call)));
                Ok(Source::Steps(Fold::Single, 1))
            }
        }
    }
}
