//! [`Recording`]: the faults and requests of a run, and its timeline.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_node::since_epoch;
use dunlin_timeline::{Fate, Note, Operation, Timeline, Trouble};

use super::fault::Fault;
use super::order::Kind;
use super::rules::{Ending, Request};

/// Only the last requests are kept, because a test usually ends soon after its failure.
pub(super) const MAX_REQUESTS: usize = 50_000;
/// The same for the marks of stale reads, of lost replies, and of failed calls.
const MAX_NOTES: usize = 100;
/// The lane of lost replies and cuts, which would hide the faults of single nodes.
const CONNECTIONS: &str = "connections";

/// Clones share their contents.
#[derive(Clone)]
pub(super) struct Recording {
    began: Duration,
    log: Arc<Mutex<Log>>,
}

#[derive(Default)]
struct Log {
    faults: BTreeMap<u64, Trouble>,
    crashes: Vec<Note>,
    requests: VecDeque<(u64, Request)>,
    total: usize,
}

/// A run's summary. Stale reads, lost replies and failed calls are counted among the requests that
/// were kept.
pub(super) struct Report {
    pub(super) timeline: Timeline,
    pub(super) requests: usize,
    pub(super) stale_reads: usize,
    pub(super) lost_replies: usize,
    pub(super) failed_calls: usize,
    pub(super) crashes: usize,
}

impl Recording {
    pub(super) fn start() -> Self {
        Self {
            began: since_epoch(),
            log: Arc::default(),
        }
    }

    pub(super) fn begin_fault(&self, id: u64, fault: &Fault) {
        let trouble = Trouble {
            began: self.now(),
            ended: None,
            what: fault.to_string(),
            lanes: match fault.kind {
                Kind::LoseReply | Kind::Cut => vec![CONNECTIONS.to_owned()],
                _ => fault.nodes.iter().map(|it| format!("node {it}")).collect(),
            },
        };
        self.log().faults.insert(id, trouble);
    }

    pub(super) fn end_fault(&self, id: u64) {
        self.log()
            .faults
            .entry(id)
            .and_modify(|it| it.ended = Some(self.now()));
    }

    pub(super) fn note_crash(&self, node: u64) {
        let text = format!("node {node} has ended unexpectedly");
        self.log().crashes.push(Note {
            at: self.now(),
            text,
        });
    }

    pub(super) fn add(&self, node: u64, request: Request) {
        let mut log = self.log();
        if log.requests.len() == MAX_REQUESTS {
            log.requests.pop_front();
        }
        // The request behind a lost reply is recorded separately.
        log.total += usize::from(request.result != Ending::LostReply);
        log.requests.push_back((node, request));
    }

    /// Ends the recording. The caller adds the timeline's title and failure.
    pub(super) fn report(&self, nodes: usize) -> Report {
        let Log {
            faults,
            crashes,
            requests,
            total,
        } = std::mem::take(&mut *self.log());
        let mut operations = Vec::from_iter(requests.iter().map(|it| self.operation(it.0, &it.1)));
        let stale = stale_reads(&Vec::from_iter(requests.iter().map(|it| &it.1)));
        let lost = Vec::from_iter(
            (0..requests.len()).filter(|it| requests[*it].1.result == Ending::LostReply),
        );
        // A refused write has several attempts.
        let mut ids = BTreeSet::new();
        let failed = Vec::from_iter((0..requests.len()).filter(|at| {
            let id = requests[*at].1.failed_id.as_ref();
            id.is_some_and(|id| ids.insert(id))
        }));
        let stale_reads = Vec::from_iter(stale.iter().map(|it| it[1]));
        let mut notes = crashes.clone();
        for (what, marked) in [
            ("stale read", &stale_reads),
            ("lost reply", &lost),
            ("failed call", &failed),
        ] {
            let last = marked.iter().rev().take(MAX_NOTES);
            notes.extend(last.map(|at| &operations[*at]).map(|it| Note {
                at: it.began,
                text: format!("{what}: {} {}", it.asked, it.key),
            }));
        }
        for [write, read] in stale {
            let missed = format!(" (stale: it missed {})", operations[write].asked);
            operations[read].answered += &missed;
        }
        let timeline = Timeline {
            length: self.now(),
            nodes: (1..=nodes)
                .map(|it| format!("node {it}"))
                .chain([CONNECTIONS.to_owned()])
                .collect(),
            clients: (1..=nodes)
                .map(|it| format!("requests at node {it}"))
                .collect(),
            operations,
            faults: faults.into_values().collect(),
            notes,
            ..Timeline::default()
        };
        Report {
            timeline,
            requests: total,
            stale_reads: stale_reads.len(),
            lost_replies: lost.len(),
            failed_calls: failed.len(),
            crashes: crashes.len(),
        }
    }

    fn operation(&self, node: u64, request: &Request) -> Operation {
        Operation {
            began: request.began.saturating_sub(self.began),
            client: format!("requests at node {node}"),
            key: request.key.clone(),
            asked: request.asked.clone(),
            answered: request.answered.clone(),
            fate: match request.result {
                Ending::Read(_) | Ending::Written(_) | Ending::Done => Fate::Done,
                Ending::Refused => Fate::Refused,
                Ending::Unknown | Ending::LostReply | Ending::Cut => Fate::Unknown,
            },
            ended: Some(request.ended.saturating_sub(self.began)),
        }
    }

    fn now(&self) -> Duration {
        since_epoch().saturating_sub(self.began)
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Finds the reads that returned a lower version than a write that had ended before they began.
/// Returns the positions of each such write and read, in order of time.
fn stale_reads(requests: &[&Request]) -> Vec<[usize; 2]> {
    let events = requests
        .iter()
        .enumerate()
        .filter_map(|(at, it)| match &it.result {
            Ending::Read(version) => Some((it.began, false, at, version)),
            Ending::Written(version) => Some((it.ended, true, at, version)),
            _ => None,
        });
    let (mut events, mut newest, mut stale) = (Vec::from_iter(events), BTreeMap::new(), Vec::new());
    events.sort_unstable();
    for (_, is_write, at, version) in events {
        let key = (&requests[at].keyspace, &requests[at].key);
        match newest.get(&key).filter(|(written, _)| *written > version) {
            None if is_write => drop(newest.insert(key, (version, at))),
            Some((_, write)) if !is_write => stale.push([*write, at]),
            _ => {}
        }
    }
    stale
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_is_stale_only_after_a_newer_write_of_its_key_has_ended() {
        let (read, written) = (
            |it: &str| Ending::Read(it.into()),
            |it: &str| Ending::Written(it.into()),
        );
        let requests = [
            ("a", 1, 4, written("2")),
            ("a", 3, 6, read("0")),
            ("a", 2, 5, written("1")),
            ("a", 7, 8, read("1")),
            ("b", 7, 8, read("0")),
            ("a", 7, 8, Ending::Unknown),
            ("a", 9, 9, read("2")),
        ];
        let requests = requests.map(|(key, began, ended, result)| Request {
            began: Duration::from_secs(began),
            ended: Duration::from_secs(ended),
            key: key.to_owned(),
            result,
            ..Request::default()
        });
        assert_eq!(stale_reads(&requests.each_ref()), [[0, 3]]);
    }
}
