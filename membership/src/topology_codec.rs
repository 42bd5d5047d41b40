//! Encodes and decodes topologies, for messages between nodes and for the disk.

use std::io::Read;

use bytes::Bytes;
use dunlin_protocol::packing::{MAX_UNPACKED_BYTES, pack, unpack};
use dunlin_protocol::{
    Extended, Extension, InvalidTopology, NeedsFinish, Status, Topology, Version,
};
use rmp_serde::decode::ReadReader;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Maximum size of an encoded topology in bytes. The keepers store it as one value.
pub const MAX_TOPOLOGY_BYTES: usize = 1 << 20;
/// Smaller topologies are not worth packing.
const PACKED_FROM: usize = 16 << 10;
/// A topology is five levels deep. The limit keeps garbage from exhausting the stack.
const MAX_DEPTH: usize = 16;

/// The error for bytes that are no valid topology.
#[derive(Debug, thiserror::Error)]
pub enum TopologyError {
    /// There are more than [`MAX_UNPACKED_BYTES`] bytes.
    #[error("a topology has at most {MAX_UNPACKED_BYTES} bytes, not {len}")]
    TooLarge {
        /// The number of bytes.
        len: usize,
    },
    /// The bytes cannot be decoded.
    #[error("the bytes are not a topology: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// There are bytes after the topology.
    #[error("a topology has {trailing} bytes too many")]
    Trailing {
        /// The number of these bytes.
        trailing: usize,
    },
    /// The topology contradicts itself.
    #[error(transparent)]
    Invalid(#[from] InvalidTopology),
    /// The topology uses more than its version has.
    #[error(transparent)]
    Premature(#[from] NeedsFinish),
    /// The cluster has a version that this binary does not know.
    #[error(
        "the cluster has version {0}, and this release knows versions up to {newest}: use a newer release",
        newest = Version::NEWEST
    )]
    Newer(Version),
    /// The topology has a field that this binary would drop.
    #[error("this release does not know the field {0:?} of the topology: use a newer release")]
    UnknownField(String),
}

impl TopologyError {
    /// The status code of this error, for a topology that was stored.
    pub fn status(&self) -> Status {
        match self {
            Self::Newer(_) | Self::UnknownField(_) => Status::VersionMismatch,
            _ => Status::Corruption,
        }
    }
}

/// The field of an encoded topology that has its extension.
#[derive(Deserialize)]
struct Tail<T> {
    extension: Option<T>,
}

/// What the extensions of all versions have in common.
#[derive(Deserialize)]
struct AnyExtension {
    version: Version,
}

/// Encodes a topology in the terms of version 1, as MessagePack with field names. Nodes get it from
/// [`encode_extended`].
pub fn encode_topology(topology: &Topology) -> Bytes {
    encode(topology)
}

/// Encodes a whole topology, and packs a large one if its version can.
pub fn encode_extended(topology: &Topology, extension: &Extension) -> Bytes {
    let plain = |it: &Topology| encode_plain(it, extension);
    // A placement takes about 13 bytes, and a keyspace about 150.
    let placements = topology.assignments.len() * topology.partitioning.count() as usize;
    let is_large = 13 * placements + 150 * topology.keyspaces.len() > PACKED_FROM;
    (is_large
        && extension.version >= Version::PACKING
        && !dunlin_protocol::Canary::TopologyHasNoRoom.is_planted())
    .then(|| pack(topology, extension.version, plain))
    .flatten()
    .unwrap_or_else(|| plain(topology))
}

/// Encodes a whole topology without packing it. The extension is one more field, which version 1
/// does not have.
pub fn encode_plain(topology: &Topology, extension: &Extension) -> Bytes {
    #[derive(Serialize)]
    struct Whole<'a> {
        #[serde(flatten)]
        topology: &'a Topology,
        extension: &'a Extension,
    }
    if *extension == Extension::of(Version::OLDEST) {
        encode(topology)
    } else {
        encode(&Whole {
            topology,
            extension,
        })
    }
}

fn encode(topology: &impl Serialize) -> Bytes {
    // Writing to memory cannot fail, and every topology can be serialized.
    let encoded = rmp_serde::to_vec_named(topology);
    encoded.expect("memory takes every topology").into()
}

/// Decodes and validates a topology, and leaves its extension out. Nodes use [`decode_extended`].
pub fn decode_topology(bytes: &[u8]) -> Result<Topology, TopologyError> {
    decode_extended(bytes).map(|whole| whole.topology)
}

/// Decodes and validates a topology for a node. The bytes may come from anywhere.
///
/// Unlike a client, a node skips nothing that it does not know: it would pass the topology on
/// without that, or decide the next one.
pub fn decode_extended(bytes: &[u8]) -> Result<Extended, TopologyError> {
    if bytes.len() > MAX_UNPACKED_BYTES {
        return Err(TopologyError::TooLarge { len: bytes.len() });
    }
    // The version comes first, because a newer one explains every other error.
    let extension = tail::<Extension>(bytes);
    let version = match &extension {
        Ok(extension) => extension.as_ref().map(|it| it.version),
        Err(_) => tail::<AnyExtension>(bytes)?.map(|it| it.version),
    };
    if let Some(version) = version.filter(|it| *it > Version::NEWEST) {
        return Err(TopologyError::Newer(version));
    }
    let unpacked = unpack(bytes)?;
    let (bytes, extension) = match &unpacked {
        Some((plain, _)) => (&**plain, tail(plain)?),
        None => (bytes, extension?),
    };
    let (mut input, mut unknown) = (bytes, None);
    let mut topology: Topology = serde_ignored::deserialize(&mut reader(&mut input), |path| {
        let path = path.to_string();
        if path != "extension" {
            unknown.get_or_insert(path);
        }
    })?;
    if !input.is_empty() {
        return Err(TopologyError::Trailing {
            trailing: input.len(),
        });
    }
    if let Some(field) = unknown {
        return Err(TopologyError::UnknownField(field));
    }
    if let Some((_, columns)) = &unpacked {
        columns.fill(&mut topology)?;
    }
    topology.validate()?;
    let extension = extension.unwrap_or(Extension::of(Version::OLDEST));
    let whole = Extended {
        topology,
        extension,
    };
    whole.validate()?;
    Ok(whole)
}

/// Decodes only the extension.
fn tail<T: DeserializeOwned>(bytes: &[u8]) -> Result<Option<T>, rmp_serde::decode::Error> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    deserializer.set_max_depth(MAX_DEPTH);
    Ok(Tail::deserialize(&mut deserializer)?.extension)
}

fn reader<R: Read>(input: R) -> rmp_serde::Deserializer<ReadReader<R>> {
    let mut deserializer = rmp_serde::Deserializer::new(input);
    deserializer.set_max_depth(MAX_DEPTH);
    deserializer
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founding::tests::founded;
    use dunlin_protocol::KeyPrefix;
    use proptest::prelude::*;

    fn topology() -> Topology {
        founded("codec", 5)
    }

    #[test]
    fn topologies_come_back() {
        let topology = topology();
        let bytes = encode_topology(&topology);
        assert_eq!(decode_extended(&bytes).expect("decoded").topology, topology);
        // The field names are there, for versions that know more or fewer of them.
        assert!(bytes.windows(12).any(|w| w == b"partitioning"));
    }

    #[test]
    fn topologies_without_a_partitioning_by_prefix_are_as_they_were() {
        let mut topology = topology();
        let has_setting = |topology: &Topology| {
            let bytes = encode_topology(topology);
            assert_eq!(
                decode_extended(&bytes).expect("decoded").topology,
                *topology
            );
            bytes.windows(12).any(|w| w == b"partition_by")
        };
        assert!(!has_setting(&topology));
        topology.keyspaces[0].partition_by = KeyPrefix::new('/', 2).ok();
        assert!(has_setting(&topology));
    }

    #[test]
    fn an_extension_comes_back_and_version_1_has_none() {
        let (topology, mut extension) = (topology(), Extension::of(Version::OLDEST));
        assert_eq!(
            encode_extended(&topology, &extension),
            encode_topology(&topology)
        );
        extension.version = Version::NEWEST;
        extension
            .clients
            .insert(topology.keyspaces[1].id, Version::NEWEST);
        let bytes = encode_plain(&topology, &extension);
        // A client skips it.
        assert_eq!(
            rmp_serde::from_slice::<Topology>(&bytes).expect("decoded"),
            topology
        );
        let whole = Extended {
            topology,
            extension,
        };
        assert_eq!(decode_extended(&bytes).expect("decoded"), whole);
    }

    #[test]
    fn what_a_node_would_drop_is_refused() {
        #[derive(Serialize)]
        struct Later {
            #[serde(flatten)]
            topology: Topology,
            comes_later: Vec<u8>,
        }
        let topology = topology();
        let later = encode(&Later {
            topology: topology.clone(),
            comes_later: vec![1, 2, 3],
        });
        // These fields have defaults, so another name makes them unknown ones.
        let renamed = |bytes: Bytes, name: &[u8]| {
            let mut bytes = bytes.to_vec();
            let at = bytes.windows(name.len()).position(|w| w == name);
            bytes[at.expect("it has the field")] = b'x';
            Bytes::from(bytes)
        };
        let newer = Extension::of(Version(Version::NEWEST.0 + 1));
        for bytes in [
            later,
            renamed(encode_topology(&topology), b"is_leaving"),
            renamed(encode_topology(&topology), b"max_keys"),
            encode_extended(&topology, &newer),
        ] {
            let refused = decode_extended(&bytes).expect_err("it is not whole");
            assert_eq!(refused.status(), Status::VersionMismatch, "{refused}");
        }
        let mut extension = Extension::of(Version::NEWEST);
        extension
            .clients
            .insert(topology.keyspaces[1].id, Version::NEWEST);
        let bytes = renamed(encode_plain(&topology, &extension), b"clients");
        assert!(decode_extended(&bytes).is_err());
    }

    #[test]
    fn bad_bytes_are_refused() {
        let good = encode_topology(&topology());
        let mut longer = good.to_vec();
        longer.push(0xc0);
        assert!(matches!(
            decode_extended(&longer),
            Err(TopologyError::Trailing { trailing: 1 })
        ));
        assert!(matches!(
            decode_extended(&good[..good.len() - 1]),
            Err(TopologyError::Malformed(_))
        ));
        assert!(matches!(
            decode_extended(&[]),
            Err(TopologyError::Malformed(_))
        ));
        let huge = vec![0x91; MAX_UNPACKED_BYTES + 1];
        assert!(matches!(
            decode_extended(&huge),
            Err(TopologyError::TooLarge { .. })
        ));
        assert!(matches!(
            decode_extended(&huge[1..]),
            Err(TopologyError::Malformed(_))
        ));
        let mut contradictory = topology();
        contradictory.assignments[0].partitions[0].old[0].node = dunlin_protocol::NodeId(9);
        assert!(matches!(
            decode_extended(&encode_topology(&contradictory)),
            Err(TopologyError::Invalid(_))
        ));
    }

    /// Returns a topology that is large enough to be packed, with moves and followers.
    fn packed() -> (Extended, Bytes) {
        let mut topology = topology();
        let assignment = &mut topology.assignments[0];
        let nodes = [4, 1, 2].map(dunlin_protocol::NodeId);
        topology.epoch.0 = 1 << 40;
        for replicas in assignment.partitions.iter_mut().step_by(3) {
            replicas.retarget_with(topology.epoch, &nodes, &nodes[2..], &nodes[1..2]);
        }
        topology.assignments = vec![assignment.clone(); 30];
        let whole = Extension::of(Version::NEWEST).extend(topology);
        let bytes = encode_extended(&whole.topology, &whole.extension);
        (whole, bytes)
    }

    #[test]
    fn a_large_topology_is_packed_from_version_5() {
        let (whole, bytes) = packed();
        let before = encode_extended(&whole.topology, &Extension::of(Version(4)));
        assert!(bytes.len() * 10 < before.len());
        assert!(rmp_serde::from_slice::<Topology>(&before).is_ok());
        assert_eq!(decode_extended(&bytes).expect("decoded"), whole);
        let newer = Extension::of(Version(Version::NEWEST.0 + 1));
        let refused = decode_extended(&encode_extended(&whole.topology, &newer));
        assert!(matches!(refused, Err(TopologyError::Newer(_))));
        for at in 0..bytes.len() {
            let mut damaged = bytes.to_vec();
            damaged[at] ^= 1 << (at % 8);
            assert!(decode_extended(&bytes[..at]).is_err());
            if let Ok(whole) = decode_extended(&damaged) {
                assert_eq!(whole.topology.validate(), Ok(()));
            }
        }
    }

    proptest! {
        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(decode_extended(&bytes).is_err());
        }

        #[test]
        fn damage_gives_an_error_or_a_valid_topology(at in any::<prop::sample::Index>(), with in any::<u8>()) {
            let mut bytes = encode_topology(&topology()).to_vec();
            let at = at.index(bytes.len());
            bytes[at] = with;
            if let Ok(Extended { topology, .. }) = decode_extended(&bytes) {
                prop_assert_eq!(topology.validate(), Ok(()));
                let placement = crate::Placement::new(std::sync::Arc::new(topology));
                prop_assert!(placement.epoch().0 > 0);
            }
        }
    }
}
