//! `Wire`: the socket of a connection, which lets a response that fails end so that the client
//! notices.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The socket of a connection.
#[derive(Debug)]
pub(crate) struct Wire {
    stream: TcpStream,
    tap: Tap,
    /// Whether closing the socket resets the connection.
    resets: bool,
}

/// What responses can learn from their [`Wire`], and ask of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tap(Arc<Mutex<Shared>>);

#[derive(Debug, Default)]
struct Shared {
    flushes: u64,
    waiting: Option<Waker>,
    wants_reset: bool,
}

impl Tap {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns how often all that was buffered has been handed to the kernel.
    pub(crate) fn flushes(&self) -> u64 {
        self.shared().flushes
    }

    /// Waits until there have been more than this many [`flushes`](Self::flushes).
    pub(crate) fn poll_flushed(&self, flushes: u64, context: &Context<'_>) -> Poll<()> {
        let mut shared = self.shared();
        if shared.flushes > flushes {
            return Poll::Ready(());
        }
        shared.waiting = Some(context.waker().clone());
        Poll::Pending
    }

    /// Lets the connection end with a reset, unless it is shut down in order. This also holds if
    /// the process is killed.
    pub(crate) fn reset_unless_finished(&self) {
        self.shared().wants_reset = true;
    }
}

impl Wire {
    pub(crate) fn new(stream: TcpStream, tap: Tap) -> Self {
        Self {
            stream,
            tap,
            resets: false,
        }
    }

    fn set_resets(&mut self, resets: bool) -> io::Result<()> {
        if std::mem::replace(&mut self.resets, resets) == resets {
            return Ok(());
        }
        SockRef::from(&self.stream).set_linger(resets.then_some(Duration::ZERO))
    }

    fn prepare_write(&mut self) -> io::Result<Pin<&mut TcpStream>> {
        let resets = self.tap.shared().wants_reset;
        self.set_resets(resets)?;
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Wire {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Wire {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.prepare_write()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.prepare_write()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        let mut shared = self.tap.shared();
        shared.flushes += 1;
        if let Some(waiting) = shared.waiting.take() {
            waiting.wake();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.set_resets(false)?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
