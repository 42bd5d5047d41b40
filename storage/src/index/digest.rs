//! `Digest`: two replicas of a partition compare their digests to find out whether they differ
//! (Demers et al., 1987).
//!
//! A register that holds a record or a tombstone **contributes** the first 16 bytes of the BLAKE3
//! hash of these bytes, with little-endian numbers:
//!
//! | bytes | field |
//! |---|---|
//! | 0..16 | the record's stamp |
//! | 16..32 | the register's ballot |
//! | 32.. | the key, without partition and keyspace |
//!
//! Promises and pending records contribute nothing. A register that has one, and that a copy has to
//! look at for that reason, is **unsettled** ([`is_unsettled`]). A partition's **root** is the
//! exclusive or of what its keys contribute. So a write changes it in place, and a caller can
//! combine the roots of any partitions. The highest six bits of a key's hash (see
//! [`key`](crate::key)) are the number of its **leaf**, whose digest is computed only on demand.
//!
//! Nodes compare digests, so none of this may change without a new version of the protocol.

use std::fmt;
use std::ops::{BitXor, BitXorAssign};

use dunlin_protocol::register::Register;
use dunlin_protocol::{Ballot, Stamp};

use crate::key::{FullKey, KeyRef, PREFIX_LEN};
use crate::place::{Place, Position};

const LEAF_BITS: u32 = 6;
const STAMPS_LEN: usize = 32;
/// Contributions up to this length are hashed in one call.
const SHORT: usize = 192;

/// 128 bits that tell sets of records apart. It detects accidental differences, but no forgery: a
/// party that chooses stamps and keys can give two different sets the same digest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Digest(u128);

impl Digest {
    /// The digest of no records.
    pub const NONE: Self = Self(0);

    /// Encodes the digest, for sending and storing.
    pub fn to_bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }

    /// Decodes what [`to_bytes`](Self::to_bytes) returned.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(u128::from_le_bytes(bytes))
    }
}

impl fmt::Debug for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Digest({:032x})", self.0)
    }
}

impl BitXor for Digest {
    type Output = Self;

    fn bitxor(self, other: Self) -> Self {
        Self(self.0 ^ other.0)
    }
}

impl BitXorAssign for Digest {
    fn bitxor_assign(&mut self, other: Self) {
        self.0 ^= other.0;
    }
}

/// One of the [`LEAVES`](Self::LEAVES) parts into which a partition's keys are divided.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Leaf(u8);

impl Leaf {
    /// The number of leaves of a partition.
    pub const LEAVES: usize = 1 << LEAF_BITS;

    /// Returns the leaf with this number, counted from zero, or `None` if there is no such leaf.
    pub fn new(number: u8) -> Option<Self> {
        (usize::from(number) < Self::LEAVES).then_some(Self(number))
    }

    /// The leaf that a key belongs to.
    pub fn of(key: KeyRef<'_>) -> Self {
        Self::of_hash(FullKey::new(key).hash)
    }

    /// The leaf of a key with this hash.
    #[inline]
    pub(crate) fn of_hash(hash: u64) -> Self {
        Self((hash >> (u64::BITS - LEAF_BITS)) as u8)
    }

    /// The leaf's number, counted from zero.
    pub fn number(self) -> u8 {
        self.0
    }
}

/// The digest of what a partition holds of a keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartitionDigest {
    pub(crate) root: Digest,
    pub(crate) records: u64,
    pub(crate) leaves: Box<[Digest; Leaf::LEAVES]>,
    pub(crate) unsettled: u64,
    pub(crate) position: Position,
}

impl PartitionDigest {
    /// The digest of all records.
    pub fn root(&self) -> Digest {
        self.root
    }

    /// The digest of each leaf's records.
    pub fn leaves(&self) -> &[Digest; Leaf::LEAVES] {
        &self.leaves
    }

    /// The number of records, including tombstones.
    pub fn records(&self) -> u64 {
        self.records
    }

    /// The leaves that have an unsettled register, a bit for each, the lowest for the first leaf.
    ///
    /// A register is unsettled if it has a pending proposal, or a promise while its ballot is zero.
    /// Replicas with the same digest of a leaf hold the same only if the leaf is settled at all of
    /// them (docs/protocol.md 1.9).
    pub fn unsettled(&self) -> u64 {
        self.unsettled
    }

    /// The digest has everything that was appended to the log up to this position. It may be shown
    /// once [`Engine::durable_upto`](crate::Engine::durable_upto) has reached it.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The leaves that differ from those of another replica.
    pub fn differing<'a>(
        &'a self,
        other: &'a [Digest; Leaf::LEAVES],
    ) -> impl Iterator<Item = Leaf> + 'a {
        let differ =
            |number: &u8| self.leaves()[usize::from(*number)] != other[usize::from(*number)];
        (0..Leaf::LEAVES as u8).filter(differ).map(Leaf)
    }
}

/// The part of a register that its partition's digest depends on.
pub(crate) fn version(register: &Register<Place>) -> Option<(Stamp, Ballot)> {
    register
        .record
        .map(|held| (held.head.stamp, register.ballot))
}

/// Whether a register has a pending proposal, or a promise and no ballot (docs/protocol.md 1.9).
pub(crate) fn is_unsettled(register: &Register<Place>) -> bool {
    register.pending.is_some() || !register.promised.is_zero() && register.ballot.is_zero()
}

/// What a register with this stamp and ballot contributes.
pub(crate) fn contribution(full_key: &[u8], (stamp, ballot): (Stamp, Ballot)) -> Digest {
    let key = full_key.get(PREFIX_LEN..).unwrap_or_default();
    let mut short = [0; SHORT];
    short[..16].copy_from_slice(&stamp.to_bits().to_le_bytes());
    short[16..STAMPS_LEN].copy_from_slice(&ballot.to_bits().to_le_bytes());
    let hash = match short.get_mut(STAMPS_LEN..STAMPS_LEN + key.len()) {
        Some(to) => {
            to.copy_from_slice(key);
            blake3::hash(&short[..STAMPS_LEN + key.len()])
        }
        None => {
            let mut hasher = blake3::Hasher::new();
            hasher.update(&short[..STAMPS_LEN]);
            hasher.update(key);
            hasher.finalize()
        }
    };
    let [first, ..] = hash.as_bytes().as_chunks::<16>().0 else {
        return Digest::NONE;
    };
    Digest::from_bytes(*first)
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{KeyspaceId, Millis, PartitionId};

    use super::*;

    /// These numbers are compared between nodes: they are the same in every release.
    #[test]
    fn contributions_and_leaves_never_change() {
        let key = |partition: u16, key: &'static [u8]| KeyRef {
            partition: PartitionId(partition),
            keyspace: KeyspaceId(1),
            key,
        };
        let contributed =
            |at: KeyRef<'_>, stamp, ballot| contribution(FullKey::new(at).bytes(), (stamp, ballot));
        let stamp = Stamp::new(Millis(1_760_000_000_000), 3, 9);
        let ballot = Stamp::new(Millis(1_760_000_000_001), 0, 4);
        let long: &[u8] = &[7; 4096];
        let expected = [
            (key(1, b"a"), Stamp::ZERO, GOLDEN[0]),
            (key(1, b"user:1234"), Stamp::ZERO, GOLDEN[1]),
            (key(4095, b"user:1234"), ballot, GOLDEN[2]),
            (key(7, long), ballot, GOLDEN[3]),
        ];
        for (at, ballot, (leaf, hex)) in expected {
            let found = contributed(at, stamp, ballot)
                .to_bytes()
                .map(|byte| format!("{byte:02x}"))
                .concat();
            assert_eq!((Leaf::of(at).number(), &*found), (leaf, hex));
        }
        // What is hashed in one go and what is not is hashed alike.
        for len in SHORT - STAMPS_LEN - 2..SHORT - STAMPS_LEN + 3 {
            let full = crate::key::encode_key(KeyRef {
                partition: PartitionId(1),
                keyspace: KeyspaceId(1),
                key: &long[..len],
            });
            let mut bytes = stamp.to_bits().to_le_bytes().to_vec();
            bytes.extend_from_slice(&ballot.to_bits().to_le_bytes());
            bytes.extend_from_slice(&long[..len]);
            let hash = blake3::hash(&bytes);
            assert_eq!(
                contribution(&full, (stamp, ballot)).to_bytes(),
                hash.as_bytes()[..16]
            );
        }
    }

    /// Leaf and contribution, reckoned with the hash functions' own reference implementations.
    const GOLDEN: [(u8, &str); 4] = [
        (50, "685023832d8e69ca331b8dbaa3ad89f0"),
        (37, "6f232851e226e883e0d092df9ce6f68d"),
        (31, "87747baa0ce1cbc1d08f58c7579e7842"),
        (7, "5d2beca46c09551a23ff1c1ba37d9ac8"),
    ];

    #[test]
    fn leaves_have_numbers_below_their_count() {
        assert_eq!(Leaf::new(63).map(Leaf::number), Some(63));
        assert_eq!(Leaf::new(64), None);
    }
}
