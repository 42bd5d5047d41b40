//! `Socket`: the buffers of a connection, and its stall timeouts.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use dunlin_client::boxed;
use dunlin_front::{Budget, Reserved};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use crate::resp::{Dialect, Reply, Rest};

/// The most that is read or written at once. A client must move this much per stall timeout.
pub(crate) const PIECE: usize = 64 << 10;
/// Replies wait no longer than this for the rest of their pipeline.
const MAX_DELAY: Duration = Duration::from_millis(5);
/// A closing connection discards input until it has been silent this long, or for ten times that.
const LINGER: Duration = Duration::from_millis(100);
/// A client that is gone this soon after its pipeline began has not waited for the replies, so the
/// pipeline is finished. One that leaves later has probably timed out, and may send it again.
const IMPATIENT: Duration = Duration::from_secs(1);
/// Input after such a pause begins a new pipeline.
const PAUSE: Duration = Duration::from_millis(1);

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(crate) struct Socket {
    stream: Box<dyn Stream>,
    pub(crate) budget: Budget,
    pub(crate) stall_timeout: Duration,
    pub(crate) input: BytesMut,
    /// Input that arrived while a write was blocked. Many clients send a whole pipeline before they
    /// read, and would otherwise deadlock.
    backlog: VecDeque<(BytesMut, Reserved)>,
    /// Whether the client may use the budget for a backlog.
    pub(crate) is_trusted: bool,
    output: Vec<u8>,
    delayed_since: Option<Instant>,
    pipeline_began: Instant,
    /// Whether the client has left, so that replies are discarded.
    pub(crate) is_abandoned: bool,
}

impl Socket {
    pub(crate) fn new(stream: Box<dyn Stream>, budget: Budget, stall_timeout: Duration) -> Self {
        Self {
            stream,
            budget,
            stall_timeout,
            input: BytesMut::new(),
            backlog: VecDeque::new(),
            is_trusted: false,
            output: Vec::new(),
            delayed_since: None,
            pipeline_began: Instant::now(),
            is_abandoned: false,
        }
    }

    /// Adds to the input, and returns how many bytes. Fails at the end of the stream.
    pub(crate) async fn read(&mut self) -> io::Result<usize> {
        while let Some((piece, _)) = self.backlog.pop_front() {
            if !piece.is_empty() {
                self.input.extend_from_slice(&piece);
                return Ok(piece.len());
            }
        }
        self.input.reserve(PIECE / 2);
        let began = Instant::now();
        let read = self
            .stream
            .read_buf(&mut (&mut self.input).limit(PIECE))
            .await;
        if began.elapsed() >= PAUSE {
            self.pipeline_began = Instant::now();
        }
        match read? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            len => Ok(len),
        }
    }

    /// Buffers a reply, and writes only what does not fit.
    pub(crate) async fn send(&mut self, reply: Reply, dialect: Dialect) -> io::Result<()> {
        match reply.encode(dialect, &mut self.output) {
            Rest::Nothing if self.output.len() < PIECE => Ok(()),
            rest => boxed(self.send_rest(rest, dialect)).await,
        }
    }

    async fn send_rest(&mut self, mut rest: Rest, dialect: Dialect) -> io::Result<()> {
        // The next element is the last one.
        let mut due = Vec::new();
        loop {
            match rest {
                Rest::Nothing => {}
                Rest::Elements(mut elements) if due.is_empty() => {
                    elements.reverse();
                    due = elements;
                }
                Rest::Elements(elements) => due.extend(elements.into_iter().rev()),
                Rest::Bytes(bytes) => {
                    self.flush().await?;
                    self.write(&bytes).await?;
                    self.output.extend_from_slice(b"\r\n");
                }
            }
            if self.output.len() >= PIECE {
                self.flush().await?;
            }
            match due.pop() {
                Some(element) => rest = element.encode(dialect, &mut self.output),
                None => return Ok(()),
            }
        }
    }

    /// Keeps a slow pipeline from looking dead, and notices if its client has gone.
    pub(crate) async fn flush_if_late(&mut self) -> io::Result<()> {
        if !self.output.is_empty()
            && self
                .delayed_since
                .get_or_insert_with(Instant::now)
                .elapsed()
                > MAX_DELAY
        {
            self.flush().await?;
        }
        Ok(())
    }

    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        let mut output = std::mem::take(&mut self.output);
        self.write(&output).await?;
        output.clear();
        output.shrink_to(2 * PIECE);
        (self.output, self.delayed_since) = (output, None);
        Ok(())
    }

    async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if !self.is_abandoned
            && let Err(error) = self.deliver(bytes).await
        {
            if error.kind() == ErrorKind::TimedOut || self.pipeline_began.elapsed() > IMPATIENT {
                return Err(error);
            }
            self.is_abandoned = true;
        }
        Ok(())
    }

    async fn deliver(&mut self, bytes: &[u8]) -> io::Result<()> {
        for mut piece in bytes.chunks(2 * PIECE) {
            let mut stall = None;
            poll_fn(|context| {
                if let Poll::Ready(written) = self.poll_write(context, &mut piece) {
                    return Poll::Ready(written);
                }
                self.read_ahead(context)?;
                let stall = stall.get_or_insert_with(|| Box::pin(sleep(self.stall_timeout)));
                stall
                    .as_mut()
                    .poll(context)
                    .map(|()| Err(ErrorKind::TimedOut.into()))
            })
            .await?;
        }
        Ok(())
    }

    fn poll_write(&mut self, context: &mut Context<'_>, bytes: &mut &[u8]) -> Poll<io::Result<()>> {
        while !bytes.is_empty() {
            match std::task::ready!(Pin::new(&mut self.stream).poll_write(context, bytes))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                len => *bytes = &bytes[len..],
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            if let Some((piece, _)) = self.backlog.back_mut().filter(|it| it.0.len() < PIECE) {
                let Poll::Ready(1..) = pin!(self.stream.read_buf(piece)).poll(context)? else {
                    return Ok(());
                };
            } else if self.is_trusted
                && let Some(reserved) = self.budget.reserve_if_ample(PIECE)
            {
                self.backlog
                    .push_back((BytesMut::with_capacity(PIECE), reserved));
            } else {
                return Ok(());
            }
        }
    }

    /// Closes after the last reply. Unread input would make the kernel reset the connection, and
    /// discard replies.
    pub(crate) async fn close(&mut self) -> io::Result<()> {
        self.flush().await?;
        let closing = async {
            self.stream.shutdown().await?;
            loop {
                self.input.clear();
                timeout(LINGER, self.read()).await??;
            }
        };
        timeout(10 * LINGER, closing).await?
    }
}
