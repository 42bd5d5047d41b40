//! A replica's share of pages and counts (docs/protocol.md 2.12).

use std::collections::VecDeque;

use dunlin_membership::Placement;
use dunlin_protocol::message::{
    Direction, Gather, GatherTask, Gathered, PageEntry, PeerReplyBody, ReplicaScan, Share, Tally,
};
use dunlin_protocol::register::{RecordView, View, Want};
use dunlin_protocol::{Content, Key, KeyspaceId, Millis, PartitionId, PartitionSet, Status};
use dunlin_storage::{Entry, KeyRef, NamedRange, Position, ScanRange, SortedRange, Visited, Wait};

use super::carry_out::{Stop, check_deadline, other_number};
use super::cold_read::{ColdRead, Work};
use super::listing::valid_key;
use super::reading::{PAGE_BYTES, PAGE_ENTRIES, Reading, Unread, frame_bytes};
use super::{Answered, Asker, Replica, refuse};
use crate::core::shares::{Amount, Claim, Shares};

/// Maximum number of gathers that are read at the same time. Each takes a thread for a long time,
/// and reads of single keys need the others.
const MOST_RUNNING: usize = 4;
/// Maximum number of gathers that wait for their turn.
const MOST_WAITING: usize = 256;
/// A partition with more keys in the range gets no number. A tally cannot end within a partition.
const PARTITION_KEYS: usize = 1 << 19;
/// Finding a range in a partition on the disk takes about as long as tallying this many keys.
const SEEK_IN_KEYS: usize = 256;
/// A value that is read only for its attributes counts towards a page with one byte in this many.
const STRIPPED_DISCOUNT: usize = 32;
/// From this many partitions on, one sorted pass costs much less than a scan of each.
const MANY_PARTITIONS: usize = 16;

/// The node's thread reads a share itself if that is in memory, has few keys and at most this size.
const SHORT_BYTES: usize = 256 << 10;
/// Up to this many keys in the range, a count asks the name index which partitions have any.
const FEW_KEYS: usize = 4096;

/// The gathers that a replica has taken on.
pub(super) struct Gathers {
    running: usize,
    /// Those that wait, by keyspace. The first keyspace has the next turn. No queue is empty.
    turns: VecDeque<(KeyspaceId, VecDeque<(Asker, Gather)>)>,
    /// Their number, and what each keyspace holds of the capacity for them.
    waiting: usize,
    shares: Shares,
}

impl Default for Gathers {
    fn default() -> Self {
        Self {
            running: 0,
            turns: VecDeque::new(),
            waiting: 0,
            shares: Shares::new(MOST_WAITING, 0),
        }
    }
}

impl Gathers {
    /// Lets a gather wait, unless the capacity or its keyspace's share of that is full.
    fn push(&mut self, asker: Asker, gather: &Gather) -> Result<(), PeerReplyBody> {
        let (claim, place) = (Claim::of_keyspace(gather.keyspace), Amount::one(0));
        let (count, bytes) = (self.waiting, 0);
        let share = self.shares.check(Amount { count, bytes }, claim, place);
        if count >= MOST_WAITING || share.is_err() {
            let message = "too many sorted scans and counts wait for the disk";
            return Err(refuse(Status::Overloaded, message));
        }
        self.shares.take(claim.charge(place));
        self.waiting += 1;
        let (keyspace, waiter) = (gather.keyspace, (asker, gather.clone()));
        match self.turns.iter_mut().find(|(it, _)| *it == keyspace) {
            Some((_, queue)) => queue.push_back(waiter),
            None => self.turns.push_back((keyspace, [waiter].into())),
        }
        Ok(())
    }

    /// Takes the oldest gather of the keyspace whose turn it is.
    fn pop(&mut self) -> Option<(Asker, Gather)> {
        let (keyspace, mut queue) = self.turns.pop_front()?;
        let next = queue.pop_front()?;
        if !queue.is_empty() {
            self.turns.push_back((keyspace, queue));
        }
        let charge = Claim::of_keyspace(keyspace).charge(Amount::one(0));
        self.shares.release(Some(charge));
        self.waiting -= 1;
        Some(next)
    }
}

/// The partitions of a gather.
#[derive(Debug)]
pub(crate) struct Checked {
    /// Those for which the replica answers.
    held: PartitionSet,
    /// The same, by the id under which the engine keeps them.
    stored: Vec<(KeyspaceId, PartitionSet)>,
    suspect: PartitionSet,
    /// [`ReplicaConfig::max_tallied_keys`](super::ReplicaConfig::max_tallied_keys).
    max_tallied_keys: usize,
}

/// What was read for a gather, with the position up to which the log must be durable before
/// anybody sees it.
pub(crate) type GatherRead = Result<(Checked, Share, Position), PeerReplyBody>;

impl Replica {
    /// Takes on a gather. Returns `None` if the reply comes later.
    pub(super) fn gather(
        &mut self,
        wall: Millis,
        placement: &Placement,
        asker: Asker,
        gather: &Gather,
    ) -> Option<Answered> {
        if let GatherTask::Keys { .. } | GatherTask::Partitions { .. } = gather.task
            && let Ok(checked) = self.check_gather(wall, placement, gather)
            && let Ok((share, position)) = self.reading().share(gather, &checked)
        {
            return self.answer(asker, None, Ok((reply(&checked.suspect, share), position)));
        }
        let taken = if self.gathers.running < MOST_RUNNING {
            let checked = self.check_gather(wall, placement, gather);
            checked.and_then(|checked| self.begin_gather(asker, gather.clone(), checked))
        } else {
            self.gathers.push(asker, gather)
        };
        taken.err().map(|refusal| (asker, refusal))
    }

    /// Returns the reply to a gather that was read, and begins the next one.
    pub(super) fn end_gather(
        &mut self,
        wall: Millis,
        placement: &Placement,
        gather: &Gather,
        read: GatherRead,
    ) -> Result<(PeerReplyBody, Position), Stop> {
        if let Some((asker, gather)) = self.gathers.pop() {
            // A refusal takes the same way as a reply, because only one can leave from here.
            let checked = self.check_gather(wall, placement, &gather);
            let work = Box::new(Work::Gather {
                asker,
                gather,
                checked,
            });
            // It inherits the place of the read that is done, whatever its keyspace holds.
            self.reads
                .push(ColdRead::new(work, self.store.clone(), self.tick));
        } else {
            self.gathers.running -= 1;
        }
        let (Checked { mut suspect, .. }, share, position) = read?;
        suspect.insert_all(&self.check_gather(wall, placement, gather)?.suspect);
        Ok((reply(&suspect, share), position))
    }

    fn begin_gather(
        &mut self,
        asker: Asker,
        gather: Gather,
        checked: Checked,
    ) -> Result<(), PeerReplyBody> {
        self.defer(Work::Gather {
            asker,
            gather,
            checked: Ok(checked),
        })?;
        self.gathers.running += 1;
        Ok(())
    }

    /// Checks a gather like a scan. A suspect partition does not keep the replica from answering
    /// for the others.
    fn check_gather(
        &mut self,
        wall: Millis,
        placement: &Placement,
        gather: &Gather,
    ) -> Result<Checked, PeerReplyBody> {
        check_deadline(self.cuts.latest_time(wall), gather.deadline)?;
        let mut held = decode(&gather.partitions)?;
        if gather.number > placement.epoch() {
            let any = held.last().unwrap_or_default();
            return Err(other_number(any, gather.number, placement.epoch()));
        }
        let (damaged, mut suspect) = (self.engine().suspect_partitions(), PartitionSet::default());
        let coverage = self.coverage(placement, gather.keyspace);
        let is_plain = damaged.is_empty()
            && coverage.number <= gather.epoch
            && coverage.partitions.covers(&held);
        for partition in held.iter().take_while(|_| !is_plain) {
            match self.check_held(placement, gather.keyspace, partition) {
                Ok(number) if number > gather.epoch => {
                    return Err(other_number(partition, gather.epoch, number));
                }
                Ok(_) if !damaged.contains(partition) => {}
                Ok(_)
                | Err(PeerReplyBody::Refused {
                    status: Status::Suspect,
                    ..
                }) => suspect.insert(partition),
                Err(refusal) => return Err(refusal),
            }
        }
        held.take(&suspect);
        Ok(Checked {
            stored: coverage.stored(&held),
            held,
            suspect,
            max_tallied_keys: self.config.max_tallied_keys,
        })
    }
}

fn reply(suspect: &PartitionSet, share: Share) -> PeerReplyBody {
    let suspect = suspect.encode();
    PeerReplyBody::Gathered(Box::new(Gathered { suspect, share }))
}

fn is_filtered(gather: &Gather) -> bool {
    !(gather.prefix.is_empty() && gather.start.is_empty() && gather.end.is_empty())
}

fn decode(set: &[u8]) -> Result<PartitionSet, PeerReplyBody> {
    let refusal = || refuse(Status::BadFrame, "the set of partitions is not valid");
    PartitionSet::decode(set).ok_or_else(refusal)
}

impl Reading<'_> {
    /// Reads the replica's share. Waits for the disk.
    pub(super) fn gather(&self, gather: &Gather, checked: Checked) -> GatherRead {
        let (share, position) = self.share(gather, &checked).map_err(Unread::into_refusal)?;
        Ok((checked, share, position))
    }

    fn share(&self, gather: &Gather, checked: &Checked) -> Result<(Share, Position), Unread> {
        let decode = |set| decode(set).map_err(Unread::Refused);
        let range = SortedRange {
            partitions: &[],
            keyspace: gather.keyspace,
            is_reverse: false,
            after: None,
            prefix: &gather.prefix,
            start: &gather.start,
            end: &gather.end,
        };
        match &gather.task {
            GatherTask::Keys {
                direction,
                after,
                with_values,
                limit,
                limit_bytes,
                attributes_only,
            } => {
                let range = SortedRange {
                    is_reverse: *direction == Direction::Descending,
                    after: after.as_ref().map(Key::as_bytes),
                    ..range
                };
                self.first_keys(
                    (range, &checked.stored),
                    &decode(with_values)?,
                    *attributes_only,
                    *limit,
                    *limit_bytes,
                )
            }
            GatherTask::Partitions {
                with_values,
                limit,
                limit_bytes,
            } => {
                let (with_values, limits) = (decode(with_values)?, (*limit, *limit_bytes));
                self.by_partition(gather, (range, checked), &with_values, limits)
            }
            GatherTask::Tallies { wall } => {
                let range = NamedRange::new(range, &checked.stored);
                let few = || self.store.engine.partitions_with(range, FEW_KEYS);
                let few = is_filtered(gather).then(few).flatten();
                self.tallies(
                    gather,
                    few.as_ref().unwrap_or(&checked.held),
                    checked,
                    *wall,
                )
            }
        }
    }

    /// Reads the first keys in the order of partition and key.
    fn by_partition(
        &self,
        gather: &Gather,
        (range, checked): (SortedRange<'_>, &Checked),
        with_values: &PartitionSet,
        (limit, limit_bytes): (u32, u32),
    ) -> Result<(Share, Position), Unread> {
        if checked.held.len() >= MANY_PARTITIONS {
            // A scan of everything is no reason to index the names.
            let pair = |it| (it, self.store.holdings.stored(gather.keyspace, it));
            let is_listed = |_: &_| !is_filtered(gather) && self.wait == Wait::Allowed;
            let partitions = &Vec::from_iter(checked.held.iter().take_while(is_listed).map(pair));
            let named = if is_filtered(gather) {
                &checked.stored[..]
            } else {
                &[]
            };
            let range = (
                SortedRange {
                    partitions,
                    ..range
                },
                named,
            );
            let mut first = self.first_keys(range, with_values, false, limit, limit_bytes)?;
            if let (
                Share::Keys {
                    entries,
                    upto: None,
                },
                _,
            ) = &mut first
            {
                entries.sort_by_key(|entry| entry.partition);
                return Ok(first);
            }
        }
        if self.wait == Wait::Never {
            return Err(Unread::Cold);
        }
        let mut scan = ReplicaScan {
            keyspace: gather.keyspace,
            epoch: gather.epoch,
            number: gather.number,
            deadline: gather.deadline,
            first: PartitionId(0),
            last: PartitionId(0),
            after: None,
            prefix: gather.prefix.clone(),
            start: gather.start.clone(),
            end: gather.end.clone(),
            limit: limit.clamp(1, PAGE_ENTRIES),
            limit_bytes: limit_bytes.clamp(1, PAGE_BYTES as u32),
            want: Want::HEAD,
            digest_only: false,
            hides_internal: true,
        };
        let (mut entries, mut upto, mut position) = (Vec::new(), None, Position::default());
        for partition in checked.held.iter() {
            (scan.first, scan.last) = (partition, partition);
            let has_value = with_values.contains(partition);
            scan.want = if has_value { Want::VALUE } else { Want::HEAD };
            let (page, seen) = self.page(&scan)?;
            position = position.max(seen);
            scan.limit -= page.entries.len() as u32;
            scan.limit_bytes = scan.limit_bytes.saturating_sub(page.byte_len() as u32);
            entries.extend(page.entries);
            if !page.done || scan.limit == 0 || scan.limit_bytes == 0 {
                upto = Some(entries.last().ok_or(Unread::Cold)?.key.clone());
                break;
            }
        }
        Ok((Share::Keys { entries, upto }, position))
    }

    /// Reads the first keys of the `named` partitions, or else of those that the range lists.
    fn first_keys(
        &self,
        (range, named): (SortedRange<'_>, &[(KeyspaceId, PartitionSet)]),
        with_values: &PartitionSet,
        attributes_only: bool,
        limit: u32,
        limit_bytes: u32,
    ) -> Result<(Share, Position), Unread> {
        let limit = limit.clamp(1, PAGE_ENTRIES) as usize;
        let limit_bytes = (limit_bytes as usize).clamp(1, PAGE_BYTES);
        let (mut found, mut bytes, mut position) = (Vec::new(), 0, Position::default());
        let visit = &mut |visited: &Visited<'_>| {
            let has_value = with_values.contains(visited.partition);
            let want = if has_value { Want::VALUE } else { Want::HEAD };
            let mut frames = frame_bytes(visited.entry, want);
            if attributes_only && has_value {
                let value_len = visited.entry.register.head().value_len as usize;
                frames = frames.saturating_sub(value_len) + value_len / STRIPPED_DISCOUNT;
            }
            bytes += visited.key.len() + 64 + frames;
            if bytes > limit_bytes && !found.is_empty() {
                return false;
            }
            position = position.max(visited.entry.position);
            let inline = has_value.then(|| inline_view(visited)).flatten();
            let place = (visited.partition, visited.key.to_vec());
            found.push((place, *visited.entry, want, inline));
            true
        };
        let engine = &self.store.engine;
        let upto = match range.partitions {
            [] => engine.scan_named(NamedRange::new(range, named), limit, self.wait, visit),
            _ => engine.scan_sorted(range, limit, visit),
        };
        let upto = upto.map_err(|error| self.unread(&error))?;
        if self.wait == Wait::Never && bytes > SHORT_BYTES {
            return Err(Unread::Cold);
        }
        let mut entries = Vec::with_capacity(found.len());
        for ((partition, key), entry, want, inline) in found {
            let key = valid_key(key)?;
            let at = KeyRef {
                partition,
                keyspace: range.keyspace,
                key: key.as_bytes(),
            };
            let mut view = match inline.map_or_else(|| self.view(at, &entry, want), Ok) {
                Err(Unread::Superseded) => {
                    let (view, newer) = self.look(at, want)?;
                    position = position.max(newer);
                    view
                }
                seen => seen?,
            };
            if attributes_only {
                let pending = view
                    .pending
                    .as_mut()
                    .and_then(|it| it.record.content.as_mut());
                view.record
                    .content
                    .iter_mut()
                    .chain(pending)
                    .for_each(Content::strip_value);
            }
            entries.push(PageEntry {
                partition,
                key,
                view,
            });
        }
        let upto = upto.map(valid_key).transpose()?;
        Ok((Share::Keys { entries, upto }, position))
    }

    fn tallies(
        &self,
        gather: &Gather,
        partitions: &PartitionSet,
        checked: &Checked,
        wall: Millis,
    ) -> Result<(Share, Position), Unread> {
        let (mut tallies, mut upto) = (Vec::new(), None);
        let (mut work, mut position) = (0, Position::default());
        for partition in partitions.iter() {
            let range = ScanRange {
                prefix: &gather.prefix,
                start: &gather.start,
                end: &gather.end,
                hides_internal: true,
                ..ScanRange::all(gather.keyspace, partition, partition)
            };
            let mut sum = Sum::default();
            let visit = &mut |&Visited { key, entry, .. }: &Visited<'_>| {
                position = position.max(entry.position);
                sum.add(key, entry, wall)
            };
            let is_whole = self.store.scan(range, PARTITION_KEYS, self.wait, visit);
            let is_whole = is_whole.map_err(|error| self.unread(&error))?;
            work += sum.keys + SEEK_IN_KEYS;
            if sum.keys > 0 || !is_whole {
                tallies.push(Tally {
                    partition,
                    live: is_whole.then_some(sum.live),
                    hash: sum.hash(),
                });
            }
            if work >= checked.max_tallied_keys {
                upto = (partitions.last() != Some(partition)).then_some(partition);
                break;
            }
        }
        Ok((Share::Tallies { tallies, upto }, position))
    }
}

/// Returns the view of an entry whose value came with it. That saves looking the key up again.
fn inline_view(visited: &Visited<'_>) -> Option<View> {
    let register = &visited.entry.register;
    let held = register.record.filter(|_| register.pending.is_none())?;
    let record = RecordView {
        head: held.head,
        lineage: None,
        content: Some(visited.record()?.content),
    };
    Some(View {
        record,
        ballot: register.ballot,
        promised: register.promised,
        pending: None,
    })
}

/// A [`Tally`] in the making.
#[derive(Default)]
struct Sum {
    keys: usize,
    live: u32,
    hasher: blake3::Hasher,
    /// What is not hashed yet. Long pieces are hashed several times as fast as short ones.
    bytes: Vec<u8>,
}

impl Sum {
    const PIECE_BYTES: usize = 16 << 10;

    /// Adds a key. Returns `false` if only a proposer can tell whether it is live, even if all
    /// replicas agree.
    fn add(&mut self, key: &[u8], entry: &Entry, wall: Millis) -> bool {
        let (register, head) = (&entry.register, entry.register.head());
        let is_live = head.is_live(wall);
        let is_undecided = if register.ballot.is_zero() {
            register.is_serial()
        } else {
            // On a serial key, expiry is a decision (docs/protocol.md 2.3).
            register.pending.is_some() || !is_live && !head.tombstone
        };
        if is_undecided || register.is_absent() {
            return !is_undecided;
        }
        self.keys += 1;
        self.live += u32::from(is_live);
        self.bytes.extend((key.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend(head.stamp.to_bits().to_le_bytes());
        self.bytes.extend(register.ballot.to_bits().to_le_bytes());
        self.bytes.push(is_live.into());
        if self.bytes.len() >= Self::PIECE_BYTES {
            self.hasher.update(&self.bytes[..Self::PIECE_BYTES]);
            self.bytes.drain(..Self::PIECE_BYTES);
        }
        true
    }

    fn hash(&mut self) -> [u8; 16] {
        let mut hash = [0; 16];
        let hasher = self.hasher.update(&self.bytes);
        hasher.finalize_xof().fill(&mut hash);
        hash
    }
}
