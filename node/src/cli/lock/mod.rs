//! `dunlin lock`: runs a command while it holds a lock.
//!
//! This file takes the lock, and decides when the command has to stop. [`job`] starts and signals
//! its processes, which run under a [`reaper`]. [`signals`] receives the signals of this process.

mod job;
mod processes;
mod reaper;
mod signals;

use std::ffi::OsString;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

use dunlin_client::{Client, Status};
use rustix::process::Pid;
use tokio::time::{Instant, sleep, sleep_until};

pub(crate) use self::job::{End, Job};
pub(crate) use self::processes::{Mask, ignores};
pub(crate) use self::reaper::{Variable, run_as_child};
use self::signals::Signals;
use super::context::{connect, with_client};
use super::failure::Failure;
use crate::cli::syntax::command::{Common, duration};
use crate::cli::terminal::output::{Output, say};

/// The variable in which the command finds the fencing token.
const TOKEN: &str = "DUNLIN_LOCK_TOKEN";
/// Exit code if the lock was lost.
const LOST: u8 = 9;
/// A wait is mentioned after this time.
const QUIET_WAIT: Duration = Duration::from_secs(1);
/// How long to wait for the error of a renewal that is still in flight when the lock is given up.
const CAUSE_WAIT: Duration = Duration::from_secs(2);
/// How often that error is looked for.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// Run a command while holding a lock
///
/// Acquires the lock, runs the command while renewing the lease, and releases the lock when the
/// command exits. The lock is the key `lock:NAME`, whose value identifies the holder.
///
/// The command receives the fencing token in DUNLIN_LOCK_TOKEN. The token increases with each
/// holder, and can be compared as a string. Signals are forwarded to the command.
///
/// If the lease cannot be renewed, the command and all its children get SIGTERM a quarter of --ttl
/// before the lease expires, and SIGKILL just before it expires.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Exit codes:
  The command's exit code, or 128 plus the signal that killed it
  4    Another client holds the lock, and the command did not run
  9    The lock was lost, and the command was stopped
  126  The command cannot be run
  127  The command was not found

Examples:
  dunlin lock migration -- ./migrate.sh
  dunlin lock nightly --no-wait -- make report
  dunlin lock deploy --wait 5m --ttl 30s -- sh -c 'echo $DUNLIN_LOCK_TOKEN'")]
pub(crate) struct RawLock {
    /// Name of the lock
    name: OsString,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Lease duration. If the holder crashes, a waiting client gets the lock after this time
    /// [default: 15s]
    #[arg(long, value_name = "TIME")]
    ttl: Option<String>,
    /// Maximum time to wait for the lock [default: no limit]
    #[arg(long, value_name = "TIME", conflicts_with = "no_wait")]
    wait: Option<String>,
    /// Fail immediately if the lock is held
    #[arg(long)]
    no_wait: bool,
    /// Holder name shown to other clients [default: host name and process id]
    #[arg(long, value_name = "TEXT")]
    holder: Option<String>,
    /// If SIGINT, SIGTERM or SIGHUP kills the command or ends the wait, die from that signal after
    /// releasing the lock. Ctrl-C then stops a calling script, too
    #[arg(long)]
    reraise: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Lock {
    name: OsString,
    command: Vec<OsString>,
    ttl: Option<Duration>,
    wait: Duration,
    holder: Option<String>,
    reraise: bool,
}

impl TryFrom<RawLock> for Lock {
    type Error = Failure;

    fn try_from(raw: RawLock) -> Result<Self, Failure> {
        let wait = match raw.wait {
            Some(text) => duration("--wait", &text)?,
            None if raw.no_wait => Duration::ZERO,
            None => Duration::MAX,
        };
        Ok(Self {
            name: raw.name,
            command: raw.command,
            ttl: raw.ttl.map(|text| duration("--ttl", &text)).transpose()?,
            wait,
            holder: raw.holder,
            reraise: raw.reraise,
        })
    }
}

/// How a command has lost its lock.
struct Loss {
    why: &'static str,
    /// The processes that even SIGKILL has not ended.
    survivors: Vec<Pid>,
}

impl Loss {
    fn message(&self, name: impl Display) -> String {
        let id = |id: &Pid| id.as_raw_nonzero().to_string();
        let ids: Vec<_> = self.survivors.iter().map(id).collect();
        let outcome = match ids.join(", ").as_str() {
            "" => "and the command was stopped".to_owned(),
            ids => format!(
                "but processes of the command cannot be killed and are still running (pid {ids})"
            ),
        };
        format!("the lock `{name}` is lost, {outcome}: {}", self.why)
    }
}

/// Runs the command under its lock, and returns the exit code.
pub(crate) async fn run(common: &Common, task: &Lock) -> Result<u8, Failure> {
    let end = run_to_end(common, task).await?;
    if task.reraise
        && let End::Signal(signal) = end
    {
        signals::reraise(signal);
    }
    Ok(end.code())
}

async fn run_to_end(common: &Common, task: &Lock) -> Result<End, Failure> {
    let mut signals = Signals::listen()?;
    let client = tokio::select! {
        biased;
        signal = signals.ending() => return Ok(End::Signal(signal)),
        client = Box::pin(connect(common)) => client?,
    };
    let connected = Common {
        client: Some(client.clone()),
        ..common.clone()
    };
    let ended = with_client(&connected, async |client| {
        let lock = tokio::select! {
            biased;
            signal = signals.ending() => return Ok(Ok(End::Signal(signal))),
            lock = Box::pin(acquire(client, task)) => lock?,
        };
        let token = [(TOKEN.into(), Some(lock.token().to_string().into()))];
        let ended = match Job::start(&task.command, &token, signals.inherited, [None, None]) {
            Ok(job) => supervise(job, &lock, &mut signals).await,
            Err(error) => {
                say(&format!(
                    "error: cannot start the command through /proc/self/exe: {error}"
                ));
                Ok(End::Code(reaper::CANNOT_RUN))
            }
        };
        // A cluster that took no renewal would only keep the message waiting.
        let release_timeout = match ended {
            Ok(_) => Duration::MAX,
            Err(_) => QUIET_WAIT,
        };
        if let Ok(Err(error)) = tokio::time::timeout(release_timeout, lock.release()).await {
            let code = error.status();
            say(&format!(
                "note: the lock cannot be released ({code}), and expires with its lease"
            ));
        }
        Ok(ended)
    });
    let ended = ended.await;
    client.close().await;
    ended?.or_else(|loss| {
        let message = loss.message(task.name.display());
        say(&format!("error: {message} (LOCK_LOST)"));
        if common.json {
            let fields = [("code", "LOCK_LOST".to_owned()), ("message", message)];
            let fields = fields.map(|(name, text)| (name.to_owned(), text.into()));
            // The exit code matters more than a stdout that nobody reads.
            let _ = Output::new(true).object(fields.into_iter().collect());
        }
        Ok(End::Code(LOST))
    })
}

async fn acquire(client: &Client, task: &Lock) -> Result<dunlin_client::Lock, Failure> {
    let (name, election) = (task.name.display(), client.election(task.name.as_bytes()));
    let mut request = election.campaign(task.holder.clone().unwrap_or_else(this_process));
    if let Some(ttl) = task.ttl {
        request = request.ttl(ttl);
    }
    let holder = async || match election.leader().await {
        Ok(Some(leader)) if !leader.value.is_empty() => {
            Some(String::from_utf8_lossy(&leader.value).replace('\n', " "))
        }
        _ => None,
    };
    let mention = async {
        sleep(QUIET_WAIT).await;
        let whose = match election.leader().await {
            Ok(None) => ", which is free: if this lasts, see `dunlin status`".to_owned(),
            _ => (holder().await).map_or(String::new(), |it| format!(", which `{it}` holds")),
        };
        say(&format!("waiting for the lock `{name}`{whose}"));
        std::future::pending::<std::convert::Infallible>().await
    };
    let acquired = tokio::select! {
        biased;
        acquired = request.within(task.wait) => acquired,
        never = mention, if task.wait > QUIET_WAIT => match never {},
    };
    match acquired {
        Ok(Some(lock)) => Ok(lock),
        Ok(None) => {
            let holder = holder().await;
            let who = holder
                .as_ref()
                .map_or("somebody else".to_owned(), |it| format!("`{it}`"));
            let message = format!("{who} holds the lock `{name}`, and the command did not run");
            let failure = Failure::new(Status::PreconditionFailed, message);
            Err(holder
                .into_iter()
                .fold(failure, |it, holder| it.fact("holder", holder)))
        }
        Err(error) => Err(Failure::from(error).advice("The command did not run.")),
    }
}

fn this_process() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    format!("{} pid {}", host.trim(), std::process::id())
}

/// Waits for the end of the command, and returns how it ended. If the lock is lost or about to be,
/// stops the command and returns the reason.
///
/// Nothing is printed meanwhile: a stderr that blocks would hold up the renewals and the stop.
async fn supervise(
    mut job: Job,
    lock: &dunlin_client::Lock,
    signals: &mut Signals,
) -> Result<End, Loss> {
    // A renewal begins after a third of the lease, and has until three quarters.
    let term_at = || lock.valid_until() - lock.ttl() / 4;
    let kill_at = || (lock.valid_until() - lock.ttl() / 20).min(Instant::now() + lock.ttl() / 5);
    let unrenewed = async {
        while Instant::now() < term_at() {
            sleep_until(term_at()).await;
        }
    };
    let mut is_removed = false;
    let ended = tokio::select! {
        biased;
        lost = lock.lost() => Err(match lost {
            dunlin_client::LockLost::Removed => {
                is_removed = true;
                "somebody has deleted or overwritten its key"
            }
            _ => "its lease has ended",
        }),
        end = job.run(signals) => Ok(end),
        () = unrenewed => Err("the cluster did not renew its lease in time"),
    };
    signals.stop_witness();
    let why = match ended {
        Ok(end) => {
            if !matches!(end, End::Code(_)) {
                job.stop(kill_at()).await;
            }
            job.leave();
            return Ok(end);
        }
        Err(why) => why,
    };
    job.stop(kill_at()).await;
    let survivors = job.living();
    job.leave();
    if !is_removed && let Some(error) = renewal_error(lock).await {
        let code = error.status();
        say(&format!(
            "note: the last renewal has failed: {error} ({code})"
        ));
    }
    Err(Loss { why, survivors })
}

/// Returns why the lease was not renewed. Under a quota, a renewal tries until the lease ends.
async fn renewal_error(lock: &dunlin_client::Lock) -> Option<dunlin_client::Error> {
    let end = (lock.valid_until() + 2 * LOOK_AGAIN).min(Instant::now() + CAUSE_WAIT);
    while lock.renewal_error().is_none() && Instant::now() < end {
        sleep(LOOK_AGAIN).await;
    }
    lock.renewal_error()
}
