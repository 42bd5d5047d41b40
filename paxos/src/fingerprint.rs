//! `Fingerprint`: tells a write that is sent again from another one with the same id
//! (docs/protocol.md 2.1).

use dunlin_protocol::{Action, Attributes, Bound, Condition, Edit, Expiry, Mutation, Stamp};

/// The bits of a fingerprint that stand for the conditions.
const CONDITIONS: u64 = u32::MAX as u64;

/// What a write asks for: 32 bits of a hash of its mutation, then 32 of its conditions. Never 0.
///
/// Records store fingerprints, so the way in which they are computed must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Fingerprint(u64);

/// Hashes fields so that no two lists of them give the same bytes.
struct Fields(blake3::Hasher);

impl Fingerprint {
    /// Returns the fingerprint of a write, or `None` for another action.
    ///
    /// It leaves out what may differ between two attempts at one write: the way in which a value
    /// was uploaded, the greatest length of an append, which nodes lower to that of the keyspace,
    /// a default TTL, and a condition that is listed twice. That is how a sender marks a condition
    /// which it has derived from the present version.
    pub(crate) fn of(action: &Action) -> Option<Self> {
        Self::of_form(action, Mutation::without_default_ttl)
    }

    fn of_form(action: &Action, form: fn(&Mutation) -> Mutation) -> Option<Self> {
        let Action::Write {
            conditions,
            mutation,
        } = action
        else {
            return None;
        };
        let mut fields = Fields(blake3::Hasher::new());
        fields.mutation(&form(mutation));
        let is_own = |one: &&Condition| conditions.iter().filter(|c| c == one).count() == 1;
        // The order of conditions has no meaning.
        let own = conditions.iter().filter(is_own).map(|condition| {
            let mut fields = Fields(blake3::Hasher::new());
            fields.condition(condition);
            fields.finish()
        });
        let conditions = own.fold(0, u64::wrapping_add);
        let bits = fields.finish() & !CONDITIONS | conditions & CONDITIONS;
        Some(Self(bits.max(1)))
    }

    /// Whether an action repeats the write that has this fingerprint and made the version `made`.
    ///
    /// A condition that names that version or a later one was derived after the write, by a sender
    /// that need not mark it. The conditions then say nothing of the first attempt.
    pub(crate) fn is_repeated_by(self, action: &Action, made: Stamp) -> bool {
        let is_later = |it: &Condition| matches!(it, Condition::Version(named) if *named >= made);
        let ignored = match action {
            Action::Write { conditions, .. } if conditions.iter().any(is_later) => CONDITIONS,
            _ => 0,
        };
        // Before version 5, a fingerprint includes the default TTL.
        [Mutation::without_default_ttl, Mutation::unmarked]
            .into_iter()
            .filter_map(|form| Self::of_form(action, form))
            .any(|other| (other.0 ^ self.0) & !ignored == 0)
    }

    /// Returns the fingerprint that a pair of a lineage has in place of a stamp, if it has one.
    pub(crate) fn in_stamp(stamp: Stamp) -> Option<Self> {
        (stamp.hlc() == 0 && !stamp.is_zero()).then_some(Self(stamp.origin()))
    }

    /// Returns the fingerprint as a stamp with the time 0, which is below all that clocks generate.
    pub(crate) fn to_stamp(self) -> Stamp {
        Stamp::from_hlc(0, self.0)
    }
}

impl Fields {
    fn add(&mut self, field: impl AsRef<[u8]>) -> &mut Self {
        let field = field.as_ref();
        self.0.update(&(field.len() as u64).to_le_bytes());
        self.0.update(field);
        self
    }

    fn finish(&self) -> u64 {
        let mut bits = [0; 8];
        self.0.finalize_xof().fill(&mut bits);
        u64::from_le_bytes(bits)
    }

    fn mutation(&mut self, mutation: &Mutation) {
        match mutation {
            Mutation::Put {
                value,
                attributes,
                ttl_millis,
            } => self.put(*blake3::hash(value).as_bytes(), attributes, *ttl_millis),
            Mutation::PutChunked {
                manifest,
                attributes,
                ttl_millis,
            } => self.put(manifest.hash(), attributes, *ttl_millis),
            Mutation::Delete => {
                self.add("delete");
            }
            Mutation::Edit { edit, expiry } => self.edit(edit, *expiry),
        }
    }

    fn put(&mut self, hash: [u8; 32], attributes: &Attributes, ttl_millis: u64) {
        self.add("put").add(hash).add(ttl_millis.to_le_bytes());
        // Proxies and libraries may send headers in another order each time.
        let mut attributes: Vec<_> = attributes.0.iter().collect();
        attributes.sort_unstable();
        for (name, value) in attributes {
            self.add(name).add(value);
        }
    }

    fn edit(&mut self, edit: &Edit, expiry: Expiry) {
        match edit {
            Edit::Keep => self.add("keep"),
            Edit::Increment { by, min, max } => self
                .add("increment")
                .add(by.to_le_bytes())
                .add(min.unwrap_or(i64::MIN).to_le_bytes())
                .add(max.unwrap_or(i64::MAX).to_le_bytes()),
            Edit::Append { bytes, max_len: _ } => self.add("append").add(bytes),
        };
        match expiry {
            Expiry::Keep => self.add("keep"),
            Expiry::IfNew(millis) => self.add("if new").add(millis.to_le_bytes()),
            Expiry::After(millis) => self.add("after").add(millis.to_le_bytes()),
        };
    }

    fn condition(&mut self, condition: &Condition) {
        match condition {
            Condition::Version(version) => self.add("version").add(version.to_bits().to_le_bytes()),
            Condition::Absent => self.add("absent"),
            Condition::Present => self.add("present"),
            Condition::Value(value) => self.add("value").add(value),
            Condition::Below(bound) => self.add("below").bound(bound),
            Condition::Above(bound) => self.add("above").bound(bound),
        };
    }

    fn bound(&mut self, bound: &Bound) -> &mut Self {
        match bound {
            Bound::Number(number) => self.add("number").add(number.to_le_bytes()),
            Bound::Bytes(bytes) => self.add("bytes").add(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::{Manifest, UploadId, Version};

    use super::*;

    fn of(conditions: &[Condition], mutation: Mutation) -> Fingerprint {
        let conditions = conditions.to_vec();
        let action = Action::Write {
            conditions,
            mutation,
        };
        Fingerprint::of(&action).expect("it is a write")
    }

    fn put(value: &[u8], attributes: &[(&str, &str)], ttl_millis: u64) -> Mutation {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Mutation::Put {
            value: value.to_vec().into(),
            attributes: Attributes(attributes.iter().map(owned).collect()),
            ttl_millis,
        }
    }

    #[test]
    fn fingerprints_of_stored_records_stay_valid() {
        let all = [
            of(&[], Mutation::Delete),
            of(&[Condition::Absent], put(b"v", &[("a", "b")], 7)),
            of(&[Condition::Value("1".into())], Mutation::increment(2)),
        ];
        assert_eq!(
            all.map(|fingerprint| fingerprint.0),
            [
                5263757728651673600,
                5666610246174694280,
                16117515268458208091
            ]
        );
    }

    #[test]
    fn only_a_default_ttl_may_differ_in_a_retry() {
        let (old, new) = (Version(4), Version::PLAIN_WRITES);
        for bare in [put(b"v", &[], 0), Mutation::increment(1)] {
            let with = |(ttl, version)| {
                let mut mutation = bare.clone();
                mutation.expire_by_default(ttl, version);
                mutation
            };
            for (first, retry, is_same) in [
                ((7, new), (8, new), true),
                ((0, new), (8, new), true),
                ((7, new), (0, new), true),
                ((7, old), (7, new), true),
                // A TTL that the write names has the same form as an old default.
                ((7, old), (8, old), false),
                ((7, new), (8, old), false),
            ] {
                let action = Action::Write {
                    conditions: Vec::new(),
                    mutation: with(retry),
                };
                let is_repeated = of(&[], with(first)).is_repeated_by(&action, Stamp::ZERO);
                assert_eq!(is_repeated, is_same, "{first:?} {retry:?}");
            }
        }
    }

    #[test]
    fn attempts_at_one_write_have_one_fingerprint() {
        let value = [7; 2_000];
        let hash = *blake3::hash(&value).as_bytes();
        let chunked = Mutation::PutChunked {
            manifest: Manifest::new(UploadId(1), 1_024, 2_000, hash, &[[0; 32]; 2]).unwrap(),
            attributes: Attributes::default(),
            ttl_millis: 0,
        };
        assert_eq!(of(&[], chunked), of(&[], put(&value, &[], 0)));
        let (a, b) = (("a", "1"), ("b", "2"));
        let (present, one) = (Condition::Present, Condition::Value("1".into()));
        assert_eq!(
            of(&[present.clone(), one.clone()], put(b"", &[a, b], 0)),
            of(&[one, present], put(b"", &[b, a], 0))
        );
        let derived = [Condition::Absent, Condition::Absent];
        assert_eq!(of(&derived, Mutation::Delete), of(&[], Mutation::Delete));
    }
}
