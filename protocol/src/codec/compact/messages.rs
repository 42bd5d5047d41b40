//! The fields and tags of each type, in their order on the wire. A release freezes them.

use std::time::Duration;

use bytes::Bytes;

use super::{Compact, ESCAPE, Reader, Writer};
use crate::message::{
    Batch, BatchAction, BatchCall, BatchReply, BatchResult, Bundled, ClientReply, Commit, Commits,
    EntryView, KeyCall, KeyHead, KeyReplies, KeyReply, KeyRequest, MAX_BUNDLED, PageDigest,
    PageEntry, PeerReply, PeerReplyBody, RegisterCall, ReplicaPage, ReplyBody, ScanCursor,
    ScanPage, Vote,
};
use crate::register::{PendingView, RecordView, RegisterReply, RegisterRequest, View, Want};
use crate::{
    Action, Ancestor, Attributes, Condition, Consistency, Content, Counts, Edit, Epoch, Expiry,
    Key, KeyspaceId, Level, Millis, Mutation, Operation, Outcome, PartitionId, Receipt, Record,
    RecordHead, RegionAnswers, RegionalReceipt, Stamp, Status, Terms,
};

/// Brackets after a name give the maximum length of a list of that type. A field after a semicolon
/// is not encoded.
macro_rules! structs {
    ($($name:ident $([$max:expr])? { $($field:tt),* $(; $other:ident)? })*) => {$(
        impl Compact for $name {
            $(const MAX_COUNT: usize = $max;)?

            #[inline]
            fn put(&self, to: &mut Writer<'_>) {
                $(self.$field.put(to);)*
            }

            #[inline]
            fn take(from: &mut Reader<'_>) -> Self {
                Self { $($field: Compact::take(from),)* $($other: Default::default())? }
            }
        }
    )*};
}

/// If an enum ends with `..other`, the variants that it does not list are escaped to MessagePack.
macro_rules! enums {
    ($($name:ident $([$max:expr])? {
        $($tag:literal => $variant:ident $({ $($field:ident),* })? $(($($item:ident),*))?,)*
        $(..$other:ident)?
    })*) => {$(
        impl Compact for $name {
            $(const MAX_COUNT: usize = $max;)?

            #[inline]
            fn put(&self, to: &mut Writer<'_>) {
                match self {
                    $(Self::$variant $({ $($field),* })? $(($($item),*))? => {
                        u8::put(&$tag, to);
                        $($($field.put(to);)*)?
                        $($($item.put(to);)*)?
                    })*
                    $($other => to.escape($other),)?
                }
            }

            #[inline]
            fn take(from: &mut Reader<'_>) -> Self {
                match u8::take(from) {
                    $($tag => {
                        $($(let $item = Compact::take(from);)*)?
                        Self::$variant $({ $($field: Compact::take(from)),* })? $(($($item),*))?
                    })*
                    $(ESCAPE => {
                        let $other = from.unescape();
                        $other.unwrap_or_else(|| from.refuse())
                    })?
                    _ => from.refuse(),
                }
            }
        }
    )*};
}

structs! {
    KeyspaceId { 0 }
    PartitionId { 0 }
    Epoch { 0 }
    Millis { 0 }
    Record { stamp, version, op_id, reach, expires_at, lineage, content }
    RecordHead { stamp, version, op_id, reach, expires_at, tombstone, value_len, chunked_len }
    Want { lineage, value_upto }
    RecordView { head, lineage, content }
    PendingView { ballot, record }
    View { record, ballot, promised, pending }
    RegisterCall { keyspace, partition, key, number, deadline, request; deletes }
    PeerReply { now, epoch, body }
    Operation {
        keyspace, key, level, op_id, tried, timeout_millis, seen, epoch, action, is_foreign,
        wants_current, wants_receipt
    }
    Terms { consistency, version, acknowledged_by }
    Counts { need, got, alive }
    Receipt { level, confirmed, replicas, round_trips, repaired, version }
    RegionAnswers { region, replicas, round_trip }
    RegionalReceipt { receipt, consistency, regions, age }
    Outcome { status, message, version, expires_at, content, number, counts, seen, receipt }
    ClientReply { now, held_micros, quorum_micros, epoch, body }
    Commit[Commits::MAX_COUNT] { keyspace, partition, key, number, deadline, ballot, stamp }
    Commits { 0 }
    Batch {
        keyspace, level, consistency, op_id, timeout_millis, seen, epoch, items, is_background;
        write_ids
    }
    BatchReply { seen, results }
    BatchCall { keyspace, deadline, keys }
    KeyCall[Batch::MAX_KEYS] { partition, number, key, request }
    KeyHead { stamp, version, ballot, expires_at, tombstone }
    KeyReplies { keys }
    PageEntry[Batch::MAX_KEYS] { partition, key, view }
    PageDigest { keys, hash, is_undecided }
    ReplicaPage { entries, done, digest }
    EntryView[Batch::MAX_KEYS] { key, version, expires_at, value_len, content }
    ScanCursor { partition, after }
    ScanPage { entries, next, seen }
}

enums! {
    Level { 0 => Quorum, 1 => Count(count), 2 => All, 3 => Serial, }
    Consistency {
        0 => Level(level),
        1 => LocalOne,
        2 => LocalQuorum,
        3 => EachQuorum,
        4 => Session,
        5 => Bounded(age),
    }
    Content { 0 => Tombstone, 1 => Value(bytes, attributes), ..other }
    Condition { 0 => Absent, 1 => Present, 2 => Version(version), 3 => Value(bytes), ..other }
    Edit { 0 => Keep, 1 => Increment { by, min, max }, 2 => Append { bytes, max_len }, }
    Expiry { 0 => Keep, 1 => IfNew(millis), 2 => After(millis), }
    Mutation {
        0 => Delete,
        1 => Put { value, attributes, ttl_millis },
        2 => Edit { edit, expiry },
        ..other
    }
    Action { 0 => Read { value }, 1 => Write { conditions, mutation }, 2 => Outcome, }
    RegisterRequest {
        0 => Read { want },
        1 => Write { record },
        2 => Prepare { ballot, want },
        3 => Accept { ballot, record, next },
        4 => Commit { ballot, stamp, record },
        5 => Install { ballot, record },
        6 => Drop { ballot, stamp, started_at },
        7 => Fast { ballot, base, record, next, want },
    }
    RegisterReply {
        0 => Committed,
        1 => View(view),
        2 => Promise(view),
        3 => Reject { max },
        4 => Accepted { ballot },
        5 => Written { stamp },
        6 => Refused { seen },
        7 => Installed,
        8 => Dropped,
        9 => AcceptedFast { ballot, base_ballot },
        ..other
    }
    Vote { 0 => Written(stamp), 1 => Accepted(ballot), 2 => AcceptedFast(ballot, base), }
    PeerReplyBody {
        0 => Register(reply),
        1 => Outcome(outcome),
        2 => Receipted(outcome, receipt),
        3 => Batch(replies),
        4 => Page(page),
        5 => Votes(votes),
        ..other
    }
    ReplyBody {
        0 => Outcome(outcome),
        1 => Receipted(outcome, receipt),
        2 => Batch(all),
        3 => Page(page),
        ..other
    }
    BatchAction[Batch::MAX_KEYS] {
        0 => Get { version, acknowledged_by },
        1 => Write { value, ttl_millis },
    }
    BatchResult[Batch::MAX_KEYS] {
        0 => Read { version, expires_at, value },
        1 => Written,
        2 => Skipped,
        3 => Tried,
        4 => Unknown,
        5 => Superseded,
    }
    KeyRequest { 0 => Head, 1 => Value, 2 => Write { op_id, value, ttl_millis }, }
    KeyReply[Batch::MAX_KEYS] {
        0 => Held(head, value),
        1 => Written,
        2 => Superseded,
        3 => Declined,
        4 => Refused,
        5 => InDoubt,
    }
}

impl<T: Compact> Compact for Bundled<T> {
    const MAX_COUNT: usize = MAX_BUNDLED;

    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        self.request_id.put(to);
        self.message.put(to);
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        Self::new(u64::take(from), T::take(from))
    }
}

/// Both stamps in full, because a lineage repeats none.
impl Compact for Ancestor {
    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        (self.op_id.to_bits(), self.stamp.to_bits()).put(to);
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        Self {
            op_id: Stamp::from_bits(u128::take(from)),
            stamp: Stamp::from_bits(u128::take(from)),
        }
    }
}

impl Compact for [u8; 32] {
    fn put(&self, to: &mut Writer<'_>) {
        to.out.put_array(*self);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        from.array()
    }
}

impl Compact for Key {
    fn put(&self, to: &mut Writer<'_>) {
        to.slice(self.as_bytes());
    }

    fn take(from: &mut Reader<'_>) -> Self {
        Self::new(<Bytes as Compact>::take(from)).unwrap_or_else(|_| {
            from.fail("key");
            Self::new("?").expect("one byte is a key")
        })
    }
}

impl Compact for Status {
    fn put(&self, to: &mut Writer<'_>) {
        u16::from(*self).put(to);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        let status = Self::try_from(u16::take(from)).ok();
        from.or_fail(status, "status", Self::BadFrame)
    }
}

impl Compact for Duration {
    fn put(&self, to: &mut Writer<'_>) {
        (self.as_secs(), self.subsec_nanos()).put(to);
    }

    fn take(from: &mut Reader<'_>) -> Self {
        let (seconds, nanos) = Compact::take(from);
        let time = (nanos < 1_000_000_000).then(|| Self::new(seconds, nanos));
        from.or_fail(time, "duration", Self::ZERO)
    }
}

impl Compact for Attributes {
    #[inline]
    fn put(&self, to: &mut Writer<'_>) {
        self.0.put(to);
    }

    #[inline]
    fn take(from: &mut Reader<'_>) -> Self {
        let all: Vec<_> = Compact::take(from);
        // Empty attributes take far more memory than bytes, and a batch has many lists.
        from.attributes += all.len();
        if from.attributes > Batch::MAX_KEYS * Self::MAX_LEN {
            from.fail("number of attributes");
        }
        Self(all)
    }
}
