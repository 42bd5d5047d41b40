//! `Host`: what a connection needs from its surroundings, which are a listener or a test.

use std::net::IpAddr;

use dunlin_client::{Client, Error};
use dunlin_front::{Boxed, Budget};
use dunlin_protocol::Rights;

/// The defaults describe a connection that is open to everybody, and that nobody observes.
pub(crate) trait Host: Send + Sync {
    fn client(&self) -> Result<Client, Error>;

    /// Returns a number that changes when the client is replaced.
    fn generation(&self) -> u64 {
        0
    }

    fn is_open(&self) -> bool {
        true
    }

    /// Returns the current rights of a token, or else of the client's certificate.
    fn rights(&self, _token: Option<&str>) -> Option<Rights> {
        None
    }

    /// Like [`rights`](Self::rights), but asks the cluster about an unknown token.
    fn verify<'a>(&'a self, _token: &'a str) -> Boxed<'a, Result<Option<Rights>, Error>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns the name in the client's certificate.
    fn certificate(&self) -> Option<&str> {
        None
    }

    fn address(&self) -> Option<IpAddr> {
        None
    }

    /// Counts the connection for a tenant, and returns its memory if it has a share of its own.
    fn enter(&self, _tenant: &str) -> Result<Option<Budget>, Error> {
        Ok(None)
    }

    /// An idle connection may lose its slot to a new one.
    fn set_busy(&mut self, _is_busy: bool) {}

    /// Counts a command, by its index in the table.
    fn count_command(&self, _index: usize) {}

    fn count_error(&self, _text: &str) {}
}

impl Host for Client {
    fn client(&self) -> Result<Client, Error> {
        Ok(self.clone())
    }
}
