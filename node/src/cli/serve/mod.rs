//! `dunlin serve`: runs the nodes of a configuration, which usually is one.

mod check;
mod log_format;
mod refusals;
mod systemd;

use std::fs;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use dunlin_client::boxed;
use dunlin_node::config::{Config, LogFormat};
use dunlin_node::daemon::Daemon;
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing::Metadata;
use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::context::Running;
use super::dev::ports;
use super::failure::Failure;
use crate::cli::syntax::command::Serve;
use crate::cli::terminal::json_log::JsonLayer;
use crate::cli::terminal::output::Output;
use crate::cli::terminal::spool::{self, Audited};
use refusals::{RefusalLimit, is_audit};

/// Runs the command. `finish` gets the server process before it starts.
pub(crate) fn run(
    serve: &Serve,
    output: &mut Output,
    finish: &dyn Fn(Daemon) -> Daemon,
) -> Result<(), Failure> {
    let text = Config::read(&serve.config);
    // A check is for people, unless the command itself says otherwise.
    let named = text.as_deref().ok().filter(|_| !serve.only_checks);
    let format = serve.log_format.or(named.map(LogFormat::of_config));
    let refusals = RefusalLimit::default();
    log_to_stderr(format.unwrap_or_default(), refusals.clone())?;
    let mut configs = Config::parse(&text?, &serve.config, serve.listen)?;
    if let Some(data) = &serve.data {
        let [config] = configs.as_mut_slice() else {
            let message = "--data works for one node only: change `data` in the configuration";
            return Err(Failure::usage(message));
        };
        config.data.clone_from(data);
    }
    for config in &mut configs {
        config.bootstrap.is_dev = serve.stop_with_stdin;
        let listeners = [
            config.http.as_mut().map(|it| &mut it.listen),
            config.s3.as_mut().map(|it| &mut it.listen),
            config.redis.as_mut().map(|it| &mut it.listen),
        ];
        for address in listeners.into_iter().flatten() {
            *address = ports::listen(*address, serve.is_exposed);
        }
    }
    if serve.only_checks {
        return check::run(serve, &configs, output);
    }
    let dropped = || spool::stderr().map_or(0, spool::Spool::dropped);
    let daemon = Daemon::new(configs, serve.config.clone()).with_dropped_log_lines(dropped);
    let daemon = daemon.with_backups(super::backup::scheduler);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .thread_name("dunlin-node")
        .build()
        .map_err(|e| Failure::local(format!("cannot start: {e}")))?;
    runtime.spawn(boxed(refusals.clone().run()));
    let served = runtime.block_on(Box::pin(run_daemon(serve, finish(daemon))) as Running<'_>);
    refusals.end_period();
    // Dropping the runtime would wait for the thread that reads stdin.
    runtime.shutdown_background();
    served
}

/// Runs the nodes until all have ended.
async fn run_daemon(serve: &Serve, daemon: Daemon) -> Result<(), Failure> {
    // Handle signals first, so that one during a long recovery is not lost.
    let stop = stop(serve.stop_with_stdin)?;
    let (mut hangup, reloader) = (listen(SignalKind::hangup())?, daemon.reloader());
    tokio::spawn(boxed(async move {
        while hangup.recv().await.is_some() {
            reloader.reload();
        }
    }));
    let Some(serving) = daemon.start().await? else {
        return Ok(());
    };
    // If another process runs the other nodes, this one has failed by now, and that one keeps its
    // pid file.
    let _pid = serve.pid_file.clone().map(PidFile::write).transpose()?;
    systemd::ready();
    tokio::spawn(boxed(systemd::feed_watchdog(serving.liveness())));
    let stop = async {
        stop.await;
        systemd::stopping();
    };
    Ok(serving.run(stop).await?)
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|e| Failure::local(format!("cannot handle signals: {e}")))
}

/// Returns a future that is ready at SIGTERM or SIGINT, and with `with_stdin` also when stdin ends.
fn stop(with_stdin: bool) -> Result<impl Future<Output = ()>, Failure> {
    let (mut terminate, mut interrupt) = (
        listen(SignalKind::terminate())?,
        listen(SignalKind::interrupt())?,
    );
    Ok(async move {
        tokio::select! {
            biased;
            _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
            _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
            () = stdin_ends(), if with_stdin => tracing::info!("the process that started this node has ended: stopping"),
        }
    })
}

async fn stdin_ends() {
    let mut stdin = tokio::io::stdin();
    let mut bytes = [0; 64];
    while stdin.read(&mut bytes).await.is_ok_and(|read| read > 0) {}
}

fn log_to_stderr(format: LogFormat, refusals: RefusalLimit) -> Result<(), Failure> {
    let spool = spool::stderr().expect("`serve` is started with a spool");
    if format == LogFormat::Json {
        spool.use_json();
    }
    let filter = match std::env::var("DUNLIN_LOG") {
        Ok(filter) => log_format::levels(&filter).map_err(|error| {
            let example = "use a level, or per-module levels, such as `info,dunlin_node=debug`";
            Failure::usage(format!("cannot use DUNLIN_LOG ({error}): {example}"))
        })?,
        Err(_) => Targets::new().with_default(LevelFilter::INFO),
    };
    let audited = MakeWriterExt::with_filter(move || Audited(spool), is_audit);
    // Use colours only on a terminal. The library respects NO_COLOR.
    let log = tracing_subscriber::fmt::layer().with_writer(audited.or_else(move || spool));
    // The library would print its own errors past the spool.
    let log = log.log_internal_errors(false);
    let log = log.fmt_fields(log_format::fields());
    let log = if io::stderr().is_terminal() {
        log
    } else {
        log.with_ansi(false)
    };
    let log = if spool.is_json() {
        let push = |about: &Metadata<'_>, line: String| {
            if is_audit(about) {
                spool.push_audit(line.into_bytes());
            } else {
                spool.push(line.into_bytes());
            }
        };
        JsonLayer(push).boxed()
    } else {
        log.boxed()
    };
    tracing_subscriber::registry()
        .with(log)
        .with(refusals)
        .with(filter)
        .init();
    Ok(())
}

/// A file with this process's id, deleted when this value is dropped.
struct PidFile(PathBuf);

impl PidFile {
    fn write(file: PathBuf) -> Result<Self, Failure> {
        let line = format!("{}\n", std::process::id());
        match dunlin_durable::write(&file, line, dunlin_durable::Kind::Output) {
            // The node starts all the same: on a full disk it still serves reads and deletes.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                tracing::warn!(file = %file.display(), %error, "cannot write the pid file");
                // An earlier process may have left its id there.
                drop(Self(file.clone()));
            }
            written => written
                .map_err(|e| Failure::local(format!("cannot write {}: {e}", file.display())))?,
        }
        Ok(Self(file))
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // A device such as /dev/null stays.
        if self.0.is_file()
            && let Err(error) = fs::remove_file(&self.0)
        {
            tracing::warn!(file = %self.0.display(), %error, "cannot delete the pid file");
        }
    }
}
