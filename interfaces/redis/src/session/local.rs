//! The commands that the front end answers without the cluster.

use bytes::Bytes;
use dunlin_protocol::Right;

use super::Session;
use crate::command::{
    COMMANDS, Command, Control, Fold, Form, Glob, Keys, Keyword, Local, wrong_arity,
};
use crate::memory::Lease;
use crate::resp::{Reply, quoted};
use crate::script::time;

/// Clients choose their commands by this version.
pub(super) const REDIS_VERSION: &str = "7.2.0";
const MAX_NAME_LEN: usize = 1 << 10;
/// How many commands or settings one request may ask about.
const MAX_NAMES: usize = 1_000;

impl Session {
    pub(super) async fn local(
        &mut self,
        which: Local,
        words: &[Bytes],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let reply = match (which, &words[1..]) {
            (Local::Ping, []) => Reply::status("PONG"),
            (Local::Ping | Local::Echo, [text]) => Reply::Bulk(text.clone()),
            (Local::Ping | Local::Echo, _) => wrong_arity("ping"),
            (Local::Time, _) => time(
                self.host
                    .client()?
                    .cluster_time()
                    .map_or(0, |it| it.0 as i64),
            ),
            (Local::Info, sections) => dunlin_client::boxed(self.info(sections)).await,
            (Local::Unwatch, _) => {
                self.end_transaction();
                Reply::OK
            }
            (Local::Script, _) => dunlin_client::boxed(self.script(words)).await?,
            (Local::Command, []) => Reply::Array(COMMANDS.iter().map(describe).collect()),
            (Local::Client | Local::Command | Local::Config, _) => self.subcommand(which, words)?,
        };
        lease.add(&self.socket.budget, reply.weight(0))?;
        Ok(reply)
    }

    fn subcommand(&mut self, which: Local, words: &[Bytes]) -> Result<Reply, Reply> {
        Ok(
            match (which, Keyword::of(&words[1]).as_str(), &words[2..]) {
                _ if words.len() > MAX_NAMES => unknown_subcommand(words),
                (Local::Client, "id", []) => Reply::Integer(self.id),
                (Local::Client, "getname", []) => {
                    self.chosen.name.clone().map_or(Reply::Null, Reply::Bulk)
                }
                (Local::Client, "setname", [name]) => {
                    self.chosen.name = client_name(name)?;
                    Reply::OK
                }
                (Local::Client, "setinfo", [_, _]) => Reply::OK,
                (Local::Command, "count", []) => Reply::count(COMMANDS.len()),
                (Local::Command, "list", []) => {
                    Reply::Array(COMMANDS.iter().map(|it| Reply::text(it.name)).collect())
                }
                (Local::Command, "info", []) => {
                    Reply::Array(COMMANDS.iter().map(describe).collect())
                }
                (Local::Command, "info", names) => {
                    let find = |name: &Bytes| {
                        COMMANDS
                            .iter()
                            .find(|it| name.eq_ignore_ascii_case(it.name.as_bytes()))
                    };
                    Reply::Array(
                        names
                            .iter()
                            .map(|it| find(it).map_or(Reply::Null, describe))
                            .collect(),
                    )
                }
                (Local::Config, "get", patterns @ [_, ..]) => self.settings(patterns)?,
                _ => unknown_subcommand(words),
            },
        )
    }

    /// Returns those settings of Redis that tools ask for, and that have a true answer.
    fn settings(&self, patterns: &[Bytes]) -> Result<Reply, Reply> {
        let patterns = patterns
            .iter()
            .map(Glob::new)
            .collect::<Result<Vec<_>, _>>()?;
        let databases = self.config.databases.len().to_string();
        let all = [
            ["appendonly", "yes"],
            ["databases", &databases],
            ["maxmemory", "0"],
            ["maxmemory-policy", "noeviction"],
            ["save", ""],
        ];
        let asked = all
            .into_iter()
            .filter(|[name, _]| patterns.iter().any(|it| it.matches(name.as_bytes())));
        Ok(Reply::Map(asked.flatten().map(Reply::text).collect()))
    }
}

pub(super) fn unknown_subcommand(words: &[Bytes]) -> Reply {
    Reply::err(format_args!(
        "unknown subcommand or wrong number of arguments for '{}'",
        quoted(&words[1])
    ))
}

pub(super) fn client_name(name: &[u8]) -> Result<Option<Bytes>, Reply> {
    if name.len() > MAX_NAME_LEN {
        return Err(Reply::err(format_args!(
            "a client name has at most {MAX_NAME_LEN} bytes"
        )));
    }
    if !name.iter().all(u8::is_ascii_graphic) {
        return Err(Reply::error(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    Ok((!name.is_empty()).then(|| Bytes::copy_from_slice(name)))
}

/// Returns an entry of `COMMAND`.
fn describe(command: &Command) -> Reply {
    let flag = match (command.form, command.right) {
        (Form::Script { .. } | Form::Collection(Keys::Counted | Keys::OneAndCounted, _), _) => {
            "movablekeys"
        }
        (Form::Local(_) | Form::Control(_), _) => "fast",
        (_, Some(Right::Read)) => "readonly",
        _ => "write",
    };
    // The first key, the last key, and the distance between keys.
    let keys = match command.form {
        Form::Keyed(Fold::Single, _) => [1, 1, 1],
        Form::Keyed(Fold::Sum | Fold::List, _) | Form::Control(Control::Watch) => [1, -1, 1],
        Form::Keyed(..) | Form::Collection(Keys::Pairs, _) => [1, -1, 2],
        Form::Collection(Keys::One | Keys::OneAndCounted, _) => [1, 1, 1],
        Form::Collection(Keys::Two, _) => [1, 2, 1],
        Form::Collection(Keys::All, _) => [1, -1, 1],
        _ => [0; 3],
    };
    let mut entry = vec![
        Reply::text(command.name),
        Reply::Integer(command.arity.into()),
        Reply::Array(vec![Reply::status(flag)]),
    ];
    entry.extend(keys.map(Reply::Integer));
    // Categories, tips, key specifications and subcommands.
    entry.resize(10, Reply::Array(Vec::new()));
    Reply::Array(entry)
}
