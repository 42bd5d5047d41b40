//! Tests of large values: how much of them the client holds, and what it does when chunks are
//! missing.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_client::{Client, Error, Options, Status};
use dunlin_protocol::message::{ClientRequest, ReplyBody};
use dunlin_protocol::{
    Action, Attributes, ChunkKey, Content, Key, KeyspaceId, Manifest, NodeId, Operation, Outcome,
    Stamp, UploadId,
};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf};

use super::cluster::{Cluster, MAX_VALUE_LEN, Reaction};
use super::{operation, outcome};

/// The length of the chunks in these tests.
const CHUNK: usize = 1 << 10;
/// The number of chunks that the client may hold.
const AHEAD: usize = 4;

/// What the nodes store. They act like one node without replicas.
#[derive(Default)]
struct Store {
    contents: Mutex<BTreeMap<(KeyspaceId, Key), Content>>,
    chunks_written: AtomicUsize,
    chunks_read: AtomicUsize,
}

impl Store {
    fn written(&self) -> usize {
        self.chunks_written.load(Ordering::SeqCst)
    }

    fn carry_out(&self, operation: &Operation) -> Reaction {
        let mut contents = self.contents.lock().expect("no panic");
        let place = (operation.keyspace, operation.key.clone());
        let is_chunk = usize::from(operation.keyspace.is_chunks());
        let content = match &operation.action {
            Action::Write { mutation, .. } => {
                self.chunks_written.fetch_add(is_chunk, Ordering::SeqCst);
                let (content, _) = mutation.stored(operation.op_id).expect("a put");
                contents.insert(place, content);
                None
            }
            Action::Read { value } => {
                self.chunks_read.fetch_add(is_chunk, Ordering::SeqCst);
                match contents.get(&place) {
                    Some(content) => value.then(|| content.clone()),
                    None => return outcome(Status::NotFound),
                }
            }
            Action::Outcome => return outcome(Status::NotApplied),
        };
        Reaction::Answer(ReplyBody::Outcome(Outcome {
            content,
            version: Stamp::from_bits(7),
            ..Outcome::of(Status::Ok)
        }))
    }

    /// Starts nodes that share this store. `react` may do something else instead.
    fn start(
        self: &Arc<Self>,
        nodes: u64,
        react: impl Fn(NodeId, &Operation) -> Option<Reaction> + Send + Sync + 'static,
    ) -> Cluster {
        let store = self.clone();
        Cluster::start(nodes, move |_, node, request: &ClientRequest| {
            let operation = operation(request);
            react(node, operation).unwrap_or_else(|| store.carry_out(operation))
        })
    }
}

async fn connect(cluster: &Cluster) -> Client {
    let options = Options {
        chunk_len: CHUNK as u32,
        timeout: Duration::from_secs(1),
        ..cluster.options()
    };
    Client::connect(options).await.expect("connected")
}

fn value(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at / 3 % 251) as u8).collect()
}

/// A source that knows how much of it was stored.
struct Watched {
    left: usize,
    taken: usize,
    store: Arc<Store>,
}

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let len = buffer.remaining().min(self.left).min(300);
        buffer.put_slice(&value(len));
        (self.left, self.taken) = (self.left - len, self.taken + len);
        let stored = self.store.written() * CHUNK;
        assert!(
            self.taken <= stored + AHEAD * CHUNK,
            "{} {stored}",
            self.taken
        );
        Poll::Ready(Ok(()))
    }
}

#[tokio::test]
async fn an_upload_holds_only_a_few_chunks() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    let source = Watched {
        left: 100 * CHUNK + 1,
        taken: 0,
        store: store.clone(),
    };
    let uploaded = client.put_stream("k", source).await.expect("stored");
    assert_eq!(uploaded.len, 100 * CHUNK as u64 + 1);
    assert_eq!(store.written(), 101);
}

#[tokio::test]
async fn a_download_runs_only_a_few_chunks_ahead() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    let value = value(50 * CHUNK);
    client.put("k", &value).await.expect("stored");
    let asked = || store.chunks_read.load(Ordering::SeqCst);
    let mut stream = client.get_stream("k").await.expect("read").expect("found");
    assert_eq!(asked(), 0);
    for (taken, chunk) in value.chunks(CHUNK).enumerate() {
        let piece = stream.next().await.expect("there is more").expect("read");
        assert!(piece == chunk && asked() <= taken + AHEAD);
    }
    assert!(stream.next().await.is_none());

    let stream = client.get_stream("k").await.expect("read").expect("found");
    let before = asked();
    let part = stream.range(10 * CHUNK as u64 - 1..12 * CHUNK as u64);
    let part = part.into_bytes().await.expect("read");
    assert!(part == value[10 * CHUNK - 1..12 * CHUNK] && asked() == before + 3);
}

/// A slow reader must not take up the time that the client has to find a chunk.
#[tokio::test]
async fn chunks_arrive_while_nobody_reads() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |node, operation| {
        let is_read = operation.action == Action::Read { value: true };
        let lacks_it = is_read && operation.keyspace.is_chunks() && node != NodeId(3);
        lacks_it.then(|| outcome(Status::NotFound))
    });
    let client = connect(&cluster).await;
    let value = value(9 * CHUNK);
    client.put("k", &value).await.expect("stored");
    let mut stream = client.get_stream("k").await.expect("read").expect("found");
    let mut next = Box::pin(stream.next());
    let asked = poll_fn(|context| Poll::Ready(next.as_mut().poll(context))).await;
    assert!(asked.is_pending());
    drop(next);
    let arrive = async {
        while store.chunks_read.load(Ordering::SeqCst) < AHEAD {
            tokio::task::yield_now().await;
        }
    };
    let arrived = tokio::time::timeout(Duration::from_secs(60), arrive).await;
    arrived.expect("they are fetched");
    assert!(stream.into_bytes().await.expect("read") == value);
}

#[tokio::test]
async fn a_chunk_comes_from_a_replica_that_has_it_undamaged() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |node, operation| {
        let is_read = operation.action == Action::Read { value: true };
        match (is_read && operation.keyspace.is_chunks(), node) {
            (true, NodeId(1)) => Some(outcome(Status::NotFound)),
            (true, NodeId(2)) => Some(Reaction::Answer(ReplyBody::Outcome(Outcome {
                content: Some(Content::value("damaged")),
                ..Outcome::of(Status::Ok)
            }))),
            _ => None,
        }
    });
    let client = connect(&cluster).await;
    let value = value(9 * CHUNK);
    client.put("k", &value).await.expect("stored");
    let found = client.get("k").await.expect("read").expect("found");
    assert!(found.value == value);
}

#[tokio::test]
async fn a_chunk_that_has_moved_is_not_taken_for_lost() {
    let store = Arc::new(Store::default());
    // The replica of the first epoch has given each chunk away.
    let denied = Mutex::new(BTreeSet::new());
    let cluster = store.start(1, move |_, operation| {
        let is_read = operation.action == Action::Read { value: true };
        let mut denied = denied.lock().expect("no panic");
        (is_read && operation.keyspace.is_chunks() && denied.insert(operation.key.clone()))
            .then(|| outcome(Status::NotFound))
    });
    let client = connect(&cluster).await;
    let value = value(2 * CHUNK);
    client.put("k", &value).await.expect("stored");
    let download = client.get_stream("k").await.expect("read").expect("found");
    cluster.next_epoch();
    assert!(download.into_bytes().await.expect("it has moved") == value);
}

#[tokio::test]
async fn the_reason_for_missing_chunks_is_told() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    client.put("k", value(9 * CHUNK)).await.expect("stored");
    let read = async || client.get_stream("k").await.expect("read").expect("found");
    let (damaged, replaced) = (read().await, read().await);
    store
        .contents
        .lock()
        .expect("no panic")
        .retain(|(keyspace, _), _| !keyspace.is_chunks());
    let error = damaged.into_bytes().await.expect_err("the chunks are gone");
    assert_eq!(error.status(), Status::Corruption);
    assert_eq!(client.get("k").await.map(drop), Err(error));
    store.contents.lock().expect("no panic").clear();
    let error = replaced
        .into_bytes()
        .await
        .expect_err("the chunks are gone");
    assert_eq!(error.status(), Status::Replaced);
}

#[tokio::test]
async fn a_failed_upload_is_certain_unless_its_id_was_used_before() {
    let store = Arc::new(Store::default());
    for status in [Status::Unavailable, Status::Timeout, Status::DiskFull] {
        let cluster = store.start(3, move |_, operation| {
            let chunk = ChunkKey::from_bytes(operation.key.as_bytes());
            chunk
                .filter(|chunk| chunk.index == 2)
                .map(|_| outcome(status))
        });
        let client = connect(&cluster).await;
        let put = client.put("key", value(3 * CHUNK));
        let failed = put.clone().await.expect_err("a chunk is refused");
        assert!(!failed.is_indefinite(), "{failed}");
        let failed = put.op_id(client.draw_op_id()).await;
        assert!(failed.expect_err("a chunk is refused").is_indefinite());
        assert!(
            store
                .contents
                .lock()
                .expect("no panic")
                .keys()
                .all(|(k, _)| k.is_chunks())
        );
    }
}

/// The nodes acknowledge what they receive, but answer nothing.
#[tokio::test]
#[ignore = "long"]
async fn a_silent_cluster_does_not_hold_an_upload_for_ever() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, operation| {
        let is_chunk = operation.keyspace.is_chunks();
        is_chunk.then_some(Reaction::Silence)
    });
    let client = connect(&cluster).await;
    let put = tokio::time::timeout(Duration::from_secs(60), client.put("k", value(2 * CHUNK)));
    let failed = put.await.expect("it ends").expect_err("no answer");
    assert_eq!(failed.status(), Status::ReadTimeout);
}

/// A command reads from a pipe, which may have nothing for hours.
#[tokio::test]
async fn a_failed_upload_ends_though_its_source_does_not() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, operation| {
        let is_chunk = operation.keyspace.is_chunks();
        is_chunk.then(|| outcome(Status::DiskFull))
    });
    let client = connect(&cluster).await;
    let (mut writer, reader) = tokio::io::duplex(9 * CHUNK);
    writer.write_all(&value(2 * CHUNK)).await.expect("it fits");
    let failed = client.put_stream("k", reader).await;
    assert_eq!(
        failed.expect_err("refused").reason.status(),
        Status::DiskFull
    );
    drop(writer);
}

#[tokio::test]
async fn a_chunk_that_is_shorter_than_its_manifest_says_is_no_value() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    client.put("k", value(2 * CHUNK - 9)).await.expect("stored");
    for content in store.contents.lock().expect("no panic").values_mut() {
        if let Content::Chunked(manifest, _) = content {
            let hashes = [0, 1].map(|index| manifest.chunk(index).expect("there").0);
            let (upload, len) = (manifest.upload(), 2 * CHUNK as u64);
            let longer = Manifest::new(upload, CHUNK as u32, len, [0; 32], &hashes);
            *manifest = longer.expect("sound");
        }
    }
    let stream = client.get_stream("k").await.expect("read").expect("found");
    let last = stream.range(2 * CHUNK as u64 - 1..).into_bytes().await;
    assert_eq!(
        last.expect_err("it is not there").status(),
        Status::Corruption
    );
}

/// An update must not take a value that it cannot get for no value.
#[tokio::test]
async fn an_update_sees_that_a_large_value_came_first() {
    let store = Arc::new(Store::default());
    let other = store.clone();
    let cluster = store.start(1, move |_, operation| match &operation.action {
        Action::Write { conditions, .. } if !conditions.is_empty() => {
            // Another client has stored this value since the update read the key.
            let hashes = [[0; 32]; 9];
            let manifest = Manifest::new(UploadId(1), 1024, 9 * 1024, [0; 32], &hashes);
            let content = Content::Chunked(manifest.expect("sound"), Attributes::default());
            let place = (operation.keyspace, operation.key.clone());
            let mut contents = other.contents.lock().expect("no panic");
            contents.insert(place, content.clone());
            Some(Reaction::Answer(ReplyBody::Outcome(Outcome {
                version: Stamp::from_bits(7),
                content: Some(content),
                ..Outcome::of(Status::PreconditionFailed)
            })))
        }
        _ => None,
    });
    let options = Options {
        max_get_len: 8 * 1024,
        ..cluster.options()
    };
    let client = Client::connect(options).await.expect("connected");
    let update = client.update("k", |old: Option<String>| {
        assert_eq!(old, None);
        Some("new".to_owned())
    });
    let refused = update.await.expect_err("the value is too large to get");
    assert_eq!(refused.status(), Status::InvalidArgument, "{refused}");
}

#[tokio::test]
async fn nothing_is_sent_if_the_condition_fails_already() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    client.put("k", "old").await.expect("stored");
    let large = value(300 * CHUNK);
    let puts = [
        client.put("k", &large).if_absent(),
        client.put("k", &large).if_version(Stamp::from_bits(6)),
        client.put("k", &large).if_value("older"),
        client.put("none", &large).if_value(""),
    ];
    for put in puts {
        let failed = put.return_current().await.expect_err("refused");
        assert_eq!(failed.status(), Status::PreconditionFailed);
        if let Error::Precondition { current, found } = failed {
            assert_eq!(current.is_zero(), found.is_none());
            assert!(found.is_none_or(|found| found.value == "old"));
        }
    }
    let streamed = client.put_stream("k", &large[..]).if_absent().await;
    assert_eq!(
        streamed.expect_err("refused").reason.status(),
        Status::PreconditionFailed
    );
    assert_eq!(store.written(), 0);
    let put = client.put("k", &large).if_value("old");
    assert_eq!(put.await.expect("it holds").version, Stamp::from_bits(7));
    assert_eq!(store.written(), 300);
}

#[tokio::test]
async fn a_value_above_the_limit_of_the_nodes_is_not_sent() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    let put = client.put_stream("k", tokio::io::repeat(0));
    let refused = put.len(MAX_VALUE_LEN + 1).await.expect_err("too large");
    assert_eq!(refused.reason.status(), Status::ValueTooLarge);
    assert_eq!(store.written(), 0);
    let refused = client.put_stream("k", tokio::io::repeat(0)).await;
    assert_eq!(
        refused.expect_err("too large").reason.status(),
        Status::ValueTooLarge
    );
    assert!(store.written() as u64 * CHUNK as u64 <= MAX_VALUE_LEN);
}

#[tokio::test]
async fn an_upload_without_the_right_to_write_is_not_repeated() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| Some(outcome(Status::Forbidden)));
    let client = connect(&cluster).await;
    let refused = client.put("k", value(9 * CHUNK)).await;
    let refused = refused.expect_err("nobody may write");
    assert_eq!(refused.status(), Status::Forbidden);
    assert!(cluster.log().len() <= AHEAD + 1, "{:?}", cluster.log());
}

#[tokio::test]
async fn an_upload_belongs_to_one_key() {
    let store = Arc::new(Store::default());
    let cluster = store.start(3, |_, _| None);
    let client = connect(&cluster).await;
    let value = value(9 * CHUNK);
    let first = client.put_stream("a", &value[..]);
    let upload = first.upload_id();
    first.await.expect("stored");
    let put = async |key| client.put_stream(key, &value[..]).resume(upload).await;
    put("a").await.expect("stored");
    assert_eq!(store.written(), 9);
    put("b").await.expect("stored");
    assert_eq!(store.written(), 18);
}
