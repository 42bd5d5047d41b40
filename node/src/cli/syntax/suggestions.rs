//! Suggestions for people who know the commands of other stores.

use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::args::Args;

/// Commands of `redis-cli` and `etcdctl`, and what does the same here.
const COMMANDS: [(&str, &str); 17] = [
    ("count", "scan PREFIX --count"),
    ("decr", "incr KEY -1"),
    ("elect", "lock NAME --holder TEXT -- COMMAND"),
    ("endpoint", "status"),
    ("exists", "get KEY --version"),
    ("hgetall", "map items NAME"),
    ("hset", "map put NAME FIELD VALUE"),
    ("info", "status"),
    ("keys", "scan PREFIX --keys-only"),
    ("member", "node"),
    ("persist", "expire KEY never"),
    ("ping", "status"),
    ("sadd", "set add NAME MEMBER"),
    ("setnx", "cas KEY VALUE --if-absent"),
    ("smembers", "set items NAME"),
    ("ttl", "get KEY --json"),
    ("txn", "cas KEY VALUE --if-version VERSION"),
];

/// Returns the command that the user most likely looks for.
pub(crate) fn of(error: &clap::Error) -> Option<String> {
    let typed = |kind| match error.get(kind) {
        Some(ContextValue::String(typed)) => Some(typed.to_lowercase()),
        _ => None,
    };
    match error.kind() {
        ErrorKind::InvalidSubcommand => {
            let typed = typed(ContextKind::InvalidSubcommand)?;
            // The documentation of Redis has its commands in capitals.
            if Args::definition().find_subcommand(&typed).is_some() {
                return Some(typed);
            }
            let known = COMMANDS.iter().find(|(name, _)| *name == typed);
            known.map(|(_, command)| (*command).to_owned())
        }
        ErrorKind::UnknownArgument if typed(ContextKind::InvalidArg)? == "--prefix" => {
            Some("scan PREFIX".to_owned())
        }
        _ => None,
    }
}
