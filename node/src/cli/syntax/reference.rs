//! Tests that docs/reference/cli.md says what clap's definition does.

#[path = "../../../tests/node/program/reference/page.rs"]
mod page;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use clap::{Arg, Command};

use self::page::{Page, sources};
use super::args::Args;

/// The environment variables, and what they do.
const VARIABLES: &[(&str, &str)] = &[
    (
        "DUNLIN_CONTEXT",
        "The [context file](docs/reference/configuration.md#a-client), unless `--context` names one. The Rust client reads it, too. If neither is set, the running `dunlin dev` is used",
    ),
    (
        "DUNLIN_KEYSPACE",
        "The keyspace that replaces `default`, unless `--keyspace` names one. It does not narrow commands that cover all keyspaces, such as `backup` and `restore`. The Python client reads it, too",
    ),
    (
        "DUNLIN_REGION",
        "The [region](docs/regions.md) of the client, unless `--region` or `--at` names one",
    ),
    (
        "DUNLIN_CONFIG",
        "The [configuration](docs/reference/configuration.md#a-node) of `dunlin serve`, unless `--config` names one",
    ),
    (
        "DUNLIN_BACKUP_IDENTITY",
        "The identity file for [encrypted backups](docs/backup.md#encryption), unless `--identity` names one",
    ),
    (
        "DUNLIN_LOG",
        "Log level of a node: `error`, `warn`, `info` (the default) or `debug`, or per-module levels, such as `info,dunlin_node=debug`",
    ),
    (
        "DUNLIN_LOCK_TOKEN",
        "`dunlin lock` sets it for its command: the [fencing token](docs/watch.md#fencing-tokens)",
    ),
    (
        "DUNLIN_URL",
        "The nodes' HTTP addresses, separated by commas. `dunlin chaos run` sets it for its command, and the HTTP clients read it",
    ),
    (
        "DUNLIN_CHAOS_URL",
        "`dunlin chaos run` sets it for its command: the [fault API](docs/chaos.md#the-fault-api)",
    ),
    (
        "DUNLIN_PROGRAM",
        "The binary that the pytest fixtures run. `dunlin chaos run` sets it for its command",
    ),
    (
        "DUNLIN_SEED",
        "Only for [tests with `dunlin-sim`](docs/testing-your-app.md): the seeds to run, such as `42` or `0..1000`",
    ),
    (
        "DUNLIN_HOURS",
        "Only for such tests: run new seeds for this many hours",
    ),
    (
        "DUNLIN_COMMIT",
        "Only while compiling: the commit that a node logs at start, if Git cannot tell",
    ),
    (
        "OTEL_EXPORTER_OTLP_ENDPOINT",
        "The collector to which a node sends traces. Nodes also read [other `OTEL_` variables](docs/reference/monitoring.md#variables)",
    ),
    ("NO_COLOR", "If set, the help and the log have no colours"),
    (
        "NOTIFY_SOCKET",
        "Set by systemd. `dunlin serve` reports to it when it [is ready and when it stops](docs/deployment.md#the-service)",
    ),
    (
        "XDG_RUNTIME_DIR",
        "`dunlin dev` registers its cluster in the folder `dunlin` there, or else in `~/.local/state/dunlin`",
    ),
    (
        "XDG_STATE_HOME",
        "`dunlin shell` keeps its history in `dunlin/history` there, or else below `~/.local/state`",
    ),
];

/// Returns help text as Markdown: an option that is not in backticks gets them.
fn markdown(text: Option<impl ToString>) -> String {
    let text = text.map(|text| text.to_string()).unwrap_or_default();
    let word = |word: &str| {
        let name = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        if name.starts_with("--") {
            format!("`{name}`{}", &word[name.len()..])
        } else {
            word.replace('<', "\\<").replace('*', "\\*")
        }
    };
    let part = |(at, part): (usize, &str)| match at % 2 {
        0 => part.split_inclusive([' ', '\n']).map(word).collect(),
        _ => format!("`{part}`"),
    };
    text.split('`').enumerate().map(part).collect()
}

fn row(arg: &Arg) -> [String; 2] {
    let takes_value = arg.get_action().takes_values();
    let short = arg.get_short().map(|short| format!("`-{short}`, "));
    let mut help = markdown(arg.get_long_help().or(arg.get_help()));
    let words = arg.get_possible_values().into_iter();
    let words = words.filter(|word| !word.is_hide_set());
    let defaults = arg.get_default_values().iter();
    let notes: [(_, Vec<_>); 3] = [
        ("one of", words.map(|w| w.get_name().to_owned()).collect()),
        (
            "default",
            defaults.map(|d| d.display().to_string()).collect(),
        ),
        (
            "env",
            Vec::from_iter(arg.get_env().map(|e| e.display().to_string())),
        ),
    ];
    for (note, values) in notes {
        if takes_value && !values.is_empty() {
            help += &format!(" [{note}: `{}`]", values.join("`, `"));
        }
    }
    [format!("{}`{arg}`", short.unwrap_or_default()), help]
}

fn is_shown(arg: &&Arg) -> bool {
    !arg.is_hide_set() && arg.get_id() != "help"
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    let inner = command.get_subcommands();
    inner.filter(|inner| !inner.is_hide_set() && inner.get_name() != "help")
}

/// Lists the subcommands, with links to them.
fn list(page: &mut Page, path: &str, command: &Command) {
    let row = |inner: &Command| {
        let name = inner.get_name();
        let link = format!("[`{name}`](#{}-{name})", path.replace(' ', "-"));
        [link, markdown(inner.get_about())]
    };
    page.table(["Command", "What it does"], subcommands(command).map(row));
}

/// Describes each subcommand of `outer`, which is typed as `path`.
fn describe(page: &mut Page, path: &str, outer: &Command) {
    for command in subcommands(outer) {
        let path = format!("{path} {}", command.get_name());
        let depth = path.split(' ').count().min(3);
        page.block(&format!("{} {path}", "#".repeat(depth)));
        let about = markdown(command.get_long_about().or(command.get_about()));
        // Clap takes the full stop off the summary.
        let (summary, rest) = about.split_once("\n\n").unwrap_or((&about, ""));
        page.text(&format!("{}.\n\n{rest}", summary.trim_end_matches('.')));
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage:").lines().map(str::trim);
        let usage: Vec<_> = usage.collect();
        page.block(&format!("```text\n{}\n```", usage.join("\n")));
        let aliases: Vec<_> = command.get_all_aliases().collect();
        if !aliases.is_empty() {
            page.text(&format!("Also typed as `{}`.", aliases.join("`, `")));
        }
        let own = command.get_arguments().filter(is_shown);
        let own = own.filter(|arg| !arg.is_global_set());
        page.table(["Argument", "Meaning"], own.map(row));
        list(page, &path, command);
        if let Some(more) = command.get_after_long_help().or(command.get_after_help()) {
            page.block(&format!("```text\n{more}\n```"));
        }
        describe(page, &path, command);
    }
}

#[test]
fn the_page_has_every_command_and_option() {
    let mut dunlin = Args::definition();
    dunlin.build();
    let mut page = Page::new("The command line");
    page.text(
        "`dunlin COMMAND --help` prints the same as this page. [Errors](docs/reference/errors.md) has the exit
        codes, and [Input](docs/input.md) the forms of times, sizes and files.",
    );
    list(&mut page, "dunlin", &dunlin);
    page.block("## Common options");
    page.text("Every command takes `--json`. The others are for commands that use a cluster.");
    let common = dunlin.get_arguments().filter(|arg| arg.is_global_set());
    page.table(["Option", "Meaning"], common.filter(is_shown).map(row));
    page.block("## Environment");
    let row = |(name, meaning): &(&str, &str)| [format!("`{name}`"), meaning.to_string()];
    page.table(["Variable", "Meaning"], VARIABLES.iter().map(row));
    describe(&mut page, "dunlin", &dunlin);
    page.assert_is("docs/reference/cli.md");
}

#[test]
fn the_variables_are_those_that_the_code_reads() {
    let folders = [
        "node/src",
        "node/core/src",
        "client/src",
        "interfaces/http/src",
        "sim/src",
    ];
    let files = folders.into_iter().flat_map(|it| sources(Path::new(it)));
    let mut read = BTreeSet::new();
    for file in files {
        let mut parts = file.iter().rev().take_while(|part| *part != "src");
        if parts.any(|part| part == "tests" || part == "tests.rs" || part == "reference.rs") {
            continue;
        }
        let text = fs::read_to_string(file).expect("text");
        let code = text.split("#[cfg(test)]\nmod tests {").next();
        let is_name = |word: &&str| word.chars().all(|c| c.is_ascii_uppercase() || c == '_');
        let names = code.unwrap_or_default().split('"').filter(is_name);
        let is_ours = |name: &&str| name.starts_with("DUNLIN_") || name.starts_with("XDG_");
        read.extend(names.filter(is_ours).map(str::to_owned));
    }
    // Libraries read these.
    read.extend(["NO_COLOR", "NOTIFY_SOCKET"].map(str::to_owned));
    // This one stands for all that docs/reference/monitoring.md lists.
    read.insert("OTEL_EXPORTER_OTLP_ENDPOINT".to_owned());
    let listed = VARIABLES.iter().map(|(name, _)| name.to_string());
    assert_eq!(read, listed.collect(), "VARIABLES has to list them");
}
