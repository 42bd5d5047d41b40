//! `dunlin chaos run`: runs a test command against a cluster of its own, under faults.

use std::ffi::OsString;
use std::fs;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use dunlin_protocol::forms::{parse_integer, trim};
use dunlin_protocol::{SplitMix, Status};
use rand::Rng;
use rand::rngs::StdRng;
use rustix::process::getpid;
use serde_json::json;
use tokio::signal::unix::SignalKind;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::order::Kind;
use super::report::{MAX_REQUESTS, Recording, Report};
use super::schedule::Schedule;
use super::supervisor::{Call, Supervisor};
use super::transcript::{Transcript, excerpt};
use super::{Api, environment};
use crate::cli::dev::layout::{Layout, cannot, store};
use crate::cli::dev::ports::Ports;
use crate::cli::dev::processes::Processes;
use crate::cli::dev::{Folder, Signals, await_start, ports};
use crate::cli::failure::Failure;
use crate::cli::lock::{End, Job, Mask, ignores};
use crate::cli::syntax::command::{Dev, Port};
use crate::cli::syntax::servers::RawDev;
use crate::cli::terminal::output::{Output, say};

/// How long the command may take to end after Ctrl-C, and again after SIGTERM.
const GRACE: Duration = Duration::from_secs(3);
const PORT_ATTEMPTS: usize = 10;

/// Run a test command against a new cluster, under random faults
///
/// The command finds the cluster in DUNLIN_CONTEXT, DUNLIN_URL, REDIS_URL and AWS_ENDPOINT_URL, and
/// the fault API in DUNLIN_CHAOS_URL. Inherited endpoints and credentials of Dunlin, S3 and Redis
/// are cleared.
///
/// Faults begin before the command does. The exit code is the command's. A failure leaves a
/// timeline, the command's output and the nodes' logs. A seed repeats the schedule of faults, but
/// not the exact timing.
///
/// With --json, each seed prints an object after the output of its command.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin chaos run --fail-calls --seeds 0..20 -- pytest
  dunlin chaos run --seed 7 --faults lag,lose-reply -- npm test
  dunlin chaos run --nodes 6 --regions eu,us,ap -- go test -count=1 ./...")]
pub(crate) struct Run {
    /// Seed of the schedule
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
    /// Run the seeds from A up to but excluding B, each on a new cluster, until one fails
    #[arg(long, value_name = "A..B", value_parser = seeds, conflicts_with = "seed")]
    seeds: Option<RangeInclusive<u64>>,
    /// The faults to inject, separated by commas, or `none` [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    faults: Vec<String>,
    /// End about 5% of the writes in doubt and refuse 1%, so that errors reach your application
    #[arg(long)]
    fail_calls: bool,
    /// Also fail majorities. They may include node 1, which S3 and Redis clients use
    #[arg(long)]
    break_quorum: bool,
    /// Number of nodes, from 3 to 32 [default: 3]
    #[arg(long, value_name = "N")]
    nodes: Option<u8>,
    /// Regions to assign to the nodes round-robin. With three or more, whole regions fail too
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    regions: Vec<String>,
    /// Simulate WAN latency between regions, as for `dunlin dev`
    #[arg(long, value_name = "DISTANCES")]
    wan: Option<String>,
    /// Let Redis commands such as MSET run key by key, instead of atomically
    #[arg(long)]
    redis_split: bool,
    /// Folder for the timeline and logs of a failure
    #[arg(long, value_name = "DIR", default_value = "dunlin-chaos")]
    out: PathBuf,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true)]
    command: Vec<OsString>,
}

fn seeds(text: &str) -> Result<RangeInclusive<u64>, String> {
    let range = || {
        let (first, end) = trim(text).split_once("..")?;
        Some(parse_integer(first).ok()?..=parse_integer::<u64>(end).ok()?.checked_sub(1)?)
    };
    range()
        .filter(|it| !it.is_empty())
        .ok_or("must be a range with at least one seed, such as 0..20".to_owned())
}

/// The signals that end a run. Under `nohup`, a hangup does not.
struct Interruptions {
    survives_hangup: bool,
    signals: Signals,
}

impl Interruptions {
    async fn next(&mut self) -> SignalKind {
        loop {
            let signal = self.signals.stop().await;
            if signal != SignalKind::hangup() || !self.survives_hangup {
                return signal;
            }
        }
    }
}

pub(super) async fn run(run: &Run, output: &mut Output) -> Result<u8, Failure> {
    if run.nodes.is_some_and(|it| it < 3) {
        return Err(Failure::usage(
            "--nodes must be at least 3, so that a quorum survives a fault",
        ));
    }
    run.kinds()?;
    let mut dev = Dev::try_from(RawDev {
        nodes: run.nodes,
        regions: run.regions.clone(),
        wan: run.wan.clone(),
        redis_split: run.redis_split,
        chaos: true,
        ..RawDev::default()
    })?;
    let mut interruptions = Interruptions {
        survives_hangup: ignores(getpid(), SignalKind::hangup().as_raw_value()),
        signals: Signals::listen()?,
    };
    let cleared = environment::cleared().join(", ".as_ref());
    if !cleared.is_empty() {
        say(&format!(
            "note: the command does not inherit {}",
            cleared.display()
        ));
    }
    for seed in run.seeds.clone().unwrap_or(run.seed..=run.seed) {
        for attempt in 1.. {
            // Random ports keep parallel runs apart. They lie below the ports of outgoing
            // connections, so that a killed node's stay free.
            let port = 20_000 + rand::make_rng::<StdRng>().next_u32() % 12_000;
            let ports = Ports::new(
                ports::probe,
                Ipv4Addr::LOCALHOST.into(),
                run.nodes.unwrap_or(3),
                false,
            )?;
            let (port, _reservation) = ports.find(port as u16)?;
            dev.port = Some(Port::From(port));
            match Box::pin(run.try_seed(seed, &dev, &mut interruptions, output)).await {
                Err(it) if it.status == Status::AddressInUse && attempt < PORT_ATTEMPTS => {}
                Ok(0) => break,
                ended => return ended,
            }
        }
    }
    Ok(0)
}

impl Run {
    fn kinds(&self) -> Result<Vec<Kind>, Failure> {
        let all = Kind::value_variants();
        let parse = |name: &String| {
            Kind::from_str(name, true).map_err(|_| {
                let names = Vec::from_iter(all.iter().map(|it| it.name())).join(", ");
                Failure::usage(format!(
                    "there is no fault `{name}`: use some of {names}, or only `none`"
                ))
            })
        };
        match self.faults.as_slice() {
            [] => Ok(all.to_vec()),
            [only] if only == "all" => Ok(all.to_vec()),
            [only] if only == "none" => Ok(Vec::new()),
            names => names.iter().map(parse).collect(),
        }
    }

    /// Runs one seed, and returns the exit code once all its processes have ended.
    async fn try_seed(
        &self,
        seed: u64,
        dev: &Dev,
        interruptions: &mut Interruptions,
        output: &mut Output,
    ) -> Result<u8, Failure> {
        let folder = Folder::open(None)?;
        let layout = Layout::prepare(dev, folder.path(), ports::probe)?;
        let mut processes = Processes::start(&layout, dev)?;
        let tested = self
            .test(seed, &layout, &mut processes, interruptions)
            .await;
        processes.kill().await;
        let (code, report) = tested?;
        if let Some((report, printed)) = report {
            self.tell(seed, code, report, &printed, &layout, output);
        }
        Ok(code)
    }

    /// Returns the exit code, with a report and the command's output if that was started.
    async fn test(
        &self,
        seed: u64,
        layout: &Layout,
        processes: &mut Processes,
        interruptions: &mut Interruptions,
    ) -> Result<(u8, Option<(Report, Vec<u8>)>), Failure> {
        let api = Api::open(layout)?;
        let variables = environment::changes(layout, &api.url()).ok_or_else(|| {
            Failure::new(
                Status::AddressInUse,
                "cannot find free ports for S3 and Redis",
            )
        })?;
        let code_of = |signal: SignalKind| End::Signal(signal.as_raw_value()).code();
        tokio::select! {
            biased;
            signal = interruptions.next() => return Ok((code_of(signal), None)),
            started = Box::pin(await_start(layout, processes)) => started?,
        }
        let (recording, begun) = (Recording::start(), Notify::new());
        let (mut supervisor, handle) = Supervisor::new(layout, processes, Some(recording.clone()));
        supervisor.rules.seed = seed;
        supervisor.rules.fails_calls = self.fail_calls;
        let schedule = Schedule {
            random: SplitMix::new(seed),
            kinds: self.kinds()?,
            regions: (layout.nodes.iter().map(|it| (it.id, it.region.clone()))).collect(),
            breaks_quorum: self.break_quorum,
        };
        let command = async {
            tokio::select! {
                biased;
                signal = interruptions.next() => return Ok((code_of(signal), None)),
                () = begun.notified() => {}
            }
            let unstarted = |error| Failure::local(format!("cannot start the command: {error}"));
            let (transcript, pipes) = Transcript::start().map_err(unstarted)?;
            let mut job =
                Job::start(&self.command, &variables, Mask::default(), pipes).map_err(unstarted)?;
            let code = tokio::select! {
                biased;
                signal = interruptions.next() => {
                    if signal == SignalKind::interrupt() {
                        // The terminal has sent it to the command too.
                        let _ = timeout(GRACE, job.wait()).await;
                    }
                    code_of(signal)
                }
                end = job.wait() => end.code(),
            };
            job.stop(Instant::now() + GRACE).await;
            job.leave();
            // At worst, the timeline lacks the last requests.
            let _ = timeout(GRACE, handle.call(Call::Flush)).await;
            let last = layout.joined().unwrap_or_default().pop();
            let report = recording.report(last.map_or(layout.founders, |it| it.id as usize));
            Ok((code, Some((report, transcript.finish().await))))
        };
        tokio::select! {
            biased;
            ended = command => ended,
            never = Box::pin(supervisor.serve()) => match never {},
            never = api.serve(handle.clone()) => match never {},
            never = Box::pin(schedule.play(&handle, layout, &begun)) => match never {},
        }
    }

    /// Prints how a seed has ended. No error here may replace the command's exit code.
    fn tell(
        &self,
        seed: u64,
        code: u8,
        report: Report,
        printed: &[u8],
        layout: &Layout,
        output: &mut Output,
    ) {
        let Report {
            mut timeline,
            requests,
            stale_reads,
            lost_replies,
            failed_calls,
            crashes,
        } = report;
        let faults = timeline.faults.len();
        let scope = if requests > MAX_REQUESTS {
            format!("; in the last {MAX_REQUESTS},")
        } else {
            ",".to_owned()
        };
        let mut counts = format!(
            "faults: {faults}, requests: {requests}{scope} stale reads: {stale_reads}, lost replies: {lost_replies}"
        );
        if self.fail_calls {
            counts += &format!(", failed calls: {failed_calls}");
        }
        let verdict = match code {
            129 | 130 | 143 => format!("seed {seed} was interrupted"),
            0 => format!("seed {seed} passed"),
            _ => format!("seed {seed} failed with exit code {code}"),
        };
        say(&format!("{verdict} ({counts})"));
        // Higher codes mean that it could not run, or got a signal.
        if requests == 0 && code < 126 {
            say(
                "warning: the command has read or written no single key here: check that it uses DUNLIN_URL, DUNLIN_CONTEXT, REDIS_URL or AWS_ENDPOINT_URL",
            );
        }
        let is_last = self.seeds.as_ref().is_none_or(|it| *it.end() == seed);
        if code == 0 && requests > 0 && failed_calls == 0 && self.fail_calls {
            say("note: no call has failed: --fail-calls needs more writes, outside of batches");
        } else if code == 0 && requests > 0 && is_last && faults > 0 && !self.fail_calls {
            say(
                "note: no call was made to fail, and Dunlin's clients retry through the other faults: add --fail-calls to test your error handling",
            );
        }
        if crashes > 0 {
            say(
                "warning: a node has ended without a fault, which may be a bug in Dunlin: its log is beside the timeline",
            );
        }
        timeline.title = format!("dunlin chaos run, seed {seed}");
        timeline.failure = format!(
            "The command ended with exit code {code}\n{}\n\n{counts}",
            excerpt(printed)
        );
        timeline.repeat = self.repeat(seed);
        let mut page = None;
        if code != 0 || crashes > 0 {
            say(&format!("repeat it with: {}", timeline.repeat));
            match self.save(seed, &timeline.html(), printed, layout) {
                Ok(file) => say(&format!(
                    "timeline: {}",
                    page.insert(file.display().to_string())
                )),
                Err(failure) => say(&format!("warning: {failure}. Pass another --out")),
            }
        }
        if output.is_json() {
            let object = json!({
                "code": if code == 0 { "OK" } else { "COMMAND_FAILED" }, "message": verdict,
                "seed": seed, "exit_code": code, "faults": faults, "requests": requests,
                "stale_reads": stale_reads, "lost_replies": lost_replies, "crashes": crashes,
                "failed_calls": failed_calls, "repeat": timeline.repeat, "timeline": page,
            });
            let _ = output
                .json(&object.to_string())
                .and_then(|()| output.line(""));
        }
    }

    fn save(
        &self,
        seed: u64,
        page: &str,
        printed: &[u8],
        layout: &Layout,
    ) -> Result<PathBuf, Failure> {
        let folder = self.out.join(format!("seed-{seed}"));
        dunlin_durable::create_folders(&folder, 0o777)
            .map_err(|e| cannot("create", &folder, &e))?;
        let file = folder.join("timeline.html");
        store(&file, page.as_bytes())?;
        store(&folder.join("output.log"), printed)?;
        let mut joined = layout.joined().unwrap_or_default();
        joined.retain(|it| it.log.exists());
        for node in layout.nodes.iter().chain(&joined) {
            let log = fs::read(&node.log).map_err(|e| cannot("read", &node.log, &e))?;
            store(&folder.join(format!("n{}.log", node.id)), &log)?;
        }
        Ok(file)
    }

    /// Returns the command line that runs one seed again.
    fn repeat(&self, seed: u64) -> String {
        let list = |names: &[String]| (!names.is_empty()).then(|| names.join(","));
        let program = std::env::args_os().next().unwrap_or_default();
        let mut words = vec![
            program.display().to_string(),
            "chaos".to_owned(),
            "run".to_owned(),
        ];
        for (flag, value) in [
            ("--seed", Some(seed.to_string())),
            ("--faults", list(&self.faults)),
            ("--nodes", self.nodes.map(|it| it.to_string())),
            ("--regions", list(&self.regions)),
            ("--wan", self.wan.clone()),
        ] {
            words.extend(value.into_iter().flat_map(|it| [flag.to_owned(), it]));
        }
        let flags = [
            ("--fail-calls", self.fail_calls),
            ("--break-quorum", self.break_quorum),
            ("--redis-split", self.redis_split),
            ("--", true),
        ];
        words.extend(flags.iter().filter(|it| it.1).map(|it| it.0.to_owned()));
        words.extend(self.command.iter().map(|it| it.display().to_string()));
        shlex::try_join(words.iter().map(String::as_str)).expect("arguments have no NUL")
    }
}
