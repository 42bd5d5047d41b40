//! [`Meter`]: reads the metrics of a running node.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::system::{Backups, FailedBackup, Schedules};
use dunlin_protocol::{KeyspaceId, PartitionId};
use dunlin_storage::{Engine, KeyRef, Stats};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::driver::Driver;
use crate::core::NodeMetrics;
use crate::shell::transport::TransportMetrics;

/// How long the node's thread may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of questions that wait for it.
const MAX_QUESTIONS: usize = 16;

/// A node at one moment.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// What the node's thread knows. `None` if it does not answer in time.
    pub running: Option<(NodeMetrics, TransportMetrics)>,
    /// What the storage engine counts.
    pub storage: Stats,
    /// The number of keys with a value in each keyspace. Expired values count until they are
    /// replaced.
    pub values: BTreeMap<KeyspaceId, u64>,
}

type Question = oneshot::Sender<(NodeMetrics, TransportMetrics)>;

/// The questions of all meters.
pub(super) type Questions = mpsc::Receiver<Question>;

/// Reads the metrics of a node, from any thread. Between two readings it costs the node nothing.
#[derive(Clone)]
pub struct Meter {
    engine: Arc<Engine>,
    questions: mpsc::Sender<Question>,
}

impl Meter {
    pub(super) fn new(engine: Arc<Engine>) -> (Self, Questions) {
        let (questions, asked) = mpsc::channel(MAX_QUESTIONS);
        (Self { engine, questions }, asked)
    }

    /// Reads the metrics.
    pub async fn read(&self) -> Metrics {
        let (question, answer) = oneshot::channel();
        let running = match self.questions.try_send(question) {
            Ok(()) => timeout(ANSWER_TIMEOUT, answer)
                .await
                .ok()
                .and_then(Result::ok),
            Err(_) => None,
        };
        let mut values = BTreeMap::new();
        for (stored, size) in self.engine.sizes() {
            *values.entry(stored.without_generation()).or_default() += size.keys;
        }
        Metrics {
            running,
            storage: self.engine.stats(),
            values,
        }
    }

    /// Reads the node's own copy of the record of the backups. This may wait for the disk.
    pub fn backups(&self, place: (KeyspaceId, PartitionId)) -> Option<Backups> {
        Some(self.backups_and_failures(place)?.0)
    }

    /// Like [`backups`](Self::backups), with the keyspaces whose last backup has failed.
    pub fn backups_and_failures(
        &self,
        place: (KeyspaceId, PartitionId),
    ) -> Option<(Backups, Vec<FailedBackup>)> {
        let record = &self.record(place, Backups::KEY)?;
        Some((Backups::from_bytes(record), FailedBackup::list_in(record)))
    }

    /// Like [`backups`](Self::backups), for the schedules.
    pub fn schedules(&self, place: (KeyspaceId, PartitionId)) -> Schedules {
        Schedules::from_bytes(&self.record(place, Schedules::KEY).unwrap_or_default())
    }

    fn record(
        &self,
        (keyspace, partition): (KeyspaceId, PartitionId),
        key: &[u8],
    ) -> Option<Bytes> {
        let read = self.engine.get(KeyRef {
            partition,
            keyspace,
            key,
        });
        read.ok()?.1?.content.bytes().cloned()
    }
}

impl Driver {
    /// Answers the meters. Never ends.
    pub(super) async fn answer_meters(&self) {
        loop {
            let asked = poll_fn(|cx| match self.questions.borrow_mut().poll_recv(cx) {
                Poll::Ready(Some(question)) => Poll::Ready(question),
                // The driver has a meter itself, so there is always one.
                Poll::Ready(None) | Poll::Pending => Poll::Pending,
            });
            let question = asked.await;
            let node = self.node.borrow().metrics(self.now());
            // The asker may have timed out.
            let _ = question.send((node, self.transport.metrics()));
        }
    }
}
