//! Checks and damages the records and chunks on a machine's disk, without telling its node.

use dunlin_node_core::{Node, Probe};
use dunlin_protocol::{ChunkKey, Key, KeyspaceId, NodeId, PartitionId};
use dunlin_storage::{Entry, KeyRef, ReadError, ScanRange, Stored};

use super::Machine;

/// A running node's replica of a partition.
struct Replica<'a> {
    probe: &'a Probe,
    keyspace: KeyspaceId,
    partition: PartitionId,
}

type Peeked = Result<Option<(Entry, Stored)>, ReadError>;

impl Replica<'_> {
    fn peek(&self, keyspace: KeyspaceId, key: &[u8]) -> Peeked {
        let partition = self.partition;
        match self
            .probe
            .engine()
            .zip(self.probe.stored(keyspace, partition))
        {
            Some((engine, keyspace)) => engine.peek(KeyRef {
                partition,
                keyspace,
                key,
            }),
            None => Ok(None),
        }
    }

    fn chunk(&self, chunk: &ChunkKey) -> Peeked {
        self.peek(self.keyspace.chunks(), chunk.to_key().as_bytes())
    }

    /// Reads a key's record, and returns the chunks that it needs.
    fn chunks_of(&self, key: &[u8]) -> Result<Vec<ChunkKey>, ReadError> {
        let (found, now) = (
            self.peek(self.keyspace, key)?,
            self.probe.inspect(Node::time),
        );
        let is_live = |it: &Entry| now.is_some_and(|now| !it.register.head().is_expired(now));
        let live = found.as_ref().filter(|(entry, _)| is_live(entry));
        let Some(manifest) = live.and_then(|(_, stored)| stored.content.manifest()) else {
            return Ok(Vec::new());
        };
        let chunk = |index| {
            Some(ChunkKey {
                partition: self.partition,
                upload: manifest.upload(),
                index,
                hash: manifest.chunk(index)?.0,
            })
        };
        Ok((0..).map_while(chunk).collect())
    }

    /// Returns the entries of the intact chunks of all live values.
    fn live_chunks(&self) -> Option<Vec<Entry>> {
        let stored = self.probe.stored(self.keyspace, self.partition)?;
        let range = ScanRange::all(stored, self.partition, self.partition);
        let mut keys = Vec::new();
        let scanned = self
            .probe
            .engine()?
            .scan(range, usize::MAX, &mut |_, key, entry| {
                keys.extend(entry.register.head().chunked_len.map(|_| key.to_vec()));
                true
            });
        scanned.ok()?;
        let chunks = keys
            .iter()
            .flat_map(|key| self.chunks_of(key).unwrap_or_default());
        Some(
            chunks
                .filter_map(|it| Some(self.chunk(&it).ok()??.0))
                .collect(),
        )
    }
}

impl Machine {
    /// Returns the chunks that the running node's record of a key needs.
    pub(crate) fn chunks_of(&self, keyspace: KeyspaceId, key: &Key) -> Option<Vec<ChunkKey>> {
        let probe = &self.probe()?;
        let partition = probe.inspect(|it, _| it.placement().partition_of(keyspace, key))?;
        Replica {
            probe,
            keyspace,
            partition,
        }
        .chunks_of(key.as_bytes())
        .ok()
    }

    /// Whether the node runs and has no intact copy of a chunk.
    pub(crate) fn lacks_chunk(&self, keyspace: KeyspaceId, chunk: &ChunkKey) -> bool {
        self.probe().as_ref().is_some_and(|probe| {
            let replica = Replica {
                probe,
                keyspace,
                partition: chunk.partition,
            };
            !matches!(replica.chunk(chunk), Ok(Some(_)))
        })
    }

    /// Says what the running node cannot read of its record of a key, or of the record's chunks.
    /// A node that has no record lacks nothing.
    pub(crate) fn lacks(&self, keyspace: KeyspaceId, key: &Key) -> Option<String> {
        let (probe, node) = (&self.probe()?, self.number);
        let partition = probe.inspect(|it, _| it.placement().partition_of(keyspace, key))?;
        let replica = Replica {
            probe,
            keyspace,
            partition,
        };
        let chunks = match replica.chunks_of(key.as_bytes()) {
            Ok(chunks) => chunks,
            Err(error) => return Some(format!("node {node} cannot read the record: {error}")),
        };
        chunks.iter().find_map(|chunk| {
            let why = match replica.chunk(chunk) {
                Ok(Some((_, stored))) => match stored.content.bytes() {
                    Some(bytes) if blake3::hash(bytes) == chunk.hash => return None,
                    _ => "its hash is wrong".to_owned(),
                },
                Ok(None) => "it is absent".to_owned(),
                Err(error) => error.to_string(),
            };
            Some(format!("node {node} lacks chunk {}: {why}", chunk.index))
        })
    }

    /// Flips a bit in a synced chunk of a live value. Returns `false` if the node is down, or has
    /// no such chunk.
    pub(crate) fn rot_chunk(&self) -> bool {
        let (Some(probe), Some(engine), Some(topology)) =
            (&self.probe(), self.engine(), self.topology())
        else {
            return false;
        };
        let mut chunks = Vec::new();
        for keyspace in &topology.keyspaces {
            let partitions = &topology.assignments[usize::from(keyspace.assignment)].partitions;
            for (replicas, number) in partitions.iter().zip(0..) {
                if replicas.since(NodeId(self.number as u64)).is_some() {
                    let replica = Replica {
                        probe,
                        keyspace: keyspace.id,
                        partition: PartitionId(number),
                    };
                    chunks.extend(replica.live_chunks().unwrap_or_default());
                }
            }
        }
        chunks.retain(|it| it.position <= engine.durable_upto());
        let places = chunks
            .iter()
            .filter_map(|it| Some(it.register.record?.place));
        let frames: Vec<_> = places.filter_map(|it| Some((it.segment()?, it))).collect();
        if frames.is_empty() {
            return false;
        }
        let mut hardware = self.hardware();
        let (segment, place) = frames[hardware.random.index(frames.len())];
        // The frame begins with its header and the key.
        let bits = 8 * u64::from(place.frame_len());
        let bit = 8 * place.offset() + hardware.random.between(bits / 2, bits - 1);
        hardware.disk().flip_bit(&segment.file_name(), bit);
        self.has_rotted.set(true);
        self.flips.update(|it| it + 1);
        true
    }
}
