//! `INFO`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::Size;
use tokio::time::{Instant, timeout};

use super::Session;
use super::local::REDIS_VERSION;
use crate::lock;
use crate::resp::Reply;

/// Many clients send `INFO` as they connect, so it must be quick and cheap.
const SIZES_TIMEOUT: Duration = Duration::from_millis(300);
const SIZES_LAST: Duration = Duration::from_secs(1);

/// When the nodes were last asked for the sizes of the keyspaces, and their latest answer.
#[derive(Default)]
pub(super) struct Sizes(Arc<Mutex<Known>>);

type Known = (Option<Instant>, BTreeMap<String, Size>);

impl Session {
    pub(super) async fn info(&mut self, asked: &[Bytes]) -> Reply {
        let is_named =
            |name: &str| (asked.iter()).any(|it| it.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all =
            asked.is_empty() || ["all", "default", "everything"].into_iter().any(is_named);
        let is_asked = |name: &str| wants_all || is_named(name);
        let (mut keyspace, mut bytes) = (Vec::new(), 0);
        if is_asked("Keyspace") || is_asked("Memory") {
            for (number, size) in self.sizes().await {
                bytes += size.bytes;
                keyspace.push(format!("db{number}:keys={},expires=0,avg_ttl=0", size.keys));
            }
        }
        let service = &self.service;
        let [opened, closed, commands] = [&service.last_id, &service.closed, &service.commands]
            .map(|it| it.load(Ordering::Relaxed));
        let server = format!(
            "redis_version:{REDIS_VERSION} server_name:dunlin dunlin_version:{} \
             redis_mode:standalone arch_bits:{} uptime_in_seconds:{}",
            env!("CARGO_PKG_VERSION"),
            usize::BITS,
            service.started.elapsed().as_secs()
        );
        let clients = format!("connected_clients:{} blocked_clients:0", opened - closed);
        let memory = format!("used_memory:{bytes} maxmemory:0 maxmemory_policy:noeviction");
        let stats =
            format!("total_connections_received:{opened} total_commands_processed:{commands}");
        let sections = [
            ("Server", &*server),
            ("Clients", &clients),
            ("Memory", &memory),
            ("Persistence", "loading:0"),
            ("Stats", &stats),
            ("Replication", "role:master connected_slaves:0"),
            ("Cluster", "cluster_enabled:0"),
            ("Keyspace", &keyspace.join(" ")),
        ];
        let shown = sections.iter().filter(|(name, _)| is_asked(name));
        let shown = shown.map(|(name, lines)| {
            let lines = lines.split_whitespace().flat_map(|it| [it, "\r\n"]);
            format!("# {name}\r\n{}", String::from_iter(lines))
        });
        Reply::Verbatim(Vec::from_iter(shown).join("\r\n"))
    }

    /// Returns the sizes of the databases that have keys, and that the client may read.
    async fn sizes(&mut self) -> Vec<(usize, Size)> {
        let (shared, client) = (&self.service.sizes.0, self.host.client());
        let is_due = (lock(shared).0).is_none_or(|at| at.elapsed() >= SIZES_LAST);
        if let (true, Ok(client)) = (is_due, client) {
            lock(shared).0 = Some(Instant::now());
            let shared = shared.clone();
            // A late answer serves the next request.
            let asking = tokio::spawn(dunlin_client::boxed(async move {
                let all = client.keyspaces().await.into_iter().flatten();
                let known = all.filter_map(|it| Some((it.keyspace.name, it.size?)));
                let known = BTreeMap::from_iter(known);
                if !known.is_empty() {
                    lock(&shared).1 = known;
                }
            }));
            let _ = timeout(SIZES_TIMEOUT, asking).await;
        }
        let sizes = &lock(shared).1;
        let may_read = |name: &str| self.rights.as_ref().is_some_and(|it| it.can_read(name));
        let databases = self.config.databases.iter().enumerate();
        let readable = databases.filter(|(_, name)| may_read(name));
        let known = readable.filter_map(|(number, name)| Some((number, *sizes.get(name)?)));
        known.filter(|(_, size)| size.keys > 0).collect()
    }
}
