//! Large values: their chunks, and the manifests that name these.

use std::time::Duration;

use bytes::Bytes;
use dunlin_node::{ColdRead, CollectorConfig, Input};
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::register::RegisterRequest;
use dunlin_protocol::{
    Action, Attributes, ChunkKey, Condition, Content, Edit, Expiry, Key, KeyspaceId, Level,
    Manifest, Millis, Mutation, Operation, PartitionId, Record, Stamp, Status, UploadId,
};
use dunlin_storage::ScanRange;

use super::net::{Body, Net, increment, operation, put, read, swap, value as value_of};

/// The length of the chunks in these tests.
const CHUNK_LEN: u32 = 1024;

/// A large value that belongs to a key of the default keyspace.
pub(super) struct Upload {
    key: &'static str,
    partition: PartitionId,
    pub(super) value: Vec<u8>,
    manifest: Manifest,
}

impl Upload {
    pub(super) fn new(net: &Net, key: &'static str, id: u128, len: usize) -> Self {
        let value: Vec<u8> = (0..len).map(|at| (at / 7) as u8 ^ id as u8).collect();
        let chunks: Vec<[u8; 32]> = value
            .chunks(CHUNK_LEN as usize)
            .map(|chunk| *blake3::hash(chunk).as_bytes())
            .collect();
        let hash = *blake3::hash(&value).as_bytes();
        let manifest = Manifest::new(UploadId(id), CHUNK_LEN, len as u64, hash, &chunks);
        Self {
            key,
            partition: net.partition(key),
            value,
            manifest: manifest.expect("it fits"),
        }
    }

    pub(super) fn chunk_key(&self, index: u32) -> ChunkKey {
        let (hash, _) = self.manifest.chunk(index).expect("there");
        ChunkKey {
            partition: self.partition,
            upload: self.manifest.upload(),
            index,
            hash,
        }
    }

    /// An operation on a chunk.
    fn on_chunk(&self, index: u32, action: Action, level: Level) -> Operation {
        Operation {
            keyspace: KeyspaceId::DEFAULT.chunks(),
            key: self.chunk_key(index).to_key(),
            ..operation("-", action, level)
        }
    }

    pub(super) fn put_chunk(&self, index: u32) -> Operation {
        let start = index as usize * CHUNK_LEN as usize;
        let end = self.value.len().min(start + CHUNK_LEN as usize);
        let value = Bytes::copy_from_slice(&self.value[start..end]);
        self.on_chunk(index, write(None, put_of(value)), Level::Quorum)
    }

    pub(super) fn read_chunk(&self, index: u32) -> Operation {
        self.on_chunk(index, Action::Read { value: true }, Level::One)
    }

    /// The write of the manifest.
    pub(super) fn finish(&self, level: Level) -> Operation {
        let mutation = Mutation::PutChunked {
            manifest: self.manifest.clone(),
            attributes: Attributes::default(),
            ttl_millis: 0,
        };
        operation(self.key, write(None, mutation), level)
    }
}

fn put_of(value: Bytes) -> Mutation {
    Mutation::Put {
        value,
        attributes: Attributes::default(),
        ttl_millis: 0,
    }
}

fn write(condition: Option<Condition>, mutation: Mutation) -> Action {
    Action::Write {
        conditions: condition.into_iter().collect(),
        mutation,
    }
}

/// How long replaced and unfinished uploads stay, in milliseconds.
const REPLACED: u64 = 100;
const UNFINISHED: u64 = 1_000;

/// A cluster that soon removes chunks that no key names.
pub(super) fn tidy_net() -> Net {
    Net::with(5, |config| {
        config.replica.collector = CollectorConfig {
            pause: Duration::from_millis(1),
            replaced_grace: Duration::from_millis(REPLACED),
            unfinished_grace: Duration::from_millis(UNFINISHED),
        }
    })
}

impl Net {
    /// Stores all chunks of an upload.
    pub(super) fn upload(&mut self, upload: &Upload) {
        for index in 0..upload.manifest.chunk_count() {
            let stored = self.operate(0, upload.put_chunk(index));
            assert_eq!(stored.status, Status::Ok, "{}", stored.message);
        }
    }

    /// Returns the number of chunks and owner entries that a node holds for an upload.
    pub(super) fn held_of(&self, node: usize, upload: &Upload) -> usize {
        let prefix = upload.chunk_key(0).to_key();
        let range = ScanRange {
            prefix: &prefix.as_bytes()[..18],
            ..ScanRange::all(
                KeyspaceId::DEFAULT.chunks(),
                upload.partition,
                upload.partition,
            )
        };
        let mut count = 0;
        let scanned = self.engines[node].scan(range, usize::MAX, &mut |_, _, entry| {
            count += usize::from(entry.register.record.is_some());
            true
        });
        assert!(scanned.expect("readable"));
        count
    }

    pub(super) fn damage_first_chunk(&self, node: usize, upload: &Upload) {
        let (disk, chunk) = (&self.disks[node], &upload.value[..CHUNK_LEN as usize]);
        let mut places = disk.names().into_iter().filter_map(|name| {
            let bytes = disk.contents(&name)?;
            let at = bytes.windows(chunk.len()).position(|part| part == chunk)?;
            Some((name, at as u64))
        });
        let (name, at) = places.next().expect("the chunk is on the disk");
        disk.flip_bit(&name, 8 * (at + 100));
    }

    /// Lets the collector run for a time.
    pub(super) fn collect(&mut self, millis: u64) {
        (0..=millis / 10).for_each(|_| self.pass(10));
    }

    /// Waits until a replica wants to remove an unfinished upload, and returns the removal. The
    /// reads of the replica are paused then.
    fn removal(&mut self, replica: usize) -> ColdRead {
        self.collect(UNFINISHED - 100);
        self.paused[replica] = Some(Vec::new());
        let mut removal = None;
        while removal.is_none() {
            self.pass(10);
            for read in self.paused[replica].replace(Vec::new()).expect("paused") {
                if format!("{read:?}").contains("Remove") {
                    removal = Some(read);
                } else {
                    let done = read.carry_out();
                    self.input(replica, Input::Read(done));
                }
            }
        }
        removal.expect("found")
    }

    pub(super) fn value_of(&mut self, upload: &Upload) -> Option<Vec<u8>> {
        let found = self.operate(1, read(upload.key, Level::Quorum));
        let manifest = found.content.as_ref()?.manifest()?.clone();
        assert_eq!(manifest, upload.manifest);
        let mut value = Vec::new();
        for index in 0..manifest.chunk_count() {
            let chunk = self.operate(self.replicas(upload.key)[0], upload.read_chunk(index));
            value.extend_from_slice(value_of(&chunk)?);
        }
        Some(value)
    }
}

#[test]
fn a_replica_fetches_what_it_lacks_before_it_stores_a_manifest() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 5000);
    // The coordinator, node 0, sends itself no message that could be held.
    let lacking = net.replicas("k").into_iter().rfind(|it| *it != 0).unwrap();
    net.hold(move |message| {
        let is_chunk = matches!(&message.body, Body::Request(_, PeerRequest::Register(call))
            if call.keyspace.is_chunks() && matches!(call.request, RegisterRequest::Write { .. }));
        is_chunk && message.to == lacking
    });
    net.upload(&upload);
    assert_eq!(net.held_of(lacking, &upload), 0);

    // Without an id, the coordinator would retry.
    let mut finish = upload.finish(Level::All);
    finish.op_id = dunlin_protocol::Stamp::new(net.wall(), 0, 9);
    let first = net.operate(0, finish);
    assert_eq!(first.status, Status::Timeout, "{}", first.message);
    assert!(
        first.message.contains("MISSING_CHUNKS"),
        "{}",
        first.message
    );
    let second = net.operate(0, upload.finish(Level::All));
    assert_eq!(second.status, Status::Ok, "{}", second.message);
    assert_eq!(net.held_of(lacking, &upload), 5 + 1);
    assert_eq!(net.value_of(&upload), Some(upload.value.clone()));
}

#[test]
fn a_manifest_without_chunks_changes_nothing() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 3000);
    net.operate(0, put("k", "old", Level::Quorum));
    for level in [Level::Quorum, Level::Serial] {
        let refused = net.operate(0, upload.finish(level));
        assert_eq!(refused.status, Status::MissingChunks, "{}", refused.message);
    }
    let found = net.operate(0, read("k", Level::Serial));
    assert_eq!(value_of(&found), Some(&b"old"[..]));
}

/// Readers rely on the lengths that a manifest names.
#[test]
fn a_manifest_needs_chunks_of_the_right_length() {
    let mut net = Net::new(5);
    let mut upload = Upload::new(&net, "k", 1, 1500);
    net.upload(&upload);
    let hashes = [0, 1].map(|index| upload.manifest.chunk(index).expect("there").0);
    let longer = Manifest::new(UploadId(1), CHUNK_LEN, 2000, [0; 32], &hashes);
    let manifest = std::mem::replace(&mut upload.manifest, longer.expect("sound"));
    let refused = net.operate(0, upload.finish(Level::Quorum));
    assert_eq!(refused.status, Status::MissingChunks, "{refused:?}");
    upload.manifest = manifest;
    assert_eq!(net.operate(0, upload.finish(Level::All)).status, Status::Ok);
}

#[test]
fn two_keys_never_share_chunks() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 3000);
    net.upload(&upload);
    assert_eq!(net.operate(0, upload.finish(Level::All)).status, Status::Ok);
    let is_near = |key: &String| net.partition(key) == upload.partition;
    let other = (0..).map(|i| format!("other-{i}")).find(is_near);
    let key = Key::new(other.expect("one of so many")).expect("a key");
    let finish = upload.finish(Level::Quorum);
    let refused = net.operate(0, Operation { key, ..finish });
    assert_eq!(refused.status, Status::InvalidArgument, "{refused:?}");
    assert_eq!(net.operate(0, upload.finish(Level::All)).status, Status::Ok);
}

#[test]
fn a_chunk_with_other_bytes_is_refused() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 3000);
    let other = Operation {
        key: upload.chunk_key(1).to_key(),
        ..upload.put_chunk(0)
    };
    let refused = net.operate(0, other);
    assert_eq!(refused.status, Status::InvalidArgument, "{refused:?}");
    let replicas = net.replicas("k");
    assert!(replicas.iter().all(|node| net.held_of(*node, &upload) == 0));
}

#[test]
fn chunks_that_no_key_names_go_after_a_while() {
    let mut net = tidy_net();
    let replicas = net.replicas("k");
    let held = |net: &Net, upload| -> usize {
        let held = replicas.iter().map(|node| net.held_of(*node, upload));
        held.sum()
    };
    let (old, new) = (
        Upload::new(&net, "k", 1, 2500),
        Upload::new(&net, "k", 2, 1500),
    );
    let unfinished = Upload::new(&net, "k", 3, 1000);
    for upload in [&old, &new, &unfinished] {
        net.upload(upload);
    }
    net.operate(0, old.finish(Level::Quorum));
    net.collect(UNFINISHED / 2);
    let written = net.operate(0, new.finish(Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);
    net.collect(REPLACED / 2);
    assert_eq!([held(&net, &old), held(&net, &new)], [4 * 3, 3 * 3]);
    // Somebody still reads the old value.
    for node in &replicas {
        let chunk = net.operate(*node, old.read_chunk(2));
        assert_eq!(chunk.status, Status::Ok);
    }
    net.collect(REPLACED / 2 + 20);
    assert_eq!([held(&net, &old), held(&net, &unfinished)], [4 * 3, 3]);
    net.collect(REPLACED);
    assert_eq!([held(&net, &old), held(&net, &unfinished)], [0, 3]);
    net.collect(UNFINISHED);
    assert_eq!([held(&net, &new), held(&net, &unfinished)], [3 * 3, 0]);
    assert_eq!(net.value_of(&new), Some(new.value.clone()));
    net.operate(0, put("k", "small", Level::Quorum));
    net.collect(REPLACED + 50);
    assert_eq!(held(&net, &new), 0);
}

/// The collector finds an upload unused just before its manifest arrives. This must not count when
/// the value is replaced much later.
#[test]
fn a_replaced_value_stays_for_the_whole_grace() {
    let mut net = tidy_net();
    let upload = Upload::new(&net, "k", 1, 2500);
    let replica = net.replicas("k")[0];
    net.upload(&upload);
    net.paused[replica] = Some(Vec::new());
    let mut found = None;
    while found.is_none() {
        net.pass(10);
        for read in net.paused[replica].replace(Vec::new()).expect("paused") {
            let done = read.carry_out();
            if format!("{done:?}").contains("Unfinished") {
                found = Some(done);
            } else {
                net.input(replica, Input::Read(done));
            }
        }
    }
    net.paused[replica] = None;
    assert_eq!(net.operate(0, upload.finish(Level::All)).status, Status::Ok);
    net.input(replica, Input::Read(found.expect("seen")));
    net.collect(2 * REPLACED);
    net.operate(0, put("k", "small", Level::All));
    net.collect(REPLACED / 2);
    assert_eq!(net.held_of(replica, &upload), 4);
    net.collect(REPLACED);
    assert_eq!(net.held_of(replica, &upload), 0);
}

/// A client continues with an old upload while a replica removes it.
#[test]
fn no_chunk_is_confirmed_while_its_upload_is_removed() {
    let mut net = tidy_net();
    let upload = Upload::new(&net, "k", 1, 2500);
    let replica = net.replicas("k")[0];
    net.upload(&upload);
    let removal = net.removal(replica);
    let stored = net.begin(replica, upload.put_chunk(0));
    let read = net.begin(replica, upload.read_chunk(1));
    for look in net.paused[replica].take().expect("paused") {
        let done = look.carry_out();
        net.input(replica, Input::Read(done));
    }
    let done = removal.carry_out();
    let is_here = net.held_of(replica, &upload) > 0;
    for request in [stored, read] {
        let told = net.outcome(request).map(|outcome| outcome.status);
        assert!(is_here || told != Some(Status::Ok), "{told:?}");
    }
    net.input(replica, Input::Read(done));
    net.run();
    let stored = net.operate(replica, upload.put_chunk(0));
    assert_eq!(stored.status, Status::Ok, "{}", stored.message);
    assert_eq!(net.held_of(replica, &upload), 1);
}

/// The manifest of an unfinished upload arrives in each moment of the upload's removal.
#[test]
fn no_manifest_slips_in_while_its_chunks_are_removed() {
    for looks_first in [true, false] {
        let mut net = tidy_net();
        let upload = Upload::new(&net, "k", 1, 2500);
        let replica = net.replicas("k")[0];
        net.upload(&upload);
        let removal = net.removal(replica);
        let content = Content::Chunked(upload.manifest.clone(), Attributes::default());
        let stamp = Stamp::new(net.wall(), 0, 9);
        let record = Record::plain(stamp, content, Millis::NONE);
        net.call(replica, "k", RegisterRequest::Write { record });
        // The effects of the call come with the next input.
        net.input(replica, Input::Durable);
        let look = net.paused[replica].take().expect("paused").pop();
        let look = look.expect("it looks for the chunks");
        if looks_first {
            let found = look.carry_out();
            net.input(replica, Input::Read(removal.carry_out()));
            net.input(replica, Input::Read(found));
        } else {
            net.input(replica, Input::Read(look.carry_out()));
            net.input(replica, Input::Read(removal.carry_out()));
        }
        let names = net.operate(replica, read("k", Level::One)).status == Status::Ok;
        assert!(!names, "the replica has a manifest without its chunks");
    }
}

/// One replica has accepted a manifest that nobody has decided. The others have removed the chunks.
pub(super) fn pending_manifest() -> (Net, Upload) {
    let mut net = tidy_net();
    let upload = Upload::new(&net, "k", 1, 2500);
    let (replicas, stranger) = (net.replicas("k"), net.stranger("k"));
    net.upload(&upload);
    let first = replicas[0];
    net.hold(move |message| {
        message.to != first && matches!(message.register(), Some(RegisterRequest::Accept { .. }))
    });
    net.ask(stranger, upload.finish(Level::Serial));
    net.collect(UNFINISHED + 200);
    let held: Vec<_> = replicas
        .iter()
        .map(|node| net.held_of(*node, &upload))
        .collect();
    assert_eq!(held, [4, 0, 0]);
    net.collect(10_000);
    net.hold(|_| false);
    (net, upload)
}

#[test]
fn a_pending_manifest_is_revived_with_its_chunks() {
    let (mut net, upload) = pending_manifest();
    let replicas = net.replicas("k");
    let first = replicas[0];
    // The first read finds that the others lack the chunks, which they then fetch.
    let mut found = net.operate(first, read("k", Level::Serial));
    if found.status != Status::Ok {
        found = net.operate(first, read("k", Level::Serial));
    }
    let manifest = found.content.as_ref().and_then(Content::manifest);
    assert_eq!(manifest, Some(&upload.manifest), "{}", found.message);
    let held: Vec<_> = replicas
        .iter()
        .map(|node| net.held_of(*node, &upload))
        .collect();
    assert_eq!(held, [4, 4, 4]);
}

#[test]
fn a_damaged_chunk_is_fetched_again() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 2500);
    net.upload(&upload);
    net.operate(0, upload.finish(Level::All));
    let replica = net.replicas("k")[0];
    let chunk = &upload.value[..CHUNK_LEN as usize];
    net.damage_first_chunk(replica, &upload);
    for _ in 0..2 {
        let found = net.operate(replica, upload.read_chunk(0));
        assert_eq!(value_of(&found), Some(chunk), "{}", found.message);
    }
    assert_eq!(net.held_of(replica, &upload), 4);
    let suspects = net.engines[replica].suspect_partitions();
    assert!(!suspects.contains(upload.partition));
}

#[test]
fn an_expired_value_needs_no_chunks() {
    let mut net = tidy_net();
    let upload = Upload::new(&net, "k", 1, 2500);
    net.upload(&upload);
    let mut finish = upload.finish(Level::All);
    if let Action::Write {
        mutation: Mutation::PutChunked { ttl_millis, .. },
        ..
    } = &mut finish.action
    {
        *ttl_millis = 1_000;
    }
    assert_eq!(net.operate(0, finish).status, Status::Ok);
    let replica = net.replicas("k")[0];
    net.collect(2_000);
    assert_eq!(net.held_of(replica, &upload), 4);
    (0..11 * 60).for_each(|_| net.pass(1_000));
    assert_eq!(net.held_of(replica, &upload), 0);
    let found = net.operate(0, read("k", Level::Quorum));
    assert_eq!(found.status, Status::NotFound);
}

#[test]
fn a_value_in_chunks_is_read_and_compared_like_any_other() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 2500);
    net.upload(&upload);
    let written = net.operate(1, upload.finish(Level::Quorum));
    assert_eq!(written.status, Status::Ok, "{}", written.message);

    assert_eq!(net.value_of(&upload), Some(upload.value.clone()));

    let condition = Some(Condition::Value(upload.value.clone().into()));
    let cases = [
        (increment("k"), Status::NotANumber),
        (
            swap("k", &"x".repeat(2500), "new"),
            Status::PreconditionFailed,
        ),
        (
            operation("k", write(condition, put_of("new".into())), Level::Serial),
            Status::Ok,
        ),
    ];
    for (operation, expected) in cases {
        let seen = written.version;
        let outcome = net.operate(0, Operation { seen, ..operation });
        assert_eq!(outcome.status, expected, "{}", outcome.message);
    }
}

/// The record that changes the expiry names the same chunks again.
#[test]
fn a_value_in_chunks_keeps_them_when_its_expiry_changes() {
    let mut net = tidy_net();
    let upload = Upload::new(&net, "k", 1, 2500);
    net.upload(&upload);
    let mortal = Mutation::PutChunked {
        manifest: upload.manifest.clone(),
        attributes: Attributes::default(),
        ttl_millis: 500,
    };
    let finish = operation("k", write(None, mortal), Level::Quorum);
    let written = net.operate(0, finish);
    assert_eq!(written.status, Status::Ok);
    let forever = Mutation::Edit {
        edit: Edit::Keep,
        expiry: Expiry::After(0),
    };
    let mut keep = operation("k", write(None, forever), Level::Serial);
    keep.seen = written.version;
    let kept = net.operate(1, keep);
    assert_eq!(kept.status, Status::Ok, "{}", kept.message);
    net.collect(500 + 2 * REPLACED);
    assert_eq!(net.value_of(&upload), Some(upload.value.clone()));
}

/// Nodes remove chunks by rules of their own, and rely on what clients cannot do to them.
#[test]
fn clients_only_store_and_read_chunks() {
    let mut net = Net::new(5);
    let upload = Upload::new(&net, "k", 1, 1500);
    let bytes = || put_of("x".into());
    let with_ttl = Mutation::Put {
        value: "x".into(),
        attributes: Attributes::default(),
        ttl_millis: 1,
    };
    let cases = [
        (write(None, bytes()), Level::One),
        (write(None, bytes()), Level::Serial),
        (write(None, with_ttl), Level::Quorum),
        (write(None, Mutation::Delete), Level::Quorum),
        (write(Some(Condition::Absent), bytes()), Level::Serial),
        (write(None, Mutation::increment(1)), Level::Serial),
        (Action::Outcome, Level::Serial),
    ];
    for (action, level) in cases {
        let mut operation = upload.on_chunk(0, action, level);
        operation.op_id = Stamp::new(net.wall(), 0, 9);
        let refused = net.operate(0, operation);
        assert_eq!(refused.status, Status::InvalidArgument, "{refused:?}");
    }
    let owner = ChunkKey::owner(upload.partition, upload.manifest.upload());
    let beyond = ChunkKey {
        partition: PartitionId(u16::MAX),
        ..upload.chunk_key(0)
    };
    for key in [owner, beyond] {
        let refused = net.operate(
            0,
            Operation {
                key: key.to_key(),
                ..upload.put_chunk(0)
            },
        );
        assert_eq!(refused.status, Status::InvalidArgument, "{key:?}");
    }
    let strange = Operation {
        keyspace: KeyspaceId::DEFAULT.chunks(),
        ..put("k", "v", Level::Quorum)
    };
    assert_eq!(net.operate(0, strange).status, Status::InvalidArgument);
}
