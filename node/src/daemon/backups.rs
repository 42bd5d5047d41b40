//! Starts the node's share of the scheduled backups.
//!
//! They run in a child process, so that their memory or a panic cannot stop the node, and then each
//! node that takes over. The node only watches its own copy of the record, which costs no request.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, absolute};
use std::process::Stdio;
use std::time::Duration;

use dunlin_client::Context;
use dunlin_protocol::ClusterId;
use dunlin_protocol::system::Schedules;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::time::sleep;

use super::{on_disk, own};
use crate::config::Config;
use crate::{Meter, Probe};

/// How often the node looks at the record.
const PERIOD: Duration = Duration::from_secs(2);
/// How long it waits after a child that failed.
const BACKOFF: Duration = Duration::from_secs(20);

/// Returns the program that does a node's work. It gets the node's id as a further argument, and a
/// context on stdin, and writes lines for the log to stderr.
pub(super) type Launcher = fn() -> std::process::Command;

pub(super) async fn run(
    launcher: Option<Launcher>,
    config: &Config,
    (cluster, address): (ClusterId, SocketAddr),
    (probe, meter): (Probe, Meter),
) -> Infallible {
    let Some(launcher) = launcher else {
        std::future::pending().await
    };
    loop {
        sleep(PERIOD).await;
        let found = probe
            .inspect(|node, now| Some((node.place_of_record(Schedules::KEY)?, node.time(now))));
        let Some((place, now)) = found.flatten() else {
            continue;
        };
        let meter = meter.clone();
        let schedules = on_disk(move || meter.schedules(place))
            .await
            .unwrap_or_default();
        if !schedules.have_work(config.id, now) {
            continue;
        }
        let own = probe
            .topology()
            .and_then(|it| it.member(config.id).map(|it| it.weight));
        if own == Some(0)
            && schedules
                .by_target
                .values()
                .all(|it| !it.needs_check(config.id, now))
        {
            // A witness is far from the data, so the others go first.
            sleep(BACKOFF).await;
        }
        if let Err(error) = work(launcher().into(), config, cluster, address).await {
            tracing::warn!(%error, "cannot run the scheduled backups");
            sleep(BACKOFF).await;
        }
    }
}

async fn work(
    mut command: Command,
    config: &Config,
    cluster: ClusterId,
    address: SocketAddr,
) -> io::Result<()> {
    let path = |it: &Path| absolute(it).map(|it| it.display().to_string());
    let context = Context {
        cluster: Some(cluster),
        ca: path(&config.tls.ca)?,
        cert: path(&config.tls.cert)?,
        key: path(&config.tls.key)?,
        nodes: vec![own::reachable(address).to_string()],
        max_mtu: Some(config.network.max_mtu),
        http: Vec::new(),
    };
    let context = toml::to_string(&context).map_err(io::Error::other)?;
    command.arg(config.id.to_string()).kill_on_drop(true);
    let command = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn()?;
    child
        .stdin
        .take()
        .expect("it is piped")
        .write_all(context.as_bytes())
        .await?;
    let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).lines();
    while let Some(line) = lines.next_line().await? {
        tracing::info!(line, "scheduled backup");
    }
    match child.wait().await? {
        status if status.success() => Ok(()),
        status => Err(io::Error::other(format!(
            "their process ended with {status}"
        ))),
    }
}
