//! [`Page`]: gathers the metrics of all nodes, each with its help text, and writes them.

use std::collections::BTreeMap;
use std::fmt;

use dunlin_protocol::NodeId;
use dunlin_storage::Histogram;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;

use crate::Durations;

/// Metrics by their names. The format wants the values of all nodes for a metric in one place.
#[derive(Default)]
pub(super) struct Page {
    families: BTreeMap<String, Family>,
    /// The node whose metrics are added. Its id becomes a label.
    pub(super) node: Option<NodeId>,
}

struct Family {
    help: &'static str,
    kind: MetricType,
    samples: Vec<(Labels, Sample)>,
}

enum Sample {
    Number(f64),
    Distribution(Distribution),
}

pub(super) type Labels = Vec<(&'static str, String)>;

/// A distribution as Prometheus shows it.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Distribution {
    /// The upper bound of each bucket, and the number of values in it.
    buckets: Vec<(f64, u64)>,
    count: u64,
    sum: f64,
}

impl Page {
    pub(super) fn gauge(&mut self, name: &str, help: &'static str, value: f64) {
        self.gauges(name, help, [(Labels::new(), value)]);
    }

    pub(super) fn gauges(
        &mut self,
        name: &str,
        help: &'static str,
        values: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        let samples = values
            .into_iter()
            .map(|(l, value)| (l, Sample::Number(value)));
        self.add(name, help, MetricType::Gauge, samples);
    }

    /// Adds a counter. Its name gets the ending `_total`.
    pub(super) fn counter(&mut self, name: &str, help: &'static str, value: u64) {
        self.counters(name, help, [(Labels::new(), value as f64)]);
    }

    /// Adds counters with labels. Their name gets the ending `_total`.
    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &'static str,
        values: impl IntoIterator<Item = (Labels, f64)>,
    ) {
        let samples = values
            .into_iter()
            .map(|(l, value)| (l, Sample::Number(value)));
        self.add(name, help, MetricType::Counter, samples);
    }

    pub(super) fn histograms(
        &mut self,
        name: &str,
        help: &'static str,
        values: impl IntoIterator<Item = (Labels, Distribution)>,
    ) {
        let samples = values
            .into_iter()
            .map(|(l, value)| (l, Sample::Distribution(value)));
        self.add(name, help, MetricType::Histogram, samples);
    }

    fn add(
        &mut self,
        name: &str,
        help: &'static str,
        kind: MetricType,
        samples: impl Iterator<Item = (Labels, Sample)>,
    ) {
        let node = self.node.map(|node| ("node", node.to_string()));
        let samples = samples.map(|(mut labels, sample)| {
            labels.splice(..0, node.clone());
            (labels, sample)
        });
        let family = self.families.entry(name.to_owned());
        let family = family.or_insert_with(|| Family {
            help,
            kind,
            samples: Vec::new(),
        });
        family.samples.extend(samples);
    }

    pub(super) fn write(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (
            name,
            Family {
                help,
                kind,
                samples,
            },
        ) in &self.families
        {
            let mut family = encoder.encode_descriptor(name, help, None, *kind)?;
            for (labels, sample) in samples {
                let mut metric = family.encode_family(labels)?;
                match (sample, kind) {
                    (Sample::Distribution(all), _) => {
                        let (sum, buckets) = (all.sum, &all.buckets);
                        metric.encode_histogram::<NoLabelSet>(sum, all.count, buckets, None)?;
                    }
                    (Sample::Number(value), MetricType::Counter) => {
                        metric.encode_counter(value, None::<&Exemplar<NoLabelSet, f64>>)?;
                    }
                    (Sample::Number(value), _) => metric.encode_gauge(value)?,
                }
            }
        }
        Ok(())
    }
}

impl Distribution {
    /// Distributes what the storage engine has recorded. A recorded value times `unit` is one in
    /// the unit of the bounds. The engine's own buckets are up to a quarter wide, so a value near a
    /// bound may be counted above it.
    pub(super) fn new(histogram: &Histogram, unit: f64, bounds: &[f64]) -> Self {
        let mut buckets: Vec<_> = bounds.iter().map(|bound| (*bound, 0)).collect();
        for (largest, count) in histogram.buckets() {
            let at = bounds.partition_point(|bound| *bound < largest as f64 * unit);
            if let Some((_, counted)) = buckets.get_mut(at) {
                *counted += count;
            }
        }
        Self {
            buckets,
            count: histogram.count(),
            sum: histogram.sum() as f64 * unit,
        }
    }

    /// Distributes what the storage engine has recorded in nanoseconds, with the same bounds as the
    /// requests.
    pub(super) fn of_nanos(histogram: &Histogram) -> Self {
        let bounds = Durations::BOUNDS.map(|bound| bound.as_secs_f64());
        Self::new(histogram, 1e-9, &bounds)
    }
}

impl From<&Durations> for Distribution {
    fn from(durations: &Durations) -> Self {
        let bounds = Durations::BOUNDS.iter().map(|bound| bound.as_secs_f64());
        Self {
            buckets: bounds.zip(durations.buckets).collect(),
            count: durations.buckets.iter().sum(),
            sum: durations.sum.as_secs_f64(),
        }
    }
}
