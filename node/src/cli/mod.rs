//! The command line of `dunlin`.
//!
//! Arguments are parsed in two steps: [`syntax::args`] defines what may be typed, and
//! [`syntax::command`] gives it types and checks it. A command that fails returns a [`Failure`]
//! with a stable code, and the code decides the exit code.

mod access;
mod admin;
mod backup;
mod bench;
mod cluster;
mod context;
mod cp;
mod data;
mod dev;
mod failure;
mod import;
mod lock;
mod members;
mod prompt;
mod region;
mod serve;
mod session;
mod syntax;
mod terminal;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use tokio::runtime::Runtime;

use self::access::{certificate, token};
use self::admin::{clock, keyspace, replicas, top, upgrade, verify};
use self::context::Running;
use self::data::{batch, delete, edit, export, key, scan, watch};
use self::failure::Failure;
use self::syntax::args::{Args, RawCommon};
use self::syntax::command::{Command, Common, Request, Task};
use self::syntax::{completions, ignored, manual, suggestions};
use self::terminal::output::{self, Output};
use self::terminal::{json_log, spool};

pub(crate) fn main() -> ExitCode {
    let typed: Vec<_> = std::env::args_os().collect();
    if let Some(code) = lock::run_as_child(&typed) {
        return ExitCode::from(code);
    }
    let ended = match parse(&typed, &RawCommon::default()) {
        Ok(Some(command)) => run(command),
        Ok(None) => Ok(0),
        Err(failure) => Err(failure),
    };
    let code = ended.unwrap_or_else(|failure| report(&failure, asks_for_json(&typed)));
    spool::finish();
    ExitCode::from(code)
}

/// Parses what was typed, the binary's name included. Common options that were not typed come from
/// `defaults`. Returns `None` if the help or the version was asked for, after printing it.
fn parse(typed: &[OsString], defaults: &RawCommon) -> Result<Option<Command>, Failure> {
    match syntax::set_alias::parse(typed) {
        Ok(args) => {
            let own = args.common.clone();
            let common = args.common.or(defaults);
            let command = Command::try_from(Args { common, ..args })?;
            for note in ignored::check(&own, &command.task)? {
                output::say(&note);
            }
            Ok(Some(command))
        }
        Err(error) => of_clap(&error, typed).map_or(Ok(None), Err),
    }
}

/// Runs a command, and returns the exit code.
fn run(command: Command) -> Result<u8, Failure> {
    let Command { common, task } = command;
    if matches!(task, Task::Serve(_) | Task::Dev(_) | Task::DevNode(_)) {
        spool::start().map_err(|e| Failure::local(format!("cannot start: {e}")))?;
    }
    let output = &mut Output::new(common.json);
    match task {
        Task::Shell(options) => return prompt::run(common, options),
        Task::Lock(task) => {
            return runtime()?.block_on(Box::pin(lock::run(&common, &task)) as Running<'_, u8>);
        }
        Task::Chaos(task) => {
            let running = Box::pin(dev::chaos::run(&common, task, output));
            return runtime()?.block_on(running as Running<'_, u8>);
        }
        Task::Request(request) => {
            let runtime = runtime()?;
            let sent = runtime.block_on(send(&common, request, output));
            // A thread may still wait for stdin.
            runtime.shutdown_background();
            sent
        }
        Task::Dev(dev) => runtime()?.block_on(Box::pin(dev::run(&dev, output)) as Running<'_>),
        Task::Serve(serve) => serve::run(&serve, output, &|daemon| daemon),
        Task::DevNode(serve) => dev::chaos::node::run(&serve, output),
        Task::Certificate(certificate) => certificate::run(&certificate, output),
        Task::Verify(verify) => verify::run(&verify, output),
        Task::Completions(shell) => completions::run(shell, output),
        Task::Manual(folder) => manual::run(&folder, output),
    }?;
    Ok(0)
}

/// Runs a command that connects to a cluster.
fn send<'a>(common: &'a Common, request: Request, output: &'a mut Output) -> Running<'a> {
    output.set_needs_reader(matches!(
        request,
        Request::Get(_)
            | Request::Scan(_)
            | Request::Watch(_)
            | Request::Export(_)
            | Request::Top(_)
    ));
    match request {
        Request::Put(put) => Box::pin(key::put(common, put, output)),
        Request::Get(get) => Box::pin(key::get(common, get, output)),
        Request::Batch(batch) => Box::pin(batch::run(common, batch, output)),
        Request::Transact(task) => Box::pin(data::transact::run(common, task, output)),
        Request::TransactionOutcome(id) => Box::pin(data::transact::outcome(common, id, output)),
        Request::Delete(delete) => Box::pin(delete::run(common, delete, output)),
        Request::Edit(change) => Box::pin(edit::run(common, change, output)),
        Request::Outcome(outcome) => Box::pin(key::outcome(common, outcome, output)),
        Request::Scan(scan) => Box::pin(scan::run(common, scan, output)),
        Request::Collection(task) => Box::pin(data::collection::run(common, *task, output)),
        Request::Watch(task) => Box::pin(watch::run(common, task)),
        Request::Copy(copy, level) => Box::pin(cp::run(common, copy, level, output)),
        Request::Export(export) => Box::pin(export::run(common, export, output)),
        Request::Import(import) => Box::pin(import::run(common, import, output)),
        Request::Bench(bench) => Box::pin(bench::run(common, bench, output)),
        Request::Token(token) => Box::pin(token::run(common, token, output)),
        Request::Status => Box::pin(cluster::status(common, output)),
        Request::Top(task) => Box::pin(top::run(common, task, output)),
        Request::Repair(keyspace) => Box::pin(replicas::repair(common, keyspace, output)),
        Request::Compare(keyspace) => Box::pin(replicas::compare(common, keyspace, output)),
        Request::Ring(ring) => Box::pin(cluster::ring(common, ring, output)),
        Request::Node(node) => Box::pin(members::run(common, node, output)),
        Request::Setup(task) => task.run(common, output),
        Request::Region(task) => Box::pin(region::run(common, task, output)),
        Request::Certificate(task) => Box::pin(certificate::run_online(common, task, output)),
        Request::Recover(recover) => Box::pin(members::recover(common, recover, output)),
        Request::Upgrade(task) => Box::pin(upgrade::run(common, task, output)),
        Request::Cluster(task) => Box::pin(cluster::settings::run(common, task, output)),
        Request::Clock(task) => Box::pin(clock::run(common, task, output)),
        Request::Keyspace(task) => Box::pin(keyspace::run(common, task, output)),
        Request::Backup(task) => Box::pin(backup::run(common, task, output)),
        Request::Restore(task) => Box::pin(backup::restore(common, task, output)),
    }
}

fn runtime() -> Result<Runtime, Failure> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let built = builder.enable_all().build();
    built.map_err(|e| Failure::local(format!("cannot start: {e}")))
}

/// Prints an error on stderr, and with `--json` also as an object on stdout. Returns the exit code.
fn report(failure: &Failure, json: bool) -> u8 {
    if failure.is_broken_pipe() {
        return 0;
    }
    if failure.is_help() {
        output::say(failure.message.trim_end());
    } else if let Some(log) = spool::stderr().filter(|log| log.is_json()) {
        let (code, exit) = (failure.status.code(), failure.status.exit_code());
        let facts = [("code", code.into()), ("exit_code", exit.into())];
        let facts = facts.map(|(name, value)| (name.to_owned(), value));
        let line = json_log::line(tracing::Level::ERROR, "dunlin", &failure.message, facts);
        log.push(line.into_bytes());
    } else {
        // Advice may follow in more lines.
        let (what, advice) = match failure.message.split_once('\n') {
            Some((what, advice)) => (what, format!("\n{advice}")),
            None => (failure.message.as_str(), String::new()),
        };
        let code = failure.status.code();
        output::say(&format!("error: {what} ({code}){advice}"));
    }
    if json
        && !failure.is_reported()
        && let Err(error) = Output::new(true).object(failure.to_json())
    {
        tracing::debug!(%error, "nobody reads the error");
    }
    failure.status.exit_code()
}

/// Converts an error of clap. Returns `None` if the help or the version was asked for, after
/// printing it.
fn of_clap(error: &clap::Error, typed: &[OsString]) -> Option<Failure> {
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => {
            // Clap finds the flag `-h` in `-hello`, which was most likely meant as a value.
            if let Some(value) = before_dashes(typed).find(|arg| is_bundle(arg)) {
                let value = value.display();
                return Some(Failure::usage(format!(
                    "unexpected argument `{value}`. To pass it as a value, write `-- {value}`"
                )));
            }
            // It is no error if nobody reads the output.
            let _ = error.print();
            None
        }
        // No command was typed. The help goes to stderr, without an error message.
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Some(Failure::help(error.render().to_string()))
        }
        _ => {
            let text = error.render().to_string();
            let mut text = text.strip_prefix("error: ").unwrap_or(&text).trim_end();
            let suggestion = suggestions::of(error).map(|command| {
                // Keep only the line that says what is wrong. The others contain another
                // suggestion.
                text = text.lines().next().unwrap_or_default();
                format!(". Try `dunlin {command}`")
            });
            Some(Failure::usage(format!(
                "{text}{}",
                suggestion.unwrap_or_default()
            )))
        }
    }
}

/// Returns whether an argument has several letters after a single dash.
fn is_bundle(arg: &OsString) -> bool {
    let arg = arg.as_encoded_bytes();
    arg.len() > 2 && arg[0] == b'-' && arg[1] != b'-'
}

/// Returns whether `--json` was typed, or the same by another name. Used for errors, whose
/// arguments may not be parsable.
fn asks_for_json(typed: &[OsString]) -> bool {
    let mut before = None;
    before_dashes(typed).any(|arg| {
        let option = before.replace(arg);
        let is_value = option.is_some_and(|option| option == "--output" || option == "-o");
        (is_value && arg.eq_ignore_ascii_case("json"))
            || ["--json", "--output=json", "-ojson"]
                .iter()
                .any(|json| arg.eq_ignore_ascii_case(json))
    })
}

/// Returns the arguments before `--`. Everything after it is a value.
fn before_dashes(typed: &[OsString]) -> impl Iterator<Item = &OsString> {
    typed.iter().take_while(|arg| *arg != "--")
}
