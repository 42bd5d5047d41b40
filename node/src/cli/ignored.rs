//! Notes on options that a command accepts, but that have no effect on it.
//!
//! They are no errors, because scripts pass the same options to all commands.

use dunlin_protocol::Level;

use super::args::{Format, RawCommon};
use super::command::{Request, Task};

/// Returns a note for each such option. `typed` are the common options of this command alone.
pub(super) fn notes(typed: &RawCommon, task: &Task) -> Vec<String> {
    let mut notes = Vec::new();
    let mut note = |is_there: bool, option: &str, why: &str| {
        if is_there {
            notes.push(format!("note: {option} has no effect: {why}"));
        }
    };
    let is_text = typed.output == Some(Format::Text);
    note(typed.json && is_text, "--output text", "--json counts");
    let has_keyspace = typed.keyspace.is_some();
    match task {
        Task::Shell(_) | Task::Lock(_) => {}
        Task::Request(Request::Copy(copy, _)) => {
            let is_other = typed
                .keyspace
                .as_ref()
                .is_some_and(|k| k != copy.keyspace());
            note(is_other, "--keyspace", "dunlin://KEYSPACE/ names it");
        }
        Task::Request(Request::Token(_)) => {
            let why = "--read, --write and --admin name the keyspaces of a token";
            note(has_keyspace, "--keyspace", why);
        }
        Task::Request(Request::Keyspace(_)) => {
            note(has_keyspace, "--keyspace", "the argument NAME names it");
        }
        Task::Request(
            Request::Status
            | Request::Node(_)
            | Request::Region(_)
            | Request::Recover(_)
            | Request::Delegate(_),
        ) => note(
            has_keyspace,
            "--keyspace",
            "the command concerns all of them",
        ),
        Task::Request(Request::Backup(backup)) if !backup.is_client() => {
            note(
                has_keyspace,
                "--keyspace",
                "the command concerns whole runs",
            );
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
        Task::Dev(_)
        | Task::Serve(_)
        | Task::Completions(_)
        | Task::Manual(_)
        | Task::Verify(_)
        | Task::Certificate(_) => {
            for (is_there, option) in [
                (has_keyspace, "--keyspace"),
                (typed.context.is_some(), "--context"),
                (typed.at.is_some(), "--at"),
                (typed.client_region.is_some(), "--region"),
                (typed.session.is_some(), "--session"),
                (typed.timeout.is_some(), "--timeout"),
            ] {
                note(is_there, option, "the command is no client of a cluster");
            }
        }
    }
    notes
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::Args;
    use crate::cli::command::Command;

    #[test]
    fn options_without_effect_are_named() {
        for (line, option) in [
            ("cp a dunlin://x/a --keyspace y", Some("--keyspace")),
            ("cp a dunlin://x/a --keyspace x", None),
            ("token create t --keyspace x", Some("--keyspace")),
            ("certificate client --keyspace x", Some("--keyspace")),
            ("verify --data d --timeout 1s", Some("--timeout")),
            ("scan --level serial", Some("--level serial")),
            ("get k --keyspace x --timeout 1s", None),
        ] {
            let args = Args::parse_from(["dunlin"].into_iter().chain(line.split(' ')));
            let typed = args.common.clone();
            let notes = notes(&typed, &Command::try_from(args).expect(line).task);
            assert_eq!(notes.len(), usize::from(option.is_some()), "{line}");
            assert!(option.is_none_or(|o| notes[0].contains(o)), "{notes:?}");
        }
    }
}
