//! `Session`: the state of a connection, and the way that each command takes.
//!
//! Commands on one key join a wave. Any other command first waits for that wave: `control.rs` and
//! `local.rs` answer without the cluster, `several.rs` has the commands on several keys, and
//! `transaction.rs` has `MULTI`. Writes that cannot join the wave wait in `backlog.rs`.

mod access;
mod backlog;
mod control;
mod gate;
mod info;
mod local;
mod scripting;
mod service;
mod settings;
mod several;
mod sharing;
mod transaction;

use std::io;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use dunlin_client::{Consistency, Topology, boxed};
use dunlin_front::Gate;
use dunlin_protocol::{Key, Rights};
use tokio::sync::watch;

use self::backlog::Backlog;
pub use self::service::Service;
use self::transaction::{Queue, RefusedWatch, Watch};
use crate::command::{COMMANDS, Command, Control, Fold, Form, Keys, Kind, Request};
use crate::config::Config;
use crate::host::Host;
use crate::memory::Lease;
use crate::resp::{Dialect, Limits, Reply};
use crate::socket::{PIECE, Socket};
use crate::store::{Step, Target, Wave};

/// Enough for `HELLO` with a token.
const STRANGER_LIMITS: Limits = Limits {
    argument_len: 16 << 10,
    request_bytes: 32 << 10,
};
/// A request with many arguments may have this size, however short values must be. That is enough
/// to delete what `KEYS` can return with the default memory.
const LEAST_REQUEST_BYTES: usize = 128 << 20;

pub(crate) struct Session {
    service: Arc<Service>,
    /// The settings as of the start of the wave.
    config: Arc<Config>,
    configs: watch::Receiver<Arc<Config>>,
    pub(crate) host: Box<dyn Host>,
    pub(crate) socket: Socket,
    pub(crate) has_quit: bool,
    pub(crate) gate: Option<Arc<dyn Gate>>,
    id: i64,
    chosen: Choices,
    /// The rights as of the start of the wave.
    rights: Option<Rights>,
    target: Option<Target>,
    /// The generation of the client and the topology from which the target was made.
    basis: Option<(u64, Weak<Topology>)>,
    wave: Wave,
    backlog: Backlog,
}

/// What `RESET` forgets.
struct Choices {
    dialect: Dialect,
    token: Option<String>,
    /// Whether the connection counts for its token or certificate.
    has_entered: bool,
    database: usize,
    consistency: Option<Consistency>,
    name: Option<Bytes>,
    queue: Option<Queue>,
    watch: Option<Watch>,
    refused_watch: RefusedWatch,
}

impl Choices {
    fn new() -> Self {
        Self {
            dialect: Dialect::Resp2,
            token: None,
            has_entered: false,
            database: 0,
            consistency: None,
            name: None,
            queue: None,
            watch: None,
            refused_watch: RefusedWatch::default(),
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.service.closed.fetch_add(1, Ordering::Relaxed);
    }
}

impl Session {
    pub(crate) fn new(service: Arc<Service>, host: Box<dyn Host>, socket: Socket) -> Self {
        let mut session = Self {
            id: service.next_id(),
            chosen: Choices::new(),
            // In this order, no change goes unnoticed.
            configs: service.settings.subscribe(),
            config: service.settings.get(),
            rights: host.is_open().then(Rights::all),
            service,
            host,
            socket,
            has_quit: false,
            gate: None,
            target: None,
            basis: None,
            wave: Wave::default(),
            backlog: Backlog::default(),
        };
        session.refresh_rights();
        session
    }

    pub(crate) fn limits(&self) -> Limits {
        let argument_len = self.config.max_value_len.max(Key::MAX_LEN);
        match self.rights {
            Some(_) => Limits {
                argument_len,
                request_bytes: argument_len.max(LEAST_REQUEST_BYTES) + PIECE,
            },
            None => STRANGER_LIMITS,
        }
    }

    /// Returns whether a transaction holds so much memory that its client must not pause.
    pub(crate) fn holds_memory(&self) -> bool {
        self.chosen
            .queue
            .as_ref()
            .is_some_and(|it| it.bytes() > PIECE)
    }

    /// Handles a request. Its reply may wait for [`finish_wave`](Self::finish_wave).
    pub(crate) async fn handle(&mut self, words: &[Bytes]) -> io::Result<()> {
        let command = match Command::index_of(words) {
            Ok(index) => {
                self.host.count_command(index);
                self.service.commands.fetch_add(1, Ordering::Relaxed);
                &COMMANDS[index]
            }
            Err(error) => return self.refuse(error).await,
        };
        if self.has_old_settings()
            && let Err(error) = boxed(self.refresh_settings(command)).await
        {
            self.has_quit = true;
            return self.refuse(error).await;
        }
        if command.name != "watch" {
            self.chosen.refused_watch.note_use(&words[1..]);
        }
        if let Form::Script { is_named, .. } = command.form {
            boxed(self.prepare_script(is_named, &words[1])).await;
        }
        let joins_wave = self.chosen.queue.is_none()
            && match command.form {
                Form::Keyed(fold, _) => {
                    fold == Fold::Single || fold == Fold::Sum && words.len() == 2
                }
                Form::Collection(keys, _) => {
                    keys == Keys::One
                        || Request::new(command, words).is_ok_and(|it| it.keys.len() == 1)
                }
                Form::Script { .. } => words[2] != "0" && !scripting::has_several_keys(words),
                _ => false,
            };
        if !joins_wave {
            return boxed(self.handle_alone(command, words)).await;
        }
        if !self.backlog.is_empty() || !self.join_wave(command, words, true).await? {
            boxed(self.defer(command, words)).await?;
        }
        Ok(())
    }

    /// Returns `false` if the command should begin a backlog instead.
    async fn join_wave(
        &mut self,
        command: &Command,
        words: &[Bytes],
        may_defer: bool,
    ) -> io::Result<bool> {
        // An empty wave takes any step, so this repeats at most once.
        loop {
            let (key, step) = match self
                .admit(command)
                .await
                .and_then(|()| self.step(command, words))
            {
                Ok(keyed) => keyed,
                Err(error) => {
                    self.run_wave().await?;
                    return self.reply(error).await.map(|()| true);
                }
            };
            let target = self.target.as_ref().expect("the command was admitted");
            let Err(step) = self.wave.push(key, step, target, false) else {
                return Ok(true);
            };
            if may_defer && step.kind() != Kind::Read && self.may_group() {
                return Ok(false);
            }
            self.run_wave().await?;
            self.socket.flush_if_late().await?;
        }
    }

    fn step<'a>(&self, command: &Command, words: &'a [Bytes]) -> Result<(&'a Bytes, Step), Reply> {
        if let Form::Script { .. } = command.form {
            let call = self.call(command, words)?;
            return Ok((&words[3], Step::Script(call)));
        }
        let (key, op) = command.single(words, self.target().context.now)?;
        Ok((key, Step::Op(op)))
    }

    async fn handle_alone(&mut self, command: &'static Command, words: &[Bytes]) -> io::Result<()> {
        use Control::{Discard, Exec, Quit, Reset};
        self.finish_wave().await?;
        self.socket.flush_if_late().await?;
        let is_watch = matches!(command.form, Form::Control(Control::Watch));
        if let Err(error) = self.admit(command).await {
            if let Form::Control(Exec | Discard) = command.form {
                self.end_transaction();
            }
            if is_watch {
                self.chosen.refused_watch.add(&words[1..]);
            }
            return self.refuse(error).await;
        }
        if self.chosen.queue.is_some()
            && !matches!(command.form, Form::Control(Discard | Exec | Quit | Reset))
        {
            return match self.enqueue(command, words) {
                Ok(()) => self.reply(Reply::status("QUEUED")).await,
                Err(error) => self.refuse(error).await,
            };
        }
        let lease = &mut Lease::default();
        let reply = match command.form {
            Form::Keyed(fold, _) => boxed(self.each_key(command, fold, words, lease)).await,
            Form::Collection(..) => boxed(self.collections(command, words, lease)).await,
            Form::Script { .. } => match self.call(command, words) {
                Ok(call) if call.keys.is_empty() => boxed(self.run_keyless(call, lease)).await,
                Ok(call) => {
                    boxed(self.run_command(vec![(words[3].clone(), Step::Script(call))], lease))
                        .await
                }
                Err(error) => Err(error),
            },
            Form::Local(which) => self.local(which, words, lease).await,
            Form::Control(which) => boxed(self.control(which, words, lease)).await,
            Form::Whole(which) => boxed(self.whole(which, words, lease)).await,
        };
        if is_watch && reply.is_err() {
            self.chosen.refused_watch.add(&words[1..]);
        }
        self.reply(reply.unwrap_or_else(|error| error)).await
    }

    /// Runs the commands that wait, and buffers their replies.
    pub(crate) async fn finish_wave(&mut self) -> io::Result<()> {
        while !self.backlog.is_empty() {
            boxed(self.advance_backlog()).await?;
        }
        self.run_wave().await
    }

    async fn run_wave(&mut self) -> io::Result<()> {
        let Some(target) = self.target.as_mut().filter(|_| !self.wave.is_empty()) else {
            return Ok(());
        };
        self.wave.run(target, &self.service.updates).await;
        target.tick();
        while let Some(reply) = self.wave.next(target).await {
            if let Reply::Error(text) = &reply {
                self.host.count_error(text);
            }
            self.socket.send(reply, self.chosen.dialect).await?;
        }
        Ok(())
    }

    /// Answers a request that is not carried out, which also dooms its transaction.
    pub(crate) fn refuse(&mut self, error: Reply) -> dunlin_front::Boxed<'_, io::Result<()>> {
        boxed(async move {
            self.finish_wave().await?;
            self.chosen.queue.iter_mut().for_each(Queue::doom);
            self.reply(error).await
        })
    }

    pub(crate) async fn refuse_size(&mut self) -> io::Result<()> {
        self.has_quit = self.rights.is_none();
        let Limits {
            argument_len,
            request_bytes,
        } = self.limits();
        let error = match self.rights {
            Some(_) => Reply::err(format_args!(
                "request exceeds maximum allowed size: {argument_len} bytes for a string \
                 (redis.max_value_bytes), and {request_bytes} in total"
            )),
            None => access::NO_AUTH,
        };
        self.refuse(error).await
    }

    async fn reply(&mut self, reply: Reply) -> io::Result<()> {
        if let Reply::Error(text) = &reply {
            self.host.count_error(text);
        }
        self.socket.send(reply, self.chosen.dialect).await
    }
}
