//! The region of a client, and its session.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dunlin_protocol::{Action, Consistency, KeyspaceId, Level, RequestOptions, Status};

use crate::client::Client;
use crate::error::Error;
use crate::session::history::History;

/// Regions and sessions. docs/regions.md says what each level promises.
impl Client {
    /// Returns the region in which this client is: the one that answered soonest when it connected,
    /// unless [another one was set](Self::set_region).
    pub fn region(&self) -> String {
        self.core.region()
    }

    /// Lets this client and all its clones be in a region. They ask its nodes first, and only these
    /// at the local levels.
    ///
    /// # Errors
    /// Fails with `INVALID_ARGUMENT` if no member is in this region.
    pub fn set_region(&self, region: &str) -> Result<(), Error> {
        let topology = self.topology();
        let known = topology.regions();
        if !known.contains(&region) {
            // The region may be new, and a retry then succeeds.
            if tokio::runtime::Handle::try_current().is_ok() {
                self.core.refresh_in_background();
            }
            let message = format!("no node is in the region {region:?}: use one of {known:?}");
            return Err(Error::refused(Status::InvalidArgument, message));
        }
        self.core.set_region(region);
        Ok(())
    }

    /// Returns a client with a session of its own, which has seen nothing yet. It shares the
    /// connections of this one.
    ///
    /// A read at [`Consistency::Session`] sees what its session has written, and what it has read
    /// at that level or at a quorum. Clones of a client share its session.
    #[must_use]
    pub fn new_session(&self) -> Self {
        let client = self.with_history(History::default());
        client.history().is_explicit = true;
        client
    }

    /// Like [`new_session`](Self::new_session), for a caller that keeps no session between its
    /// requests. Reads that default to `session` use a quorum, so they still see its writes.
    #[doc(hidden)]
    #[must_use]
    pub fn without_session(&self) -> Self {
        let client = self.with_history(History::default());
        client.history().is_untracked = true;
        client
    }

    /// Returns the session as a short text, for [`resume_session`](Self::resume_session) in another
    /// process or region. It holds no keys or values, and gives no rights.
    pub fn session_token(&self) -> String {
        self.history().to_token()
    }

    /// Returns a client that resumes the session of a [token](Self::session_token).
    ///
    /// ```no_run
    /// # use dunlin_client::{Client, Consistency, Error};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let visitor = client.new_session();
    /// visitor.put("cart:7", "3 pens").consistency(Consistency::Session).await?;
    /// let cookie = visitor.session_token();
    ///
    /// let visitor = client.resume_session(&cookie)?;
    /// let cart = visitor.get("cart:7").consistency(Consistency::Session).text().await?;
    /// assert_eq!(cart.as_deref(), Some("3 pens"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails with `INVALID_ARGUMENT` if the text is no whole token.
    pub fn resume_session(&self, token: &str) -> Result<Self, Error> {
        let message = "the session token is damaged: pass it on unchanged, or begin without one";
        let history = History::from_token(token);
        let history = history.ok_or_else(|| Error::refused(Status::InvalidArgument, message))?;
        Ok(self.with_history(history))
    }

    /// Resolves the consistency of a request: the one that it names, or else its keyspace's.
    pub(crate) fn request_options(
        &self,
        named: Option<Consistency>,
        keyspace: KeyspaceId,
        action: &Action,
    ) -> RequestOptions {
        match named {
            // Without a history, only a read that sees all writes is sure to see the caller's.
            Some(Consistency::Session) if !action.is_write() && self.history().is_untracked => {
                let is_off = self.topology().is_serial_off(keyspace);
                let each = is_off.then_some(Consistency::EachQuorum);
                return RequestOptions::at(each.unwrap_or(Level::Quorum.into()));
            }
            Some(consistency) => return RequestOptions::at(consistency),
            None => {}
        }
        let names = self.core.names();
        let known = names.topology.keyspace(keyspace);
        let level = known.map_or(Level::Quorum, |it| action.default_level(it));
        // The coordinator strengthens a default that the client leaves out.
        let can_follow = |it: &Consistency| match it {
            Consistency::Session => action.is_write() || !self.history().is_untracked,
            _ => self.core.check_region(*it).is_ok(),
        };
        let regional = action.regional_default(names.levels(keyspace));
        RequestOptions::by_default(regional.filter(can_follow).unwrap_or(level.into()))
    }

    fn with_history(&self, history: History) -> Self {
        let mut client = self.clone();
        client.history = Arc::new(Mutex::new(history));
        client
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the session's history, without the versions that a write need no longer exceed.
    pub(crate) fn history_for_write(&self) -> MutexGuard<'_, History> {
        let mut history = self.history();
        self.core.forget_abandoned(&mut history);
        history
    }
}
