//! `Identity`: whose data directory this is.

use dunlin_protocol::{ClusterId, DataId, NodeId, Version};
use dunlin_storage::{Affected, Damage, DamageKind, Disk, FileError, load_blob, store_blob};

pub(super) const NAME: &str = "IDENTITY";
/// Length of the file's content in bytes. All numbers are little-endian:
///
/// | bytes | field |
/// |---|---|
/// | 0..8 | node |
/// | 8..40 | hash of the founders |
/// | 40..44 | format of the directory |
/// | 44..60 | id of the directory |
/// | 60 | 1 if the cluster is known, otherwise 0 |
/// | 61..77 | cluster, or 0 |
const LEN: usize = 77;
/// Where the format is, in this and every later one.
const FORMAT_AT: usize = 40;

/// Whose data directory this is (docs/protocol.md 2.4). It is written before the node's first vote,
/// and again when the cluster is founded. It is stored as the [blob](store_blob) IDENTITY.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The node.
    pub node: NodeId,
    /// The hash of the founders that the node's configuration names.
    pub founders: [u8; 32],
    /// The id of the directory, generated at random when it was created.
    pub data: DataId,
    /// The cluster, or `None` before it is founded.
    pub cluster: Option<ClusterId>,
    /// The format of the directory. It is the [`Version`] that a program needs to open it, and
    /// never falls.
    pub format: u32,
}

impl Identity {
    /// The highest format that this binary reads.
    pub const FORMAT: u32 = Version::NEWEST.0 as u32;
    /// The format of a directory until its node knows that the cluster has a higher version.
    pub const FIRST_FORMAT: u32 = Version::OLDEST.0 as u32;

    /// Locks binaries that lack this version out of a directory, durably.
    pub fn raise(disk: &dyn Disk, version: Version) -> Result<(), FileError> {
        let format = u32::from(version.0);
        match Self::load(disk)? {
            Some(identity) if identity.format < format => Self { format, ..identity }.store(disk),
            // No binary opens a directory that has lost its identity.
            _ => Ok(()),
        }
    }

    /// Loads the identity. Returns `None` if the directory is new.
    ///
    /// # Errors
    /// [`FileError::Version`] if the directory has a newer format.
    pub fn load(disk: &dyn Disk) -> Result<Option<Self>, FileError> {
        Self::load_upto(disk, Version::NEWEST)
    }

    /// Like [`load`](Self::load), for a binary that knows versions up to `newest`.
    pub fn load_upto(disk: &dyn Disk, newest: Version) -> Result<Option<Self>, FileError> {
        let known = u32::from(newest.0);
        let Some(bytes) = load_blob(disk, NAME)? else {
            return Ok(None);
        };
        let malformed = || {
            FileError::Damaged(Damage {
                file: NAME.to_owned(),
                offset: 0,
                kind: DamageKind::Malformed,
                expected: LEN as u64,
                found: bytes.len() as u64,
                affected: Affected::Nothing,
            })
        };
        // A newer format may lay out everything else in another way.
        let format = bytes.get(FORMAT_AT..).and_then(<[u8]>::first_chunk);
        match format.map(|format| u32::from_le_bytes(*format)) {
            None | Some(0) => return Err(malformed()),
            Some(found) if found <= known => {}
            Some(found) => {
                return Err(FileError::Version {
                    file: NAME.to_owned(),
                    found,
                    known,
                });
            }
        }
        let bytes: &[u8; LEN] = bytes.as_slice().try_into().map_err(|_| malformed())?;
        Self::decode(bytes).ok_or_else(malformed).map(Some)
    }

    /// Stores the identity durably, and replaces the earlier one.
    pub fn store(&self, disk: &dyn Disk) -> Result<(), FileError> {
        let mut bytes = Vec::with_capacity(LEN);
        bytes.extend_from_slice(&self.node.0.to_le_bytes());
        bytes.extend_from_slice(&self.founders);
        bytes.extend_from_slice(&self.format.to_le_bytes());
        bytes.extend_from_slice(&self.data.0.to_le_bytes());
        bytes.push(self.cluster.is_some().into());
        bytes.extend_from_slice(&self.cluster.unwrap_or_default().0.to_le_bytes());
        store_blob(disk, NAME, &bytes)
    }

    fn decode(bytes: &[u8; LEN]) -> Option<Self> {
        let (node, rest) = bytes.split_first_chunk::<8>()?;
        let (founders, rest) = rest.split_first_chunk::<32>()?;
        let (format, rest) = rest.split_first_chunk::<4>()?;
        let (data, rest) = rest.split_first_chunk::<16>()?;
        let (has_cluster, rest) = rest.split_first()?;
        let cluster = ClusterId(u128::from_le_bytes(rest.try_into().ok()?));
        let cluster = match has_cluster {
            0 => None,
            1 => Some(cluster),
            _ => return None,
        };
        let (node, format) = (
            NodeId(u64::from_le_bytes(*node)),
            u32::from_le_bytes(*format),
        );
        let data = DataId(u128::from_le_bytes(*data));
        Some(Self {
            node,
            founders: *founders,
            data,
            cluster,
            format,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use dunlin_storage::MemoryDisk;

    const IDENTITY: Identity = Identity {
        node: NodeId(7),
        founders: [9; 32],
        data: DataId(u128::MAX / 3),
        cluster: None,
        format: Identity::FORMAT,
    };

    #[test]
    fn it_survives() {
        let disk = MemoryDisk::new();
        assert_eq!(Identity::load(&disk).expect("loads"), None);
        let mut identity = IDENTITY;
        identity.store(&disk).expect("stores");
        assert_eq!(Identity::load(&disk).expect("loads"), Some(identity));
        identity.cluster = Some(ClusterId(u128::MAX - 3));
        identity.store(&disk).expect("stores");
        assert_eq!(Identity::load(&disk).expect("loads"), Some(identity));
    }

    #[test]
    fn what_is_no_identity() {
        let disk = MemoryDisk::new();
        let mut unclear = [2; LEN];
        unclear[FORMAT_AT..][..4].copy_from_slice(&Identity::FORMAT.to_le_bytes());
        for bytes in [
            &[0; LEN - 1][..],
            &[0; LEN + 1],
            &unclear,
            &unclear[..LEN - 1],
        ] {
            store_blob(&disk, NAME, bytes).expect("stores");
            assert!(matches!(Identity::load(&disk), Err(FileError::Damaged(_))));
        }
    }

    #[test]
    fn a_newer_format_is_no_damage_whatever_its_length() {
        let disk = MemoryDisk::new();
        let newer = Identity::FORMAT + 1;
        for len in [FORMAT_AT + 4, LEN, LEN + 9] {
            let mut bytes = vec![2; len];
            bytes[FORMAT_AT..][..4].copy_from_slice(&newer.to_le_bytes());
            store_blob(&disk, NAME, &bytes).expect("stores");
            let refused = Identity::load(&disk);
            assert!(matches!(refused, Err(FileError::Version { found, .. }) if found == newer));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_load_or_say_why(bytes in prop::collection::vec(any::<u8>(), LEN..LEN + 1)) {
            let disk = MemoryDisk::new();
            store_blob(&disk, NAME, &bytes).expect("stores");
            if let Ok(Some(identity)) = Identity::load(&disk) {
                identity.store(&disk).expect("stores");
                prop_assert_eq!(Identity::load(&disk).expect("loads"), Some(identity));
            }
        }
    }
}
