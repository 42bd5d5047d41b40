//! The commands that change how a connection treats later ones.

use bytes::Bytes;

use super::access::NO_AUTH;
use super::local::{REDIS_VERSION, client_name};
use super::transaction::Queue;
use super::{Choices, Session};
use crate::command::{Control, Keyword, SYNTAX, integer};
use crate::memory::Lease;
use crate::resp::{Dialect, Reply, quoted};

impl Session {
    pub(super) async fn control(
        &mut self,
        which: Control,
        words: &[Bytes],
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        match (which, &words[1..]) {
            (Control::Auth, [password]) => self.authenticate(None, password).await?,
            (Control::Auth, [user, password]) => self.authenticate(Some(user), password).await?,
            (Control::Level, []) => {
                return Ok(self.level().map_or(Reply::text("default"), Reply::text));
            }
            (Control::Level, [name]) => {
                (self.chosen.consistency, self.basis) = (Self::level_named(name)?, None)
            }
            (Control::Auth | Control::Level, _) => return Err(SYNTAX),
            (Control::Hello, arguments) => return self.hello(arguments).await,
            (Control::Select, _) => {
                let number = usize::try_from(integer(&words[1])?).ok();
                let number = number.filter(|it| *it < self.config.databases.len());
                let unknown = Reply::error("ERR DB index is out of range: see redis.databases");
                (self.chosen.database, self.basis) = (number.ok_or(unknown)?, None);
            }
            (Control::Quit, _) => self.has_quit = true,
            (Control::Reset, _) => {
                (self.chosen, self.target) = (Choices::new(), None);
                self.refresh_rights();
                return Ok(Reply::status("RESET"));
            }
            (Control::Multi, _) => self.chosen.queue = Some(Queue::default()),
            (Control::Watch, keys) => self.watch(keys).await?,
            (Control::Exec, _) => return self.execute(lease).await,
            (Control::Discard, _) if self.chosen.queue.is_some() => self.end_transaction(),
            (Control::Discard, _) => return Err(Reply::error("ERR DISCARD without MULTI")),
        }
        Ok(Reply::OK)
    }

    async fn hello(&mut self, mut words: &[Bytes]) -> Result<Reply, Reply> {
        let dialect = match words.split_off_first().map(|it| integer(it)) {
            None => self.chosen.dialect,
            Some(Ok(2)) => Dialect::Resp2,
            Some(Ok(3)) => Dialect::Resp3,
            Some(Ok(_)) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            Some(Err(_)) => {
                return Err(Reply::error(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
        let (mut credentials, mut name) = (None, self.chosen.name.clone());
        while let Some(option) = words.split_off_first() {
            match (Keyword::of(option).as_str(), words) {
                ("auth", [user, password, rest @ ..]) => {
                    (credentials, words) = (Some((user, password)), rest)
                }
                ("setname", [new, rest @ ..]) => (name, words) = (client_name(new)?, rest),
                _ => {
                    return Err(Reply::err(format_args!(
                        "Syntax error in HELLO option '{}'",
                        quoted(option)
                    )));
                }
            }
        }
        if let Some((user, password)) = credentials {
            self.authenticate(Some(user), password).await?;
        }
        self.rights.as_ref().ok_or(NO_AUTH)?;
        (self.chosen.dialect, self.chosen.name) = (dialect, name);
        let facts = [
            ("server", Reply::text("dunlin")),
            ("version", Reply::text(REDIS_VERSION)),
            ("proto", Reply::Integer(dialect as i64)),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Ok(Reply::Map(
            facts
                .into_iter()
                .flat_map(|(name, it)| [Reply::text(name), it])
                .collect(),
        ))
    }
}
