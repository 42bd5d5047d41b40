//! The commands that the front end answers without the cluster.

use bytes::Bytes;
use dunlin_protocol::Right;

use super::Session;
use crate::command::{
    COMMANDS, Command, Control, Fold, Form, Glob, Keyword, Local, Whole, wrong_arity,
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
            (Local::Info, sections) => self.info(sections),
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
        let databases = self.service.config.databases.len().to_string();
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

    fn info(&self, asked: &[Bytes]) -> Reply {
        let server = format!(
            "redis_version:{REDIS_VERSION} server_name:dunlin dunlin_version:{} \
             redis_mode:standalone arch_bits:{} uptime_in_seconds:{}",
            env!("CARGO_PKG_VERSION"),
            usize::BITS,
            self.service.started.elapsed().as_secs()
        );
        let sections = [
            ("Server", &*server),
            ("Memory", "maxmemory:0 maxmemory_policy:noeviction"),
            ("Persistence", "loading:0"),
            ("Replication", "role:master connected_slaves:0"),
            ("Cluster", "cluster_enabled:0"),
        ];
        let is_asked = |name: &str| {
            asked
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name.as_bytes()))
        };
        let wants_all =
            asked.is_empty() || ["all", "default", "everything"].into_iter().any(is_asked);
        let shown = sections
            .iter()
            .filter(|(name, _)| wants_all || is_asked(name));
        let shown =
            shown.map(|(name, lines)| format!("# {name}\r\n{}\r\n", lines.replace(' ', "\r\n")));
        Reply::Verbatim(Vec::from_iter(shown).join("\r\n"))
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
        (Form::Script { .. }, _) => "movablekeys",
        (Form::Local(_) | Form::Control(_), _) => "fast",
        (_, Some(Right::Read)) => "readonly",
        _ => "write",
    };
    // The first key, the last key, and the distance between keys.
    let keys = match command.form {
        Form::Keyed(Fold::Single, _) => [1, 1, 1],
        Form::Keyed(Fold::Sum | Fold::List, _) | Form::Control(Control::Watch) => [1, -1, 1],
        Form::Keyed(..) => [1, -1, 2],
        Form::Whole(Whole::Rename | Whole::RenameIfAbsent) => [1, 2, 1],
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
