//! `Indexed`: what the index holds for a key. Tables and the memtable encode it alike, so a flush
//! copies bytes and a compaction decodes nothing.
//!
//! The first byte has flags. If it is zero, nothing follows: this is the
//! [marker](crate::table::marker) of a forgotten key. Otherwise these fields follow, in this order,
//! as the flags say (little-endian; "varint" as in [`table`](crate::table)):
//!
//! | field | present |
//! |---|---|
//! | promised (16) | PROMISED; otherwise zero |
//! | ballot (16) | BALLOT; otherwise zero |
//! | the record | RECORD |
//! | stored_at, as its distance from the wall time of the record's stamp, or from zero without a record (varint, zigzag) | STORED_AT; otherwise zero |
//! | the pending ballot (16) and record | PENDING |
//!
//! A record begins with a byte of flags of its own, and its stamp (16). Version (16), op id (16)
//! and reach (16) follow if VERSION, OP_ID and REACH say so, and are equal to the stamp otherwise.
//! expires_at (8) follows with EXPIRY, otherwise the record never expires. Then comes the length of
//! the value (varint). If CHUNKED or PENDING_CHUNKED of the entry is set for the record, this is
//! the length of its [`Manifest`](dunlin_protocol::Manifest), and the length of the value in chunks
//! follows (varint).
//!
//! With INLINE, the record's body follows, with its length before it (varint). It is encoded as in
//! a [`frame`](crate::log::frame), with a lineage if LINEAGE is set, and attributes if ATTRIBUTES
//! is set. Otherwise the segment, offset and length of the record's frame follow (varints). A
//! record with TOMBSTONE has no value.

use bytes::Bytes;
use dunlin_protocol::register::{Change, Held, Register};
use dunlin_protocol::{Millis, RecordHead, Stamp};

use crate::entry::Stored;
use crate::error::Malformed;
use crate::log::frame::Body;
use crate::place::{Place, SegmentId};
use crate::table::{put_varint, take_varint};

const RECORD: u8 = 1;
const BALLOT: u8 = 1 << 1;
const PROMISED: u8 = 1 << 2;
const PENDING: u8 = 1 << 3;
const STORED_AT: u8 = 1 << 4;
const CHUNKED: u8 = 1 << 5;
const PENDING_CHUNKED: u8 = 1 << 6;

const OP_ID: u8 = 1;
const REACH: u8 = 1 << 1;
const EXPIRY: u8 = 1 << 2;
const TOMBSTONE: u8 = 1 << 3;
const INLINE: u8 = 1 << 4;
const LINEAGE: u8 = 1 << 5;
const ATTRIBUTES: u8 = 1 << 6;
const VERSION: u8 = 1 << 7;

/// A register, and the bodies of its records that are part of the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Indexed<'a> {
    pub(crate) register: Register<Place>,
    pub(crate) record: Option<Body<'a>>,
    pub(crate) pending: Option<Body<'a>>,
}

impl<'a> Indexed<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let Register {
            record,
            ballot,
            promised,
            pending,
            stored_at,
        } = &self.register;
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let flags = flag(record.is_some(), RECORD)
            | flag(!ballot.is_zero(), BALLOT)
            | flag(!promised.is_zero(), PROMISED)
            | flag(pending.is_some(), PENDING)
            | flag(stored_at.0 != 0, STORED_AT)
            | flag(record.is_some_and(is_chunked), CHUNKED)
            | flag(
                pending.is_some_and(|(_, held)| is_chunked(held)),
                PENDING_CHUNKED,
            );
        out.push(flags);
        if flags & PROMISED != 0 {
            put_stamp(out, *promised);
        }
        if flags & BALLOT != 0 {
            put_stamp(out, *ballot);
        }
        if let Some(held) = record {
            put_held(out, held, self.record);
        }
        if flags & STORED_AT != 0 {
            let distance = stored_at.0.wrapping_sub(base(record.as_ref())) as i64;
            put_varint(out, (distance << 1 ^ distance >> 63) as u64);
        }
        if let Some((ballot, held)) = pending {
            put_stamp(out, *ballot);
            put_held(out, held, self.pending);
        }
    }

    #[inline]
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut rest = bytes;
        let bytes = &mut rest;
        let flags = take(bytes, 1)?[0];
        let has = |flag: u8| flags & flag != 0;
        if flags >= PENDING_CHUNKED << 1 {
            return Err(Malformed);
        }
        let promised = if has(PROMISED) {
            stamp(bytes)?
        } else {
            Stamp::ZERO
        };
        let ballot = if has(BALLOT) {
            stamp(bytes)?
        } else {
            Stamp::ZERO
        };
        let (record, record_body) = if has(RECORD) {
            held(bytes, has(CHUNKED))?.split()
        } else {
            (None, None)
        };
        let stored_at = if has(STORED_AT) {
            let zigzag = varint(bytes)?;
            let distance = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
            Millis(base(record.as_ref()).wrapping_add(distance as u64))
        } else {
            Millis(0)
        };
        let mut pending = None;
        let mut pending_body = None;
        if has(PENDING) {
            let ballot = stamp(bytes)?;
            let (held, body) = held(bytes, has(PENDING_CHUNKED))?.split();
            (pending, pending_body) = (held.map(|held| (ballot, held)), body);
        }
        if !bytes.is_empty() {
            return Err(Malformed);
        }
        let register = Register {
            record,
            ballot,
            promised,
            pending,
            stored_at,
        };
        Ok(Self {
            register,
            record: record_body,
            pending: pending_body,
        })
    }

    /// Whether an encoded entry has a pending proposal.
    #[inline]
    pub(crate) fn has_pending(bytes: &[u8]) -> bool {
        bytes.first().is_some_and(|flags| flags & PENDING != 0)
    }

    /// Like [`expiry`], for an encoded entry. It decodes only those that have one.
    #[inline]
    pub(crate) fn expiry(bytes: &[u8]) -> Option<Millis> {
        let flags = *bytes.first()?;
        let stamps = (flags & (PROMISED | BALLOT)).count_ones() as usize;
        if flags & RECORD == 0 || bytes.get(1 + 16 * stamps)? & (EXPIRY | TOMBSTONE) != EXPIRY {
            return None;
        }
        expiry(&Indexed::decode(bytes).ok()?.register)
    }

    /// Returns when an encoded entry without a value last changed. A plain value with a promise
    /// counts as infinitely old. Other values and markers yield `None`, and are not decoded.
    #[inline]
    pub(crate) fn aging_since(bytes: &[u8]) -> Option<Millis> {
        let flags = *bytes.first().filter(|flags| **flags != 0)?;
        let stamps = (flags & (PROMISED | BALLOT)).count_ones() as usize;
        if flags & RECORD != 0 && bytes.get(1 + 16 * stamps)? & TOMBSTONE == 0 {
            return (flags & (PROMISED | BALLOT) == PROMISED).then_some(Millis(0));
        }
        let register = Indexed::decode(bytes).ok()?.register;
        let changed = register.stored_at.max(register.promised.wall());
        Some(changed.max(register.head().expires_at))
    }

    /// Returns an entry without its promise, if that was made before this time and nothing needs it
    /// any more. Damaged entries stay as they are.
    pub(crate) fn purged(bytes: &[u8], before: Millis) -> Option<Vec<u8>> {
        const NEEDED: u8 = RECORD | BALLOT | PROMISED;
        if bytes.first()? & NEEDED != NEEDED {
            return None;
        }
        let mut indexed = Indexed::decode(bytes).ok()?;
        let change = indexed.register.decide_purge(before)?;
        indexed.apply(change, None, indexed.register.stored_at, None);
        let mut purged = Vec::with_capacity(bytes.len());
        indexed.encode(&mut purged);
        Some(purged)
    }

    /// Applies a change. `body` is that of the new record, if it becomes part of the index.
    pub(crate) fn apply(
        &mut self,
        change: Change,
        held: Option<Held<Place>>,
        stored_at: Millis,
        body: Option<Body<'a>>,
    ) {
        self.register.apply(change, held, stored_at);
        match change {
            Change::Store { .. } => self.record = body,
            Change::Accept { .. } => self.pending = body,
            Change::Commit { .. } => self.record = self.pending.take(),
            Change::Forget => (self.record, self.pending) = (None, None),
            Change::Promise { .. } | Change::Purge => {}
        }
        if self.register.pending.is_none() {
            self.pending = None;
        }
    }

    /// The register's records, each with its body if that is part of the index.
    pub(crate) fn held(&self) -> impl Iterator<Item = (Held<Place>, Option<Body<'a>>)> {
        let record = self.register.record.map(|held| (held, self.record));
        let pending = self.register.pending.map(|(_, held)| (held, self.pending));
        record.into_iter().chain(pending)
    }

    /// Returns a copy of the record with this head, if it is part of the index.
    pub(crate) fn stored(&self, head: &RecordHead) -> Option<Result<Stored, Malformed>> {
        let (_, body) = self
            .held()
            .find(|(held, body)| held.head == *head && body.is_some())?;
        let decoded = body?.decode(head.tombstone, Bytes::copy_from_slice);
        Some(decoded.map(|(lineage, content)| Stored { lineage, content }))
    }
}

/// When a register's value expires. Returns `None` if it has no value, or one that never does.
pub(crate) fn expiry(register: &Register<Place>) -> Option<Millis> {
    let head = register.record?.head;
    (!head.tombstone && head.expires_at.is_some()).then_some(head.expires_at)
}

fn is_chunked(held: Held<Place>) -> bool {
    held.head.chunked_len.is_some()
}

fn base(record: Option<&Held<Place>>) -> u64 {
    record.map_or(0, |held| held.head.stamp.wall().0)
}

fn put_stamp(out: &mut Vec<u8>, stamp: Stamp) {
    out.extend_from_slice(&stamp.to_bits().to_le_bytes());
}

fn put_held(out: &mut Vec<u8>, held: &Held<Place>, body: Option<Body<'_>>) {
    let (head, place) = (&held.head, &held.place);
    let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
    let flags = flag(head.version != head.stamp, VERSION)
        | flag(head.op_id != head.stamp, OP_ID)
        | flag(head.reach != head.stamp, REACH)
        | flag(head.expires_at.is_some(), EXPIRY)
        | flag(head.tombstone, TOMBSTONE)
        | body.map_or(0, |b| {
            INLINE | flag(b.has_lineage, LINEAGE) | flag(b.has_attributes, ATTRIBUTES)
        });
    out.push(flags);
    put_stamp(out, head.stamp);
    if flags & VERSION != 0 {
        put_stamp(out, head.version);
    }
    if flags & OP_ID != 0 {
        put_stamp(out, head.op_id);
    }
    if flags & REACH != 0 {
        put_stamp(out, head.reach);
    }
    if flags & EXPIRY != 0 {
        out.extend_from_slice(&head.expires_at.0.to_le_bytes());
    }
    put_varint(out, head.value_len.into());
    if let Some(len) = head.chunked_len {
        put_varint(out, len);
    }
    match body {
        Some(body) => {
            put_varint(out, body.bytes.len() as u64);
            out.extend_from_slice(body.bytes);
        }
        None => {
            put_varint(out, place.segment.0);
            put_varint(out, place.offset);
            put_varint(out, place.len.into());
        }
    }
}

struct HeldAndBody<'a>(Held<Place>, Option<Body<'a>>);

impl<'a> HeldAndBody<'a> {
    fn split(self) -> (Option<Held<Place>>, Option<Body<'a>>) {
        (Some(self.0), self.1)
    }
}

#[inline(always)]
fn held<'a>(bytes: &mut &'a [u8], is_chunked: bool) -> Result<HeldAndBody<'a>, Malformed> {
    let flags = take(bytes, 1)?[0];
    let has = |flag: u8| flags & flag != 0;
    let own = stamp(bytes)?;
    let version = if has(VERSION) { stamp(bytes)? } else { own };
    let op_id = if has(OP_ID) { stamp(bytes)? } else { own };
    let reach = if has(REACH) { stamp(bytes)? } else { own };
    let expires_at = if has(EXPIRY) {
        Millis(u64::from_le_bytes(
            *take(bytes, 8)?.first_chunk().ok_or(Malformed)?,
        ))
    } else {
        Millis::NONE
    };
    let value_len = u32::try_from(varint(bytes)?).map_err(|_| Malformed)?;
    let chunked_len = if is_chunked {
        Some(varint(bytes)?)
    } else {
        None
    };
    let head = RecordHead {
        stamp: own,
        version,
        op_id,
        reach,
        expires_at,
        tombstone: has(TOMBSTONE),
        value_len,
        chunked_len,
    };
    if has(INLINE) {
        let len = usize::try_from(varint(bytes)?).map_err(|_| Malformed)?;
        let body = Body {
            has_lineage: has(LINEAGE),
            has_attributes: has(ATTRIBUTES),
            has_manifest: is_chunked,
            bytes: take(bytes, len)?,
        };
        return Ok(HeldAndBody(
            Held {
                head,
                place: Place::inline(len),
            },
            Some(body),
        ));
    }
    let (segment, offset) = (SegmentId(varint(bytes)?), varint(bytes)?);
    let len = u32::try_from(varint(bytes)?).map_err(|_| Malformed)?;
    if segment == SegmentId::NONE {
        return Err(Malformed);
    }
    Ok(HeldAndBody(
        Held {
            head,
            place: Place {
                segment,
                offset,
                len,
            },
        },
        None,
    ))
}

#[inline]
fn take<'a>(bytes: &mut &'a [u8], len: usize) -> Result<&'a [u8], Malformed> {
    let (taken, rest) = bytes.split_at_checked(len).ok_or(Malformed)?;
    *bytes = rest;
    Ok(taken)
}

#[inline]
fn stamp(bytes: &mut &[u8]) -> Result<Stamp, Malformed> {
    let bits = take(bytes, 16)?.first_chunk().ok_or(Malformed)?;
    Ok(Stamp::from_bits(u128::from_le_bytes(*bits)))
}

#[inline]
fn varint(bytes: &mut &[u8]) -> Result<u64, Malformed> {
    take_varint(bytes).ok_or(Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::table::marker::is_marker;

    fn stamps() -> impl Strategy<Value = Stamp> {
        prop_oneof![Just(Stamp::ZERO), any::<u128>().prop_map(Stamp::from_bits)]
    }

    /// Whether there are a lineage, attributes and a manifest, and the bytes.
    type BodyParts = ([bool; 3], Vec<u8>);

    fn helds() -> impl Strategy<Value = (Held<Place>, Option<BodyParts>)> {
        let head = (stamps(), stamps(), stamps(), stamps(), any::<u64>());
        let place = (0..u64::MAX, any::<u64>(), any::<u32>());
        let body = prop::option::of((
            any::<bool>(),
            any::<bool>(),
            prop::collection::vec(any::<u8>(), 0..40),
        ));
        (head, any::<(bool, u32, Option<u64>)>(), place, body).prop_map(
            |(
                (stamp, version, op_id, reach, expires_at),
                (tombstone, value_len, chunked_len),
                (segment, offset, len),
                body,
            )| {
                let expires_at = Millis(expires_at);
                let head = RecordHead {
                    stamp,
                    version,
                    op_id,
                    reach,
                    expires_at,
                    tombstone,
                    value_len,
                    chunked_len,
                };
                let place = match &body {
                    Some((_, _, bytes)) => Place::inline(bytes.len()),
                    None => Place {
                        segment: SegmentId(segment),
                        offset,
                        len,
                    },
                };
                let is_chunked = chunked_len.is_some();
                let body = body
                    .map(|(lineage, attributes, bytes)| ([lineage, attributes, is_chunked], bytes));
                (Held { head, place }, body)
            },
        )
    }

    fn body(parts: &Option<BodyParts>) -> Option<Body<'_>> {
        parts.as_ref().map(|(has, bytes)| Body {
            has_lineage: has[0],
            has_attributes: has[1],
            has_manifest: has[2],
            bytes,
        })
    }

    proptest! {
        #[test]
        fn registers_survive(
            record in prop::option::of(helds()), pending in prop::option::of((stamps(), helds())),
            ballot in stamps(), promised in stamps(), stored_at: u64, flip: (u16, u8), cut: u16,
        ) {
            let register = Register {
                record: record.as_ref().map(|(held, _)| *held),
                ballot,
                promised,
                pending: pending.as_ref().map(|(ballot, (held, _))| (*ballot, *held)),
                stored_at: Millis(stored_at),
            };
            let record = record.as_ref().and_then(|(_, parts)| body(parts));
            let pending = pending.as_ref().and_then(|(_, (_, parts))| body(parts));
            let indexed = Indexed { register, record, pending };
            let mut bytes = Vec::new();
            indexed.encode(&mut bytes);
            prop_assert_eq!(Indexed::decode(&bytes), Ok(indexed));
            prop_assert_eq!(is_marker(&bytes), register == Register::default());
            prop_assert_eq!(Indexed::expiry(&bytes), expiry(&register));
            // Mutated bytes give something or an error, never a panic.
            let _ = Indexed::decode(&bytes[..usize::from(cut) % bytes.len()]);
            let at = usize::from(flip.0) % bytes.len();
            bytes[at] ^= flip.1;
            if let Ok(decoded) = Indexed::decode(&bytes) {
                for (held, _) in decoded.held() {
                    let _ = decoded.stored(&held.head);
                }
            }
        }

        #[test]
        fn garbage_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = Indexed::decode(&bytes);
        }
    }

    #[test]
    fn a_plain_entry_is_small() {
        let own = Stamp::new(Millis(1_760_000_000_000), 3, 9);
        let head = RecordHead {
            stamp: own,
            version: own,
            op_id: own,
            reach: own,
            expires_at: Millis::NONE,
            tombstone: false,
            value_len: 100,
            chunked_len: None,
        };
        let register = Register {
            record: Some(Held {
                head,
                place: Place::inline(100),
            }),
            stored_at: Millis(1_760_000_000_002),
            ..Register::default()
        };
        let value = [7; 100];
        let body = Body {
            has_lineage: false,
            has_attributes: false,
            has_manifest: false,
            bytes: &value,
        };
        let mut bytes = Vec::new();
        Indexed {
            register,
            record: Some(body),
            pending: None,
        }
        .encode(&mut bytes);
        assert_eq!(bytes.len() - value.len(), 21);
    }
}
