//! Options that a command accepts, but that have no effect on it.
//!
//! Most get a note, because scripts pass the same options to all commands. A destructive command
//! refuses those that seem to choose what it acts on: it would do more than was asked.

use dunlin_client::named_file;
use dunlin_protocol::Level;
use dunlin_protocol::forms::trim;

use super::args::{Format, RawCommon};
use super::command::{Request, Task};
use crate::cli::access::certificate::Online;
use crate::cli::access::token::Token;
use crate::cli::admin::keyspace::Keyspace;
use crate::cli::cp::Copy;
use crate::cli::data::collection::Action;
use crate::cli::dev::chaos::Chaos;
use crate::cli::failure::Failure;
use crate::cli::members::{Node, Setup};
use crate::cli::region::Region;

/// The options that choose what a command acts on.
const SELECTORS: [&str; 3] = ["--keyspace", "--at", "--region"];

/// Returns a note for each such option, or refuses it. `typed` are the common options of this
/// command alone.
pub(crate) fn check(typed: &RawCommon, task: &Task) -> Result<Vec<String>, Failure> {
    let is_destructive = matches!(task, Task::Request(request) if is_destructive(request));
    let is_blank = typed
        .context
        .clone()
        .is_some_and(|it| named_file(it).is_none());
    if is_destructive && is_blank {
        return Err(refusal(
            "--context",
            "it is blank, so the default cluster would be changed",
        ));
    }
    let note = |(option, why)| {
        if is_destructive && SELECTORS.contains(&option) {
            Err(refusal(option, why))
        } else {
            Ok(format!("note: {option} has no effect: {why}"))
        }
    };
    ignored(typed, task).into_iter().map(note).collect()
}

fn refusal(option: &str, why: &str) -> Failure {
    Failure::usage(format!(
        "{option} would be ignored: {why}. Leave it out if you mean that"
    ))
}

/// Whether a command deletes or replaces data in bulk, or takes away nodes or access.
fn is_destructive(request: &Request) -> bool {
    match request {
        Request::Delete(_)
        | Request::Import(_)
        | Request::Restore(_)
        | Request::Recover(_)
        | Request::Region(
            Region::Remove(_) | Region::Failover(_) | Region::Restore(_) | Region::Apply(_),
        )
        | Request::Token(Token::Revoke { .. })
        | Request::Certificate(Online::Revoke(_))
        | Request::Node(Node::Leave { .. }) => true,
        Request::Node(Node::Invite(invite)) => invite.gone.is_some(),
        Request::Keyspace(task) => changed_by(task).is_some(),
        Request::Copy(copy, _) => matches!(copy, Copy::Up { .. } | Copy::Stdin { .. }),
        Request::Collection(task) => matches!(task.action, Action::Delete(_)),
        Request::Backup(task) => task.is_destructive(),
        Request::Upgrade(task) => task.is_finish(),
        _ => false,
    }
}

/// Returns the existing keyspace that a command changes.
fn changed_by(task: &Keyspace) -> Option<&str> {
    match task {
        Keyspace::Alter { name, .. }
        | Keyspace::Rename { name, .. }
        | Keyspace::Drop { name, .. } => Some(name),
        Keyspace::Create { .. } | Keyspace::List | Keyspace::Show(_) => None,
    }
}

/// Returns the options that have no effect, each with the reason.
fn ignored(typed: &RawCommon, task: &Task) -> Vec<(&'static str, &'static str)> {
    let mut notes = Vec::new();
    let mut note = |is_there: bool, option, why| notes.extend(is_there.then_some((option, why)));
    let is_text = typed.output == Some(Format::Text);
    note(typed.json && is_text, "--output text", "--json counts");
    let keyspace = typed.keyspace.as_deref().map(trim);
    let connection = [
        (typed.context.is_some(), "--context"),
        (typed.at.is_some(), "--at"),
        (typed.client_region.is_some(), "--region"),
        (typed.session.is_some(), "--session"),
        (typed.timeout.is_some(), "--timeout"),
    ];
    let has_keyspace = typed.keyspace.is_some();
    match task {
        Task::Shell(_) | Task::Lock(_) => {}
        Task::Request(Request::Copy(copy, _)) => {
            let is_other = keyspace.is_some_and(|k| k != copy.keyspace());
            note(is_other, "--keyspace", "dunlin://KEYSPACE/ names it");
        }
        Task::Request(Request::Token(Token::Revoke { .. })) => {
            note(
                has_keyspace,
                "--keyspace",
                "a token is revoked for all of them",
            );
        }
        Task::Request(Request::Token(_)) => {
            let why = "--read, --write and --admin name the keyspaces of a token";
            note(has_keyspace, "--keyspace", why);
        }
        Task::Request(Request::Setup(Setup::Context(_))) => {
            let why = "--read, --write and --admin name the keyspaces of a context";
            note(has_keyspace, "--keyspace", why);
        }
        Task::Request(Request::Setup(Setup::Init(_))) => {
            for (is_there, option) in [(has_keyspace, "--keyspace")].into_iter().chain(connection) {
                let is_ignored = is_there && option != "--timeout";
                note(is_ignored, option, "the command creates a new cluster");
            }
        }
        Task::Request(Request::Keyspace(task)) => {
            let is_other = has_keyspace && keyspace != changed_by(task);
            note(is_other, "--keyspace", "the argument NAME names it");
        }
        Task::Request(
            Request::Status
            | Request::Node(_)
            | Request::Region(_)
            | Request::Recover(_)
            | Request::Upgrade(_)
            | Request::Clock(_)
            | Request::Cluster(_)
            | Request::Certificate(_),
        ) => note(
            has_keyspace,
            "--keyspace",
            "the command applies to all of them",
        ),
        Task::Request(Request::Backup(backup)) if !backup.is_client() => {
            note(
                has_keyspace,
                "--keyspace",
                "the command applies to whole runs",
            );
            for (is_there, option) in connection {
                note(is_there, option, "the command uses only its target");
            }
        }
        Task::Request(Request::Put(put)) => {
            let is_whole = put.resume.is_some() && put.comparison.is_some();
            note(
                is_whole,
                "--resume",
                "a value that is compared is sent whole",
            );
        }
        Task::Request(Request::Scan(scan)) => {
            let is_serial = scan.level == Some(Level::Serial.into());
            note(is_serial, "--level serial", "a scan reads at `quorum` then");
        }
        Task::Request(_) => {}
        Task::Chaos(task) => {
            for (is_there, option) in [(has_keyspace, "--keyspace")].into_iter().chain(connection) {
                let is_used = option == "--context" && !matches!(task, Chaos::Run(_));
                note(
                    is_there && !is_used,
                    option,
                    "`dunlin chaos` is not a client",
                );
            }
        }
        Task::Dev(_)
        | Task::DevNode(_)
        | Task::Serve(_)
        | Task::Completions(_)
        | Task::Manual(_)
        | Task::Verify(_)
        | Task::Certificate(_) => {
            for (is_there, option) in [(has_keyspace, "--keyspace")].into_iter().chain(connection) {
                note(
                    is_there,
                    option,
                    "the command does not connect to a cluster",
                );
            }
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::syntax::args::Args;
    use crate::cli::syntax::command::Command;

    #[test]
    fn options_without_effect_are_named() {
        for (line, option) in [
            ("cp dunlin://x/a - --keyspace y", Some("--keyspace")),
            ("cp dunlin://x/a a --keyspace y", Some("--keyspace")),
            ("cp a dunlin://x/a --keyspace x", None),
            ("node drain 2 --keyspace x", Some("--keyspace")),
            ("token create t --keyspace x", Some("--keyspace")),
            ("certificate client --keyspace x", Some("--keyspace")),
            ("verify --data d --timeout 1s", Some("--timeout")),
            ("keyspace drop x --keyspace x", None),
            ("backup prune b --keep 1d --context c", Some("--context")),
            ("scan --level serial", Some("--level serial")),
            ("get k --keyspace x --timeout 1s", None),
        ] {
            let args = Args::parse_from(["dunlin"].into_iter().chain(line.split(' ')));
            let typed = args.common.clone();
            let notes = check(&typed, &Command::try_from(args).expect(line).task).expect(line);
            assert_eq!(notes.len(), usize::from(option.is_some()), "{line}");
            assert!(option.is_none_or(|o| notes[0].contains(o)), "{notes:?}");
        }
    }
}
