//! `Scripts`: what the rest of the crate knows about Lua.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_front::{Boxed, Budget};

use crate::command::{Context, State};
use crate::resp::Reply;

/// An interpreter with a cache of scripts.
pub(crate) trait Scripts: Send + Sync {
    /// Caches a script, and returns its name.
    fn remember(&self, owner: String, source: &[u8]) -> Result<String, Reply>;

    fn find(&self, name: &[u8]) -> Option<Bytes>;

    fn name_of(&self, source: &[u8]) -> String;

    /// Returns how many scripts of an owner are cached.
    fn count(&self, owner: &str) -> usize;

    /// Forgets the scripts of an owner, or all.
    fn forget(&self, owner: Option<&str>);

    /// Fails if the script does not compile.
    fn check(&self, owner: String, source: Bytes) -> Boxed<'_, Result<(), Reply>>;

    /// Runs a script on one state for each distinct key. A large heap counts towards `budget`.
    fn run(
        &self,
        call: Arc<Call>,
        states: Vec<State>,
        cx: Context,
        budget: Budget,
    ) -> Boxed<'_, Result<(Vec<State>, Reply), Reply>>;
}

/// An `EVAL`.
#[cfg_attr(
    not(feature = "listener"),
    expect(dead_code, reason = "Lua reads the fields")
)]
pub(crate) struct Call {
    pub(crate) scripts: Arc<dyn Scripts>,
    /// The token or certificate. Owners share no interpreter.
    pub(crate) owner: String,
    pub(crate) source: Bytes,
    pub(crate) keys: Vec<Bytes>,
    /// Each of them once, sorted.
    pub(crate) distinct_keys: Vec<Bytes>,
    pub(crate) arguments: Vec<Bytes>,
    /// The error for commands that write, if the script may only read.
    pub(crate) write_refusal: Option<Reply>,
}

/// Returns the reply to `TIME`.
pub(crate) fn time(now: i64) -> Reply {
    Reply::Array(vec![
        Reply::text(now / 1_000),
        Reply::text(now % 1_000 * 1_000),
    ])
}

/// After scripts have taken this long in one transaction or update, no further one starts.
pub(crate) const MAX_TOTAL_TIME: std::time::Duration = std::time::Duration::from_secs(5);
pub(crate) const READ_ONLY: Reply =
    Reply::error("ERR Write commands are not allowed from read-only scripts.");
pub(crate) const TOO_LATE: Reply =
    Reply::error("TRYAGAIN the scripts before this one took too long, so it did not run");
