//! `Metrics`: what a listener counts.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::prometheus_text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

use crate::Boxed;
use crate::budget::Budget;

/// Reads the metrics of the node.
type ReadNode = Arc<dyn Fn() -> Boxed<'static, Box<dyn Collector>> + Send + Sync>;

/// The metrics of a process. Clones share the listeners.
#[derive(Clone, Default)]
pub(crate) struct Sources {
    pub(crate) node: Option<ReadNode>,
    listeners: Arc<Mutex<BTreeMap<&'static str, Arc<Series>>>>,
}

struct Series {
    registry: Mutex<Registry>,
    memory: Gauge,
    budget: Budget,
}

/// The metrics of a listener, whose names begin like `dunlin_http_`. Clones share them.
#[derive(Clone)]
pub struct Metrics {
    protocol: &'static str,
    own: Arc<Series>,
    sources: Sources,
    /// Open connections.
    pub(crate) connections: Gauge,
    /// Connections that found no slot.
    pub(crate) refused: Counter,
}

impl Metrics {
    pub(crate) fn new(protocol: &'static str, budget: Budget, sources: Sources) -> Self {
        let prefix = format!("dunlin_{}", protocol.to_ascii_lowercase());
        let own = Arc::new(Series {
            registry: Mutex::new(Registry::with_prefix(prefix)),
            memory: Gauge::default(),
            budget,
        });
        lock(&sources.listeners).insert(protocol, own.clone());
        let metrics = Self {
            protocol,
            own,
            sources,
            connections: Gauge::default(),
            refused: Counter::default(),
        };
        let help = format!("Open {protocol} connections");
        metrics.register("connections", &help, metrics.connections.clone());
        let help = format!("{protocol} connections refused at the connection limit");
        metrics.register("refused_connections", &help, metrics.refused.clone());
        let help = format!("Memory used by the values of {protocol} requests");
        metrics.register("memory_bytes", &help, metrics.own.memory.clone());
        metrics
    }

    /// Adds a metric of the protocol.
    pub fn register(&self, name: &str, help: &str, metric: impl Metric) {
        lock(&self.own.registry).register(name, help, metric);
    }

    /// Returns the metrics of the node and all its listeners, in Prometheus's text format.
    pub async fn show(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        if let Some(read) = &self.sources.node {
            let mut node = Registry::default();
            node.register_collector(read().await);
            encode(&mut text, &node)?;
        }
        let mut listeners = lock(&self.sources.listeners).clone();
        // A program may start several listeners for one protocol.
        listeners.insert(self.protocol, self.own.clone());
        for series in listeners.values() {
            series
                .memory
                .set(i64::try_from(series.budget.used()).unwrap_or(i64::MAX));
            encode(&mut text, &lock(&series.registry))?;
        }
        Ok(text)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}
