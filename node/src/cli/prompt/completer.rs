//! [`Completer`]: completes commands, options and keys.

use std::ffi::{OsStr, OsString};
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::{Cell, CollectionKind};
use rustyline::completion::Pair;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper, Result, highlight::Highlighter, hint::Hinter};
use tokio::runtime::Handle;

use super::link::Link;
use super::words;
use crate::cli::syntax::args::Args;

/// How long the prompt looks for keys, beside two round trips. It shows those that it has found
/// until then.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(400);
/// Maximum number of keys to offer.
const MAX_KEYS: u64 = 100;
/// Commands that take keys, and how many of their first arguments are keys.
const TAKE_KEYS: [(&str, usize); 9] = [
    ("put", 1),
    ("get", 1),
    ("delete", usize::MAX),
    ("cas", 1),
    ("incr", 1),
    ("append", 1),
    ("expire", 1),
    ("scan", 1),
    ("outcome", 1),
];
/// Options whose values are keys, or the beginnings of keys.
const NAME_KEYS: [&str; 3] = ["prefix", "start", "end"];
const LEVELS: [&str; 11] = [
    "one",
    "two",
    "three",
    "quorum",
    "all",
    "serial",
    "local-one",
    "local-quorum",
    "each-quorum",
    "session",
    "bounded=10s",
];

/// What may stand at the cursor.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Expected {
    /// One of these words.
    Word(Vec<String>),
    /// A key of this keyspace. `None` means the keyspace of the prompt.
    Key(Option<String>),
    /// The name of a map or set in this keyspace, or a field once the name is known.
    Cell(Option<String>, CollectionKind, Option<String>),
    Keyspace,
    Region,
}

pub(super) struct Completer {
    definition: clap::Command,
    link: Rc<Link>,
    runtime: Handle,
}

impl Completer {
    pub(super) fn new(link: Rc<Link>, runtime: Handle) -> Self {
        Self {
            definition: definition(),
            link,
            runtime,
        }
    }

    /// Returns the keys that begin with `prefix`, in order.
    fn keys(&self, keyspace: Option<String>, prefix: &str) -> Vec<String> {
        let Some(client) = self.link.current() else {
            return Vec::new();
        };
        let keyspace = keyspace.unwrap_or_else(|| self.link.common().keyspace.clone());
        let client = client.in_keyspace(&keyspace);
        let scan = client.scan().prefix(prefix.to_owned()).keys_only();
        let timeout = SEARCH_TIMEOUT + client.distance() * 2;
        let mut pages = scan.limit(MAX_KEYS).timeout(timeout).pages();
        let mut keys = Vec::new();
        let search = async {
            while let Ok(Some(entries)) = pages.next().await {
                let texts = entries
                    .iter()
                    .filter_map(|entry| std::str::from_utf8(entry.key.as_bytes()).ok());
                keys.extend(texts.map(str::to_owned));
            }
        };
        // If the time is over, the keys found so far are still useful.
        let _ = self
            .runtime
            .block_on(async { tokio::time::timeout(timeout, search).await });
        keys.sort_unstable();
        keys
    }

    /// Returns the fields of a collection, or without a name the names, that begin with `word`.
    fn cells(
        &self,
        keyspace: Option<String>,
        kind: CollectionKind,
        name: Option<&str>,
        word: &str,
    ) -> Vec<String> {
        let base = kind.prefix(name.unwrap_or(word).as_bytes());
        let base = String::from_utf8_lossy(&base);
        let prefix = match name {
            Some(_) => format!("{base}{word}"),
            None => base.split('/').take(1).collect(),
        };
        let part = |key: String| {
            let cell = Cell::parse(key.as_bytes()).filter(|it| it.kind == kind)?;
            String::from_utf8(name.map_or_else(|| cell.name(), |_| cell.field.to_vec())).ok()
        };
        let mut parts = Vec::from_iter(self.keys(keyspace, &prefix).into_iter().filter_map(part));
        parts.dedup();
        parts
    }
}

impl rustyline::completion::Completer for Completer {
    type Candidate = Pair;

    fn complete(&self, line: &str, pos: usize, _: &Context<'_>) -> Result<(usize, Vec<Pair>)> {
        let (start, word) = words::last(&line[..pos]);
        let before = words::split(&line.as_bytes()[..start]).unwrap_or_default();
        let found = match expected_at(&self.definition, &before, &word) {
            Expected::Word(words) => words,
            Expected::Key(keyspace) => self.keys(keyspace, &word),
            Expected::Cell(keyspace, kind, name) => {
                self.cells(keyspace, kind, name.as_deref(), &word)
            }
            Expected::Keyspace => {
                let topology = self.link.current().map(|client| client.topology());
                let keyspaces = topology
                    .iter()
                    .flat_map(|topology| topology.live_keyspaces());
                keyspaces.map(|k| k.name.clone()).collect()
            }
            Expected::Region => {
                let topology = self.link.current().map(|client| client.topology());
                let regions = topology.iter().flat_map(|topology| topology.regions());
                let named = regions.filter(|name| !name.is_empty());
                named.map(str::to_owned).collect()
            }
        };
        let pair = |name: String| {
            // Such a key cannot be typed, and would act on the terminal.
            if name.contains(dunlin_protocol::forms::is_unprintable) {
                return None;
            }
            let quoted = shlex::try_quote(&name).ok()?;
            Some(Pair {
                replacement: format!("{quoted} "),
                display: name,
            })
        };
        let fits = found.into_iter().filter(|name| name.starts_with(&word));
        Ok((start, fits.filter_map(pair).collect()))
    }
}

impl Validator for Completer {
    /// Lets a command continue on the next line if a quote is not closed.
    fn validate(&self, context: &mut ValidationContext<'_>) -> Result<ValidationResult> {
        let mut pending = super::pending::Pending::default();
        let lines = context.input().split('\n');
        let commands = lines.map(|line| pending.push(line.as_bytes()));
        Ok(match commands.fold(None, |_, last| last) {
            Some(_) => ValidationResult::Valid(None),
            None => ValidationResult::Incomplete,
        })
    }
}

impl Hinter for Completer {
    type Hint = String;
}

impl Highlighter for Completer {}

impl Helper for Completer {}

/// Returns the definition of the command line, with the global options in every command.
fn definition() -> clap::Command {
    let mut definition = Args::definition();
    definition.build();
    definition
}

/// Returns what may follow `before` in place of `word`.
fn expected_at(definition: &clap::Command, before: &[OsString], word: &str) -> Expected {
    let mut before = before.iter().map(OsString::as_os_str).peekable();
    before.next_if_eq(&OsStr::new("dunlin"));
    let nothing = Expected::Word(Vec::new());
    let Some(command) = before.next() else {
        return Expected::Word(subcommands(definition).chain(["exit".to_owned()]).collect());
    };
    let Some(mut command) = definition.find_subcommand(command) else {
        return nothing;
    };
    let top = command.get_name();
    let (mut arguments, mut keyspace, mut open) = (Vec::new(), None, None);
    for word in before {
        let text = word.to_string_lossy();
        match open.take() {
            Some("keyspace") => keyspace = Some(text.into_owned()),
            Some(_) => {}
            None => match text.strip_prefix("--") {
                Some(name) => open = option_with_value(command, name),
                None => match command.find_subcommand(word) {
                    Some(inner) if arguments.is_empty() => command = inner,
                    _ => arguments.push(text.into_owned()),
                },
            },
        }
    }
    match open {
        Some("keyspace") => return Expected::Keyspace,
        Some("region") => return Expected::Region,
        Some("level") => return Expected::Word(LEVELS.map(str::to_owned).to_vec()),
        Some(option) if NAME_KEYS.contains(&option) => return Expected::Key(keyspace),
        Some(_) => return nothing,
        None => {}
    }
    if word.starts_with('-') {
        let options = command.get_arguments().filter(|arg| !arg.is_hide_set());
        let names = options.filter_map(|arg| Some(format!("--{}", arg.get_long()?)));
        return Expected::Word(names.collect());
    }
    if command.has_subcommands() && arguments.is_empty() {
        return Expected::Word(subcommands(command).collect());
    }
    let kinds = [CollectionKind::Map, CollectionKind::Set];
    if let Some(kind) = kinds.into_iter().find(|it| it.to_string() == top)
        && arguments.len() < command.get_positionals().count().min(2)
    {
        return Expected::Cell(keyspace, kind, arguments.pop());
    }
    match TAKE_KEYS.iter().find(|(name, _)| *name == top) {
        Some((_, keys)) if arguments.len() < *keys => Expected::Key(keyspace),
        _ => nothing,
    }
}

fn subcommands(command: &clap::Command) -> impl Iterator<Item = String> {
    let shown = command.get_subcommands().filter(|it| !it.is_hide_set());
    shown.map(|it| it.get_name().to_owned())
}

/// Returns the name of an option if its value has to follow.
fn option_with_value<'a>(command: &'a clap::Command, name: &str) -> Option<&'a str> {
    let mut options = command.get_arguments();
    let option = options.find(|arg| arg.get_long() == Some(name))?;
    option
        .get_action()
        .takes_values()
        .then(|| option.get_long())?
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(line: &str) -> Expected {
        let (start, word) = words::last(line);
        let before = words::split(&line.as_bytes()[..start]).expect("whole words");
        expected_at(&definition(), &before, &word)
    }

    #[test]
    fn the_place_in_the_line_decides_what_is_completed() {
        for line in [
            "get ",
            "dunlin get us",
            "rm a b ",
            "put --ttl 5s k",
            "ls ",
            "delete --prefix ",
            "scan --limit 5 ",
        ] {
            assert_eq!(at(line), Expected::Key(None), "{line}");
        }
        assert_eq!(
            at("get --keyspace orders "),
            Expected::Key(Some("orders".to_owned()))
        );
        assert_eq!(at("get k --keyspace "), Expected::Keyspace);
        assert_eq!(
            at("set add "),
            Expected::Cell(None, CollectionKind::Set, None)
        );
        assert_eq!(
            at("map get m "),
            Expected::Cell(None, CollectionKind::Map, Some("m".to_owned()))
        );
        assert_eq!(at("get k --region "), Expected::Region);
        for (line, word) in [
            ("", "get"),
            ("g", "status"),
            ("set ", "contains"),
            ("map items m --", "--count"),
            ("get --", "--range"),
            ("get k --", "--keyspace"),
            ("put k v --level ", "serial"),
            ("get k --level ", "local-quorum"),
        ] {
            assert!(
                matches!(at(line), Expected::Word(words) if words.iter().any(|w| w == word)),
                "{line}"
            );
        }
        for line in ["put k ", "get k ", "put k v --ttl ", "nonsense ", "status "] {
            assert_eq!(at(line), Expected::Word(Vec::new()), "{line}");
        }
    }
}
