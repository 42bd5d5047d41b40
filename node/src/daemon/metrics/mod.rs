//! What the process shows at `/metrics`: the requests, the peers and the disk of each of its nodes,
//! and its own memory and files.
//!
//! docs/operations.md says how to use it. The dashboard and the alerts in `ops/` use these names,
//! and a test checks that each one is served.

mod backups;
mod page;
mod repair;
mod running;
mod storage;
mod traces;
mod usage;

use std::fmt;

use dunlin_protocol::{Millis, NodeId};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tokio::task::JoinSet;

use super::nodes::Running;
use crate::{Metrics, system_time};
use dunlin_client::boxed;
use page::Page;
use usage::{NodeUsage, Usage};

/// Reads everything that the process shows.
#[derive(Clone)]
pub(super) struct Reader {
    running: Running,
    started: Millis,
    dropped_log_lines: Option<fn() -> u64>,
}

/// What the process shows at one moment.
#[derive(Debug)]
struct Shown {
    nodes: Vec<(NodeId, Metrics, backups::Records, NodeUsage)>,
    usage: Usage,
}

impl Reader {
    /// Creates a reader for the nodes of this process, which has just started.
    pub(super) fn new(running: Running, dropped_log_lines: Option<fn() -> u64>) -> Self {
        let started = system_time();
        Self {
            running,
            started,
            dropped_log_lines,
        }
    }

    pub(super) async fn read(self) -> Box<dyn Collector> {
        let mut reading = JoinSet::new();
        for node in self.running.all() {
            reading.spawn(boxed(async move {
                let metrics = node.meter.read().await;
                let backups = backups::read(node.meter.clone(), &metrics).await;
                (
                    node.config.id,
                    metrics,
                    backups,
                    blocking(move || NodeUsage::read(&node)).await,
                )
            }));
        }
        let (started, dropped) = (self.started, self.dropped_log_lines);
        let usage = blocking(move || Usage::read(started, dropped.map(|count| count()))).await;
        let mut nodes = reading.join_all().await;
        nodes.sort_unstable_by_key(|(node, ..)| *node);
        Box::new(Shown { nodes, usage })
    }
}

/// Asks the system. That may hang, for example if it asks the disk for its free space.
async fn blocking<T: Send + 'static>(read: impl FnOnce() -> T + Send + 'static) -> T {
    let read = tokio::task::spawn_blocking(read).await;
    read.unwrap_or_else(|join| std::panic::resume_unwind(join.into_panic()))
}

impl Collector for Shown {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let page = &mut Page::default();
        for (node, metrics, backups, usage) in &self.nodes {
            page.node = Some(*node);
            if let Some((node, transport)) = &metrics.running {
                running::write(page, node, transport);
                repair::write(page, node);
                traces::write_tracer(page, &node.tracer);
                backups::write(page, node, backups);
                running::write_keys(page, node, &metrics.values);
            }
            storage::write(page, &metrics.storage);
            usage.write(page);
        }
        page.node = None;
        self.usage.write(page);
        page.write(encoder)
    }
}
