//! `Metrics`: what the interface counts, and what it shows of its node.

use std::fmt;

use axum::http::{Method, StatusCode};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

/// The method and the status of a request.
type Labels = ([(&'static str, &'static str); 1], [(&'static str, u16); 1]);

/// The metrics of the interface and of its node.
#[derive(Debug)]
pub(crate) struct Metrics {
    listener: dunlin_front::Metrics,
    requests: Family<Labels, Counter>,
    watches: Gauge,
}

impl Metrics {
    pub(crate) fn new(listener: dunlin_front::Metrics) -> Self {
        let (requests, watches) = (Family::default(), Gauge::default());
        listener.register(
            "requests",
            "HTTP requests that were answered",
            requests.clone(),
        );
        listener.register("watches", "Open watches over HTTP", watches.clone());
        Self {
            listener,
            requests,
            watches,
        }
    }

    /// Counts a request.
    pub(crate) fn answered(&self, method: &Method, status: StatusCode) {
        // Clients can invent methods.
        let known = ["GET", "HEAD", "PUT", "POST", "DELETE", "OPTIONS"];
        let method = known.into_iter().find(|known| method == known);
        let labels = (
            [("method", method.unwrap_or("other"))],
            [("status", status.as_u16())],
        );
        self.requests.get_or_create(&labels).inc();
    }

    /// Writes all metrics in the text format of Prometheus.
    pub(crate) async fn show(&self, watches: usize) -> Result<String, fmt::Error> {
        self.watches.set(i64::try_from(watches).unwrap_or(i64::MAX));
        self.listener.show().await
    }
}
