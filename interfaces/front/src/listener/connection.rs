//! `Connection`: a client that has a slot, and has completed the TLS handshake.

use std::sync::Arc;
use std::time::Duration;

use dunlin_client::boxed;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use super::connection_limits::Slot;
use super::tls::Tls;
use crate::Boxed;
use crate::access::Certified;
use crate::gate::Gate;
use crate::wire::{Tap, Wire};

/// A socket, with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A client's connection.
pub struct Connection {
    /// The socket.
    pub stream: Box<dyn Stream>,
    /// The client's certificate, if it has shown one.
    pub certified: Option<Certified>,
    /// Its share of the limits, which must be held as long as the socket.
    pub slot: Slot,
    /// Completes when the connection should take no more requests: the listener stops, its
    /// certificates were replaced, or the client's has expired.
    pub outdated: Boxed<'static, ()>,
    /// Only a chaos test has one.
    pub gate: Option<Arc<dyn Gate>>,
    pub(crate) tap: Tap,
}

impl Connection {
    /// Returns `None` if the handshake fails.
    pub(super) async fn open(
        stream: TcpStream,
        tls: Option<&Tls>,
        stall_timeout: Duration,
        slot: Slot,
        mut stopping: watch::Receiver<bool>,
    ) -> Option<Self> {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot turn off the delay of small packets");
        }
        let tap = Tap::default();
        let mut stopped = boxed(async move { drop(stopping.wait_for(|it| *it).await) });
        let Some(tls) = tls else {
            let stream = Box::new(Wire::new(stream, tap.clone()));
            return Some(Self {
                stream,
                certified: None,
                slot,
                outdated: stopped,
                gate: None,
                tap,
            });
        };
        let mut renewed = tls.renewed();
        let accepted = tokio::select! {
            biased;
            accepted = timeout(stall_timeout, tls.accept(stream, tap.clone())) => accepted,
            () = &mut stopped => return None,
            () = slot.lost.notified() => return None,
        };
        let (stream, certified) = accepted
            .unwrap_or_else(|elapsed| Err(elapsed.into()))
            .inspect_err(|error| tracing::debug!(%error, "a TLS handshake failed"))
            .ok()?;
        let expired = Certified::ended(certified.clone());
        let outdated = boxed(async move {
            tokio::select! {
                biased;
                () = stopped => {}
                // The new CA may not know the client.
                _ = renewed.changed() => {}
                () = expired => {}
            }
        });
        Some(Self {
            stream: Box::new(stream),
            certified,
            slot,
            outdated,
            gate: None,
            tap,
        })
    }
}
