//! `FrontEnds`: the listeners that a dev cluster has beside HTTP.
//!
//! They never keep a cluster from starting: one that cannot run stays off, with a note.

use std::net::SocketAddr;

use dunlin_node::config::{CrossKey, RedisSection, S3Section};
use dunlin_node::data_directory::Identity;
use dunlin_protocol::Version;
use dunlin_s3::{OPEN_ACCESS_KEY, OPEN_SECRET_KEY};
use dunlin_storage::FileDisk;
use serde_json::{Map, Value, json};

use super::layout::Node;
use super::ports::{Probe, Protocol, REDIS_OFFSET, S3_OFFSET, listen};
use crate::cli::failure::Failure;
use crate::cli::terminal::output::{Output, say};

/// The address of each founder's listeners. A list is empty if its front end is off.
#[derive(Debug)]
pub(super) struct FrontEnds {
    s3: Vec<SocketAddr>,
    redis: Vec<SocketAddr>,
}

impl FrontEnds {
    /// Chooses the addresses of founders whose UDP ports begin at `first`.
    pub(super) fn choose(
        first: SocketAddr,
        founders: &[Node],
        is_exposed: bool,
        probe: Probe,
    ) -> Self {
        let probe = |address| probe(Protocol::Tcp, listen(address, is_exposed)).map(drop);
        let choose = |name: &str, offset| {
            addresses(first, offset, founders, probe).unwrap_or_else(|why| {
                say(&format!("note: {name} is off, because {why}"));
                Vec::new()
            })
        };
        Self {
            s3: choose("S3", S3_OFFSET),
            redis: choose("Redis", REDIS_OFFSET),
        }
    }

    pub(super) fn s3(&self, node: u64) -> Option<SocketAddr> {
        self.s3.get(node as usize - 1).copied()
    }

    pub(super) fn redis(&self, node: u64) -> Option<SocketAddr> {
        self.redis.get(node as usize - 1).copied()
    }

    pub(super) fn s3_section(&self, node: u64) -> Option<S3Section> {
        let mut section = S3Section::new(self.s3(node)?);
        section.presigned_sigv2 = true;
        Some(section)
    }

    pub(super) fn redis_section(&self, node: u64, splits: bool) -> Option<RedisSection> {
        let mut section = RedisSection::new(self.redis(node)?);
        section.scripts = true;
        if splits {
            section.cross_key = CrossKey::Split;
        }
        Some(section)
    }

    fn redis_url(&self) -> Option<String> {
        let address = self.redis.first()?;
        let scheme = if address.ip().is_loopback() {
            "redis"
        } else {
            "rediss"
        };
        Some(format!("{scheme}://{address}"))
    }

    /// Adds what clients need to the output of `--json`.
    pub(super) fn describe(&self, object: &mut Map<String, Value>) {
        let s3 = self.s3.first().map(|address| {
            let is_open = address.ip().is_loopback();
            json!({
                "endpoint": format!("{}://{address}", if is_open { "http" } else { "https" }),
                "access_key": is_open.then_some(OPEN_ACCESS_KEY),
                "secret_key": is_open.then_some(OPEN_SECRET_KEY),
            })
        });
        object.insert("s3".to_owned(), s3.into());
        object.insert("redis".to_owned(), self.redis_url().into());
    }

    /// Prints what clients need.
    pub(super) fn print(&self, output: &mut Output) -> Result<(), Failure> {
        match self.s3.first() {
            Some(address) if address.ip().is_loopback() => output.line(format!(
                "s3: export AWS_ENDPOINT_URL=http://{address} AWS_ACCESS_KEY_ID={OPEN_ACCESS_KEY} \
                 AWS_SECRET_ACCESS_KEY={OPEN_SECRET_KEY} AWS_REGION=us-east-1 AWS_ALLOW_HTTP=true"
            ))?,
            Some(address) => output.line(format!(
                "s3: https://{address}, with keys from `dunlin token create NAME --write default --s3`"
            ))?,
            None => {}
        }
        if let Some(url) = self.redis_url() {
            output.line(format!("redis: {url}"))?;
        }
        Ok(())
    }
}

fn addresses(
    first: SocketAddr,
    offset: u16,
    founders: &[Node],
    probe: impl Fn(SocketAddr) -> std::io::Result<()>,
) -> Result<Vec<SocketAddr>, String> {
    // An earlier release may still run these nodes, and would refuse the new sections.
    if founders.iter().all(is_before_version_3) {
        return Err("it needs version 3: run `dunlin upgrade finish`, and restart".to_owned());
    }
    let address = |at: u16| {
        let port = first.port().checked_add(offset + at);
        let address = SocketAddr::new(first.ip(), port.ok_or("--port is too high")?);
        match probe(address) {
            Ok(()) => Ok(address),
            Err(error) => Err(format!(
                "{address} is not free: {error}. Pass `--port auto`"
            )),
        }
    };
    (0..founders.len() as u16).map(address).collect()
}

fn is_before_version_3(node: &Node) -> bool {
    let identity = Identity::load(&FileDisk::open_to_read(node.folder.join("data")));
    matches!(identity, Ok(Some(it)) if it.cluster.is_some() && it.format < u32::from(Version::S3.0))
}
