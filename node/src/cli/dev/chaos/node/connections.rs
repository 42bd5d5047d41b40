//! Lost replies and cut connections at the HTTP, S3 and Redis front ends.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_front::{Connection, Disruption, Gate, Handler, Stream};
use dunlin_node::since_epoch;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::Control;
use super::recorder::text;
use crate::cli::dev::chaos::fault::Fault;
use crate::cli::dev::chaos::order::{Access, Interface, Kind};
use crate::cli::dev::chaos::rules::{Ending, Request};

/// How much of a body an HTTP server may have read together with its headers.
const READ_AHEAD_BYTES: u64 = 128 << 10;

/// The faults of one connection.
struct Saboteur {
    control: Control,
    interface: &'static str,
    /// Ends the connection.
    strikes: mpsc::Sender<Strike>,
    fuse: Mutex<Option<Fuse>>,
}

/// The cut that the current request awaits.
struct Fuse {
    bytes_left: usize,
    /// Whether received bytes count. Otherwise they belong to the next request.
    is_upload: bool,
    strike: Strike,
}

struct Strike {
    fault: u64,
    stall: Duration,
    request: Request,
}

pub(super) fn wrap(control: Control, interface: &'static str, inner: Handler) -> Handler {
    Arc::new(move |mut connection: Connection| {
        let ((strikes, mut struck), mut control) = (mpsc::channel(1), control.clone());
        let saboteur = Arc::new(Saboteur {
            control: control.clone(),
            interface,
            strikes,
            fuse: Mutex::default(),
        });
        connection.gate = Some(saboteur.clone());
        connection.stream = Box::new(Metered {
            inner: connection.stream,
            saboteur,
            is_cut: false,
        });
        let mut serving = inner(connection);
        boxed(async move {
            let Strike {
                fault,
                stall,
                request,
            } = tokio::select! {
                            biased;
                            Some(strike) = struck.recv() => strike,
                            Some(strike) = total_cut(control.clone(), interface) => strike,
            () = &mut serving => return,
                        };
            control.record(Request {
                ended: since_epoch(),
                ..request
            });
            // The socket stays open and silent until `serving` is dropped.
            let healed = control.rules.wait_for(|it| !it.faults.contains_key(&fault));
            let _ = timeout_at(Instant::now() + stall, healed).await;
        })
    })
}

/// Waits for a new `cut` of all requests, which also ends watches and transfers that have begun.
async fn total_cut(mut control: Control, interface: &str) -> Option<Strike> {
    let known = control
        .rules
        .borrow_and_update()
        .faults
        .keys()
        .last()
        .copied();
    loop {
        control.rules.changed().await.ok()?;
        let rules = control.rules.borrow_and_update();
        let is_total = |(id, it): &(&u64, &Fault)| {
            Some(**id) > known
                && it.kind == Kind::Cut
                && it.reaches(rules.node, interface)
                && (it.rate, it.count, it.only, it.after) == (1.0, None, None, None)
        };
        if let Some((id, fault)) = rules.faults.iter().find(is_total) {
            return Some(Strike::new(
                *id,
                fault,
                format!("open {interface} connection"),
            ));
        }
    }
}

impl Strike {
    fn new(id: u64, fault: &Fault, asked: String) -> Self {
        let (answered, result) = match fault.kind {
            Kind::LoseReply => ("reply lost", Ending::LostReply),
            _ => ("connection cut", Ending::Cut),
        };
        let request = Request {
            began: since_epoch(),
            asked,
            answered: answered.to_owned(),
            result,
            ..Request::default()
        };
        Self {
            fault: id,
            stall: fault.stall,
            request,
        }
    }
}

impl Saboteur {
    /// Returns whether a fault is in force and has hits left, and uses one.
    fn may_hit(&self, fault: u64) -> bool {
        let rules = self.control.rules.borrow();
        let limit = rules.faults.get(&fault).map(|it| it.count);
        limit.is_some_and(|limit| limit.is_none_or(|it| rules.count("hits", fault) <= it.into()))
    }

    fn fuse(&self) -> MutexGuard<'_, Option<Fuse>> {
        self.fuse.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Gate for Saboteur {
    fn judge(
        &self,
        verb: &str,
        target: &[u8],
        is_write: bool,
        len: Option<u64>,
    ) -> Option<Disruption> {
        *self.fuse() = None;
        // Health checks, metrics and the console's files are spared.
        if self.interface == Interface::Http.name() && !target.starts_with(b"/v1/") {
            return None;
        }
        let asked = || {
            format!(
                "{} {} {}",
                self.interface,
                text(verb.as_bytes()),
                text(target)
            )
        };
        let strike = |id, fault| Strike::new(id, fault, asked());
        let rules = self.control.rules.borrow().clone();
        let mut chosen = rules.faults.iter().rev().filter(|(id, it)| {
            matches!(it.kind, Kind::LoseReply | Kind::Cut)
                && it.reaches(rules.node, self.interface)
                && it
                    .only
                    .is_none_or(|only| (only == Access::Writes) == is_write)
                && (it.rate >= 1.0 || (rules.draw(**id) as f64) < it.rate * u64::MAX as f64)
        });
        let (id, fault) = chosen.find(|(id, fault)| {
            if let Some(bytes_left) = fault.after {
                let excess = len.unwrap_or(u64::MAX).saturating_sub(bytes_left as u64);
                // An upload that may have arrived whole must not run.
                let has_arrived =
                    excess <= READ_AHEAD_BYTES || self.interface == Interface::Redis.name();
                if excess == 0 || !has_arrived {
                    self.fuse().get_or_insert(Fuse {
                        bytes_left,
                        is_upload: excess > 0,
                        strike: strike(**id, fault),
                    });
                    return false;
                }
            }
            self.may_hit(**id)
        })?;
        let (strike, strikes) = (strike(*id, fault), self.strikes.clone());
        let end = boxed(async move {
            // With HTTP/2, another request may have ended the connection.
            let _ = strikes.try_send(strike);
            std::future::pending().await
        });
        Some(Disruption::new(fault.kind == Kind::LoseReply, end))
    }
}

/// A stream that goes silent after some bytes.
struct Metered {
    inner: Box<dyn Stream>,
    saboteur: Arc<Saboteur>,
    is_cut: bool,
}

impl Metered {
    /// Returns how many bytes may pass. It is never ready once the connection is cut.
    fn poll_allowance(&mut self, is_read: bool) -> Poll<usize> {
        let mut fuse = self.saboteur.fuse();
        let counts = fuse.as_ref().is_some_and(|it| it.is_upload || !is_read);
        if let Some(Fuse { strike, .. }) = fuse.take_if(|it| counts && it.bytes_left == 0)
            && self.saboteur.may_hit(strike.fault)
        {
            self.is_cut = true;
            let _ = self.saboteur.strikes.try_send(strike);
        }
        if self.is_cut {
            return Poll::Pending;
        }
        Poll::Ready(
            fuse.as_ref()
                .filter(|_| counts)
                .map_or(usize::MAX, |it| it.bytes_left),
        )
    }

    fn spend(&self, bytes: usize, is_read: bool) {
        if let Some(fuse) = &mut *self.saboteur.fuse()
            && (fuse.is_upload || !is_read)
        {
            fuse.bytes_left = fuse.bytes_left.saturating_sub(bytes);
        }
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let most = ready!(self.poll_allowance(true)).min(buffer.remaining());
        let mut part = ReadBuf::new(buffer.initialize_unfilled_to(most));
        ready!(Pin::new(&mut self.inner).poll_read(cx, &mut part))?;
        let len = part.filled().len();
        buffer.advance(len);
        self.spend(len, true);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        // Many clients take a response whose headers end early for an empty one.
        let is_head = bytes.starts_with(b"HTTP/1.") && !self.is_cut;
        if is_head && let Some(end) = bytes.windows(4).position(|it| it == b"\r\n\r\n") {
            return Pin::new(&mut self.inner).poll_write(cx, &bytes[..end + 4]);
        }
        let most = ready!(self.poll_allowance(false)).min(bytes.len());
        let len = ready!(Pin::new(&mut self.inner).poll_write(cx, &bytes[..most]))?;
        self.spend(len, false);
        Poll::Ready(Ok(len))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
