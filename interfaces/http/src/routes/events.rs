//! `Events`: a watch as a stream of Server-Sent Events.
//!
//! A task takes the next event only when the client has taken the one before. So nothing piles up
//! here, and the watch itself holds one page for each node at most.

use std::io;
use std::time::Duration;

use axum::body::Body;
use dunlin_client::boxed;
use dunlin_client::{ChangeToken, Status, Watch, WatchEvent};
use dunlin_front::{Budget, Closing, Pass, Reserved};
use dunlin_protocol::WHOLE_LEN;
use serde::Serialize;
use tokio::sync::mpsc::{self, Permit, Sender};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::App;
use super::lines::body_of;
use super::scan::Entry;
use crate::json;
use crate::line::Line;
use crate::problem::{Problem, json_line};

/// Longest silence of a stream. Proxies give up after a minute, and some after half of one.
const HEARTBEAT: Duration = Duration::from_secs(15);
/// A healthy watch confirms its progress twice in this time.
const MAX_LAG: Duration = Duration::from_secs(20);
/// How often a stream without events checks its token.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// A client that takes no event for this long is slow, and the pages that wait for it count in the
/// budget.
const SLOW_AFTER: Duration = Duration::from_millis(250);
/// Memory for the page of one node: 128 KiB, and the value that fills it.
const PAGE_MEMORY: usize = (128 << 10) + WHOLE_LEN;
/// Pages that are reserved at most. More would not fit into the share of one client.
const MOST_PAGES: usize = 64;

type Out = Sender<io::Result<Line>>;

/// What a request says about its stream.
pub(super) struct Terms {
    pub(super) keys_only: bool,
    /// Number of changes after which the stream ends.
    pub(super) limit: Option<u64>,
    /// Time after which the stream ends.
    pub(super) duration: Option<Duration>,
    /// Longest silence, if the client has asked for `heartbeat` events.
    pub(super) heartbeat: Option<Duration>,
    pub(super) requires_quorum: bool,
    pub(super) pass: Pass,
    /// The [generation](dunlin_front::Link::generation) of the watch's client.
    pub(super) generation: u64,
}

/// The source of a stream.
pub(super) struct Events {
    app: App,
    terms: Terms,
    budget: Budget,
    closing: Closing,
}

/// The data of a `delete`.
#[derive(Serialize)]
struct Deleted {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    version: String,
}

/// The data of a `progress`, and without its field that of `ready`, `reset` and `heartbeat`.
#[derive(Serialize, Default)]
struct Progress {
    #[serde(skip_serializing_if = "Option::is_none")]
    fresh_millis: Option<u128>,
}

impl Events {
    pub(super) fn new(app: App, terms: Terms, budget: Budget, closing: Closing) -> Self {
        Self {
            app,
            terms,
            budget,
            closing,
        }
    }

    /// Starts the task of the stream, and returns its body. The stream keeps its `place` until it
    /// ends.
    pub(super) fn start(self, watch: Watch, place: Reserved) -> Body {
        let (out, queue) = mpsc::channel(1);
        let (mut closing, duration) = (self.closing.clone(), self.terms.duration);
        let began = event("ready", Some(watch.token()), &Progress::default());
        // The queue is empty.
        let _ = out.try_send(Ok(began.into()));
        tokio::spawn(boxed(async move {
            let _place = place;
            let ended = tokio::select! {
                biased;
                () = out.closed() => Ok(()),
                // The client reconnects, and misses nothing.
                () = closing.begun() => Ok(()),
                () = sleep(duration.unwrap_or_default()), if duration.is_some() => Ok(()),
                ended = Box::pin(self.send(watch, &out)) => ended,
            };
            if let Err(problem) = ended {
                // The connection ends if the client stalls.
                let _ = out.send(Ok(event("failure", None, &problem).into())).await;
            }
        }));
        body_of(queue)
    }

    /// Sends events and heartbeats until the stream ends.
    async fn send(&self, mut watch: Watch, out: &Out) -> Result<(), Problem> {
        // Heartbeats also tell the connection that it has not stalled.
        let longest = HEARTBEAT.min(self.app.stall_timeout / 2);
        let heartbeat = self.terms.heartbeat.unwrap_or(longest).min(longest);
        let beat_text = match self.terms.heartbeat {
            // A browser hides comments from its scripts.
            Some(_) => event("heartbeat", None, &Progress::default()),
            None => b":\n\n".to_vec(),
        };
        let (mut changes, mut beat) = (0, Instant::now() + heartbeat);
        let mut stale_at = Instant::now() + MAX_LAG;
        while Some(changes) != self.terms.limit {
            let Some(permit) = self.reserve(out).await? else {
                break;
            };
            let next = tokio::select! {
                biased;
                next = watch.next() => Some(next),
                () = sleep_until(beat.min(Instant::now() + CHECK_PERIOD)) => None,
            };
            self.terms.pass.check()?;
            // The certificate of the old client expires sooner or later.
            if self.app.link.generation() != self.terms.generation {
                break;
            }
            if let Some(Some(Ok(WatchEvent::Progress {
                fresh: Some(age), ..
            }))) = next
            {
                stale_at = stale_at.max(Instant::now() + MAX_LAG.saturating_sub(age));
            }
            // A backlog of changes delays the progress of a healthy watch.
            let is_idle = matches!(next, None | Some(Some(Ok(WatchEvent::Progress { .. }))));
            if self.terms.requires_quorum && is_idle && Instant::now() >= stale_at {
                let message = "the watch may be missing writes: resume it at another node";
                return Err(Problem::of(Status::Unavailable, message));
            }
            let text = match next {
                Some(Some(next)) => {
                    let next = next?;
                    let is_change = matches!(next, WatchEvent::Put(_) | WatchEvent::Delete { .. });
                    changes += u64::from(is_change);
                    self.text_of(next, watch.token())
                }
                Some(None) => break,
                None => (Instant::now() >= beat).then(|| beat_text.clone().into()),
            };
            if let Some(text) = text {
                permit.send(Ok(text));
                beat = Instant::now() + heartbeat;
            }
        }
        Ok(())
    }

    /// Waits until the client has taken the last event. Returns `None` if it has gone. Fails if it
    /// is slow, and there is no memory to spare for it.
    async fn reserve<'a>(
        &self,
        out: &'a Out,
    ) -> Result<Option<Permit<'a, io::Result<Line>>>, Problem> {
        if let Ok(permit) = timeout(SLOW_AFTER, out.reserve()).await {
            return Ok(permit.ok());
        }
        let nodes = self.app.link.client()?.topology().members.len();
        let pages = nodes.min(MOST_PAGES) * PAGE_MEMORY;
        let Some(_pages) = self.budget.reserve_if_ample(pages) else {
            let message = "the client reads its watch too slowly, and others need the memory: \
                           resume it with Last-Event-ID";
            return Err(Problem::of(Status::Overloaded, message));
        };
        Ok(out.reserve().await.ok())
    }

    /// Returns the text of an event, or `None` for a kind that HTTP does not have.
    fn text_of(&self, next: WatchEvent, token: ChangeToken) -> Option<Line> {
        let id = Some(token);
        let text = match next {
            WatchEvent::Put(entry) => {
                let keys_only = self.terms.keys_only;
                let encode =
                    |it: &[u8]| event("put", id.clone(), &Entry::of(&entry, it, keys_only));
                return Some(Line::with_value(&entry.value, encode));
            }
            WatchEvent::Delete { key, version, .. } => {
                let (key, key_base64) = json::write(key.as_bytes());
                let deleted = Deleted {
                    key,
                    key_base64,
                    version: version.to_string(),
                };
                event("delete", id, &deleted)
            }
            WatchEvent::Reset => event("reset", id, &Progress::default()),
            WatchEvent::Progress { fresh, .. } => {
                let fresh_millis = fresh.map(|fresh| fresh.as_millis());
                event("progress", id, &Progress { fresh_millis })
            }
            _ => return None,
        };
        Some(text.into())
    }
}

/// Returns one event. JSON escapes every line end, so no value can end its event or add another.
fn event(name: &str, id: Option<ChangeToken>, data: &impl Serialize) -> Vec<u8> {
    let id = id.map(|id| format!("id: {id}\n")).unwrap_or_default();
    let head = format!("event: {name}\n{id}data: ");
    [head.as_bytes(), &json_line(data), b"\n"].concat()
}
