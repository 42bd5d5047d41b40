//! Starts the threads that help a node.

use std::io;
use std::thread::{Builder, JoinHandle};

/// Starts a thread. What it logs names the same node as what this thread logs.
pub(super) fn start(name: &str, run: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    let node = tracing::Span::current();
    let builder = Builder::new().name(name.to_owned());
    builder.spawn(move || node.in_scope(run))
}

/// Spawns a task on this thread. Its type is erased, so that all tasks share tokio's code.
pub(crate) fn spawn_local<T: 'static>(
    future: impl Future<Output = T> + 'static,
) -> tokio::task::JoinHandle<T> {
    tokio::task::spawn_local(Box::pin(future) as std::pin::Pin<Box<dyn Future<Output = T>>>)
}

/// A task that ends when this is dropped.
pub(crate) struct AbortOnDrop(pub(crate) tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Gives this thread a third of the CPU time of other threads, when they compete.
pub(super) fn lower_priority() {
    // Only Linux has a priority for each thread.
    #[cfg(target_os = "linux")]
    if let Err(error) = rustix::process::nice(5) {
        debug!(%error, "a background thread keeps its priority");
    }
}
