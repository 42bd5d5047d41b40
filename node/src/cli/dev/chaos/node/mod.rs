//! `dunlin dev-node`: a server process that fails as its supervisor says.
//!
//! It takes [`Rules`] only from its stdout, which is a socket that the supervisor has passed.

mod connections;
mod disk;
mod failures;
mod lag;
mod network;
mod recorder;

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use dunlin_client::Doors;
use dunlin_front::Listener;
use dunlin_node::config::Config;
use dunlin_node::daemon::Harness;
use dunlin_node::transport::Socket;
use dunlin_node::{Environment, Server, system_time};
use rustix::process::{Signal, set_parent_process_death_signal};
use serde_json::json;
use tokio::sync::watch;

use super::order::Kind;
use super::rules::{Notice, Request, Rules};
use crate::cli::failure::Failure;
use crate::cli::serve;
use crate::cli::syntax::command::Serve;
use crate::cli::terminal::output::Output;

/// Further requests go unrecorded while this many wait for the supervisor.
const MAX_NOTICES: usize = 16_384;

/// The node's end of the control socket.
#[derive(Clone, Debug)]
struct Control {
    rules: watch::Receiver<Rules>,
    notices: SyncSender<Notice>,
}

pub(crate) fn run(serve: &Serve, output: &mut Output) -> Result<(), Failure> {
    let control = Control::open().map_err(|error| {
        Failure::usage(format!(
            "only `dunlin dev --chaos` can start this command: {error}"
        ))
    })?;
    let shared = control.clone();
    Listener::wrap_handlers(Box::new(move |name, inner| {
        connections::wrap(shared.clone(), name, inner)
    }));
    serve::run(serve, output, &|daemon| {
        daemon.with_harness(Arc::new(control.clone()))
    })
}

impl Control {
    /// Waits for the first rules, and follows later ones on other threads.
    fn open() -> io::Result<Self> {
        // A paused node would not notice that its stdin has ended.
        set_parent_process_death_signal(Some(Signal::KILL))?;
        let mut socket = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
        let lines = BufReader::new(socket.try_clone()?).lines();
        let mut all = lines.map(|line| io::Result::<Rules>::Ok(serde_json::from_str(&line?)?));
        let (apply, rules) = watch::channel(all.next().ok_or(io::ErrorKind::UnexpectedEof)??);
        let (notices, queued) = sync_channel(MAX_NOTICES);
        let control = Self {
            rules,
            notices: notices.clone(),
        };
        thread::Builder::new().spawn(move || {
            // The faults end with the supervisor, so that the node stops promptly.
            let mut all = all.map_while(Result::ok).chain([Rules::default()]);
            while let Some(next) = all.next() {
                apply.send_modify(|rules| {
                    // A pause keeps the rules locked, so that the node resumes under the next ones.
                    for next in [next].into_iter().chain(&mut all) {
                        *rules = next;
                        let _ = notices.send(Notice::Applied(rules.revision));
                        let has = |kind| rules.at(rules.node, kind).is_some();
                        if !has(Kind::Pause) || has(Kind::Stop) {
                            break;
                        }
                    }
                });
            }
        })?;
        thread::Builder::new().spawn(move || {
            (queued.iter())
                .try_for_each(|it| socket.write_all(format!("{}\n", json!(it)).as_bytes()))
        })?;
        Ok(control)
    }

    fn record(&self, request: Request) {
        if self.rules.borrow().is_recorded {
            let _ = self.notices.try_send(Notice::Request(request));
        }
    }
}

impl Harness for Control {
    fn surround(&self, config: &mut Config, machine: Environment) -> io::Result<Environment> {
        // As in production. A node that trusts a large skew never recovers from it.
        config.trust_clock_steps = false;
        let rules = self.rules.clone();
        let wall = move || {
            let rules = rules.borrow();
            match rules.at(rules.node, Kind::Clock) {
                Some(skew) if skew.is_negative => system_time().minus(skew.by),
                Some(skew) => system_time() + skew.by,
                None => system_time(),
            }
        };
        Ok(Environment {
            disk: Arc::new(disk::Slow(machine.disk, self.rules.clone())),
            socket: Socket::Abstract(
                machine
                    .socket
                    .impair(Box::new(self.clone()), machine.seed)?,
            ),
            wall: Box::new(wall),
            ..machine
        })
    }

    fn attach(&self, server: &Server) {
        lag::install(self.clone(), server);
    }

    fn connect(&self, doors: &mut Doors) -> io::Result<()> {
        doors.endpoint = Some(network::front_end_endpoint(self)?);
        Ok(())
    }
}
