//! Who a connection is, and which keyspace it reaches.
//!
//! Both are looked up again for each wave, so a revoked token or a renamed keyspace affects
//! connections that are open.

use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dunlin_client::{Consistency, Error, Level, boxed};
use dunlin_front::authorize;
use dunlin_protocol::{Right, Version};
use tokio::time::Instant;

use super::Session;
use crate::command::{Command, Control, Form};
use crate::resp::{Reply, quoted};
use crate::store::Target;

pub(super) const NO_AUTH: Reply = Reply::error("NOAUTH Authentication required.");
const WRONG_PASS: &str = "WRONGPASS invalid username-password pair";
/// How often a listener checks an older cluster's version, and how long a command waits for that.
const VERSION_PERIOD: Duration = Duration::from_secs(1);
const VERSION_WAIT: Duration = Duration::from_millis(50);

impl Session {
    /// Checks the rights for a command, and prepares the target if it needs one.
    pub(super) async fn admit(&mut self, command: &Command) -> Result<(), Reply> {
        use Control::{Auth, Hello, Quit, Reset};
        let begins_wave = self.wave.is_empty();
        if begins_wave {
            self.refresh_rights();
        }
        let is_for_strangers = matches!(command.form, Form::Control(Auth | Hello | Quit | Reset));
        if self.rights.is_none() && !is_for_strangers {
            return Err(match self.chosen.token {
                Some(_) => {
                    Reply::error("NOAUTH the token was revoked, has expired, or cannot be checked")
                }
                None => NO_AUTH,
            });
        }
        if !is_for_strangers {
            self.enter()?;
        }
        if let Some(right) = command.right {
            self.check(right)?;
            if begins_wave {
                self.refresh_target().await?;
            }
        }
        Ok(())
    }

    /// Counts the connection and its memory for its tenant, unless that is done.
    fn enter(&mut self) -> Result<(), Error> {
        if !self.chosen.has_entered
            && !self.host.is_open()
            && let Some(budget) = self.host.enter(&self.identity())?
        {
            (self.socket.budget, self.basis) = (budget, None);
        }
        self.chosen.has_entered = true;
        Ok(())
    }

    pub(super) fn refresh_rights(&mut self) {
        if !self.host.is_open() {
            self.rights = self.host.rights(self.chosen.token.as_deref());
        }
        self.socket.is_trusted = self.rights.is_some();
        self.host.set_busy(self.socket.is_trusted);
    }

    pub(super) fn check(&self, needed: Right) -> Result<(), Reply> {
        Ok(authorize(
            self.rights.as_ref().ok_or(NO_AUTH)?,
            self.keyspace(),
            needed,
        )?)
    }

    pub(super) fn keyspace(&self) -> &str {
        self.config
            .databases
            .get(self.chosen.database)
            .map_or("", String::as_str)
    }

    pub(super) fn target(&self) -> &Target {
        self.target.as_ref().expect("the command was admitted")
    }

    /// Looks for `upgrade finish`. A command that is refused here gets no reply that would tell.
    async fn check_version(&mut self) {
        let (now, due) = (Instant::now(), &self.service.version_due);
        let take_turn = || {
            let mut due = due.lock().unwrap_or_else(PoisonError::into_inner);
            let is_due = *due <= now;
            *due = if is_due { now + VERSION_PERIOD } else { *due };
            is_due
        };
        if take_turn()
            && let Ok(client) = self.host.client()
            && client.cluster_version() < Version::TRANSACTIONS
        {
            let fetch = tokio::spawn(boxed(async move { client.refresh_topology().await }));
            let _ = tokio::time::timeout(VERSION_WAIT, fetch).await;
        }
    }

    pub(super) async fn refresh_target(&mut self) -> Result<(), Error> {
        if !(self.target.as_ref()).is_some_and(|it| it.context.has_collections) {
            boxed(self.check_version()).await;
        }
        let generation = self.host.generation();
        let is_current =
            self.target
                .as_ref()
                .zip(self.basis.as_ref())
                .is_some_and(|(target, basis)| {
                    (basis.0, basis.1.as_ptr())
                        == (generation, Arc::as_ptr(&target.client.topology()))
                });
        if !is_current {
            let mut client = self
                .host
                .client()?
                .in_keyspace(self.keyspace())
                .new_session()
                .refusing_merging();
            if client.keyspace_id().is_none_or(|it| client.is_merging(it)) {
                boxed(client.resolve_keyspace()).await?;
            }
            if let Some(earlier) = &self.target {
                client = client.in_session_of(&earlier.client);
            }
            self.basis = Some((generation, Arc::downgrade(&client.topology())));
            let mut target = Target::new(
                client,
                self.socket.budget.clone(),
                self.level(),
                &self.config,
            );
            if self.chosen.watch.is_some() {
                // A transaction must not build on a value from before its `WATCH`.
                target.read_level = Level::Serial.into();
            }
            self.target = Some(target);
        }
        let level = self.level();
        let target = self.target.as_mut().expect("it was just made");
        if level != Some(Consistency::Session) {
            // Each connection would otherwise remember thousands of versions.
            target.client = target.client.without_session();
        }
        target.tick();
        Ok(())
    }

    /// Handles the credentials of `AUTH` and `HELLO`. The user name is a consistency level.
    pub(super) async fn authenticate(
        &mut self,
        user: Option<&[u8]>,
        password: &[u8],
    ) -> Result<(), Reply> {
        let level = match user {
            Some(user) => Self::level_named(user).map_err(|_| {
                // The name is not repeated, because it may be a misplaced token.
                Reply::Error(
                    format!("{WRONG_PASS}: the user name must be `default` or a consistency level")
                        .into(),
                )
            })?,
            None => self.chosen.consistency,
        };
        if self.host.is_open() || password.is_empty() && self.host.rights(None).is_some() {
            self.chosen.token = None;
        } else {
            let token = str::from_utf8(password).unwrap_or_default();
            if self.host.verify(token).await?.is_none() {
                return Err(Reply::Error(
                    format!("{WRONG_PASS}: there is no such token, or it has expired").into(),
                ));
            }
            self.chosen.token = Some(token.to_owned());
        }
        (self.chosen.consistency, self.basis) = (level, None);
        self.refresh_rights();
        self.chosen.has_entered = false;
        Ok(self.enter()?)
    }

    pub(super) fn level_named(name: &[u8]) -> Result<Option<Consistency>, Reply> {
        if name.is_empty() || name.eq_ignore_ascii_case(b"default") {
            return Ok(None);
        }
        quoted(name).parse().map(Some).map_err(Reply::err)
    }

    /// Names the client as the audit log does.
    pub(super) fn identity(&self) -> String {
        match (&self.chosen.token, self.host.certificate()) {
            // The token was found valid, so its second part is its name and no secret.
            (Some(token), _) => format!("token:{}", token.split('.').nth(1).unwrap_or_default()),
            (None, Some(name)) => format!("certificate:{name}"),
            (None, None) => "anonymous".to_owned(),
        }
    }
}
