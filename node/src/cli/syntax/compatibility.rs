//! Tests that no command, option or exit code of a release goes away.

#[path = "../../../tests/node/snapshot.rs"]
mod snapshot;

use std::collections::BTreeSet;

use dunlin_protocol::Status;

use super::args::Args;

/// Notes all that may be typed after `path`, also what the help hides.
fn note_words(path: &str, command: &clap::Command, words: &mut BTreeSet<String>) {
    for argument in command.get_arguments() {
        let longs = argument.get_long().into_iter();
        let longs = longs.chain(argument.get_all_aliases().unwrap_or_default());
        let shorts = argument.get_short().into_iter();
        let shorts = shorts.chain(argument.get_all_short_aliases().unwrap_or_default());
        let names = longs.map(|long| format!("--{long}"));
        let names = names.chain(shorts.map(|short| format!("-{short}")));
        let variable = argument.get_env().map(|env| format!("${}", env.display()));
        let value = if argument.get_action().takes_values() {
            " VALUE"
        } else {
            ""
        };
        words.extend(names.chain(variable).map(|n| format!("{path} {n}{value}")));
    }
    let places = 1..=command.get_positionals().count();
    words.extend(places.map(|place| format!("{path} ARGUMENT{place}")));
    for inner in command.get_subcommands() {
        let names = inner.get_all_aliases().chain([inner.get_name()]);
        words.extend(names.map(|name| format!("{path} {name}")));
        note_words(&format!("{path} {}", inner.get_name()), inner, words);
    }
}

#[test]
fn commands_and_options_stay() {
    let mut words = BTreeSet::new();
    note_words("dunlin", &Args::definition(), &mut words);
    snapshot::assert_kept("flags.txt", &words);
}

#[test]
fn codes_keep_their_numbers_and_exit_codes() {
    let line = |status: &Status| {
        let (code, number) = (status.code(), u16::from(*status));
        let (exit, http) = (status.exit_code(), status.http());
        let is_indefinite = status.is_indefinite();
        format!("{code} number={number} exit={exit} http={http} indefinite={is_indefinite}")
    };
    snapshot::assert_kept("statuses.txt", &Status::ALL.iter().map(line).collect());
}
