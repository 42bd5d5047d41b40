//! The trace that the requests of a task belong to.

use std::future::{Future, IntoFuture};

use dunlin_protocol::frame::FrameError;
use dunlin_protocol::{Outgoing, TraceParent, Version};

tokio::task_local! {
    static PARENT: Option<TraceParent>;
}

/// Awaits `work`, and makes all its reads, writes and scans part of a distributed trace.
///
/// Nodes that export traces then report their spans as children of `parent`. With `None`, they make
/// their own sampling decision. Tasks that `work` spawns are not part of the trace, unless they get
/// [`current_trace`].
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use dunlin_client::{TraceParent, in_trace};
///
/// let parent: TraceParent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse()?;
/// in_trace(parent, client.increment("visits", 1)).await?;
/// # Ok(())
/// # }
/// ```
pub fn in_trace<W: IntoFuture>(
    parent: impl Into<Option<TraceParent>>,
    work: W,
) -> InTrace<W::IntoFuture> {
    PARENT.scope(parent.into(), work.into_future())
}

/// The future of [`in_trace`].
type InTrace<F> = tokio::task::futures::TaskLocalFuture<Option<TraceParent>, F>;

/// Returns the parent that [`in_trace`] has given to the present task.
pub fn current_trace() -> Option<TraceParent> {
    PARENT.try_with(|parent| *parent).ok().flatten()
}

/// Lets a future that becomes a task of its own stay in the present trace.
pub(crate) fn inherit<F: Future>(future: F) -> InTrace<F> {
    in_trace(current_trace(), future)
}

/// Appends the frame that `write` writes, after one with the present trace if there is one and the
/// connection's version has such frames.
pub(crate) fn write_traced(
    out: &mut Outgoing,
    version: Version,
    write: impl FnOnce(&mut Outgoing) -> Result<(), FrameError>,
) -> Result<(), FrameError> {
    match current_trace() {
        Some(parent) => parent.announce(out, version, write),
        None => write(out),
    }
}
