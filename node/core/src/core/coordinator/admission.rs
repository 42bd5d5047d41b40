//! The checks that an operation passes before anything is sent for it.

use std::time::Duration;

use dunlin_membership::Placement;
use dunlin_protocol::transaction::Step;
use dunlin_protocol::{
    Action, Attributes, Canary, ChunkKey, Condition, Edit, Keyspace, KeyspaceId, Level, LoadClass,
    Manifest, Mark, Millis, Mutation, OpId, Operation, Outcome, Partitioning, Stamp, Status,
    Topology, system,
};
use dunlin_protocol::{Consistency, Version};

use super::ordering::{check_extensible, due_at, horizon};
use super::quotas::least_value_len;
use super::selection::serial_is_off;
use super::{Context, Coordinator, Request, Requester, cells, transactions};
use crate::core::shares::Claim;
use crate::core::shedding::Shedding;

/// Maximum timeout of an operation. A longer one that a client asks for is cut to this.
pub(super) const LONGEST_TIMEOUT: Duration = Duration::from_secs(120);

impl Coordinator {
    /// Checks a request, generates its id if that is missing, and merges its stamps into the clock.
    /// Returns its timeout. If this fails, the operation had no effect.
    pub(super) fn admit(
        &mut self,
        requester: &mut Requester,
        request: &mut Request,
        cx: &mut Context<'_>,
    ) -> Result<Duration, Outcome> {
        let operation = &request.operation;
        (self.check_capacity(operation))
            .and_then(|()| shed(requester, request, cx))
            .inspect_err(|it| self.note_refusal(*requester, operation, it, cx))?;
        let keyspace = keyspace_of(operation.keyspace, cx.placement.topology())?;
        let operation = &mut request.operation;
        let is_limited = !operation.keyspace.is_chunks() && !operation.action.is_probe();
        if let Action::Write {
            conditions,
            mutation,
        } = &mut operation.action
        {
            let limited = is_limited.then_some(keyspace);
            self.check_write(limited, conditions, Some(mutation), operation.tried, cx)?;
        }
        let timeout = self.check_header(keyspace, request, cx)?;
        let operation = &request.operation;
        check_extensible(operation, cx)?;
        // What the nodes need themselves has no quota. Only valid requests count.
        if matches!(requester, Requester::Client(_)) {
            if cells::is_merging(keyspace.id, cx) {
                cells::check_operation(keyspace, operation)?;
            }
            self.take_operation(operation, cx)
                .inspect_err(|it| self.note_refusal(*requester, operation, it, cx))?;
        }
        Ok(timeout)
    }

    /// Checks what a single operation has in common with a batch: keyspace, level and id.
    pub(super) fn check_header(
        &self,
        keyspace: &Keyspace,
        request: &mut Request,
        cx: &mut Context<'_>,
    ) -> Result<Duration, Outcome> {
        let operation = &mut request.operation;
        // The application may have used its id before (docs/protocol.md 2.1).
        operation.tried |= operation.is_foreign;
        let topology = cx.placement.topology();
        let is_reserved = operation.keyspace.owner() == KeyspaceId::SYSTEM
            && (operation.keyspace.is_chunks() || !system::is_writable(operation.key.as_bytes()));
        if is_reserved && !matches!(operation.action, Action::Read { .. }) {
            return Err(Outcome::because(
                Status::InvalidArgument,
                "the keyspace `system` is reserved for the cluster",
            ));
        }
        let consistency = &mut request.options.consistency;
        check_version(*consistency, cx)?;
        if operation.action.is_conditional()
            && matches!(consistency, Consistency::Session | Consistency::Bounded(_))
        {
            *consistency = Level::Serial.into();
        }
        let level = consistency.base_level();
        let is_serial_off = topology.is_serial_off(operation.keyspace);
        if is_serial_off && (level == Level::Serial || operation.action.is_conditional()) {
            return Err(serial_is_off(operation.keyspace, cx));
        }

        let replicas = replicas_of(topology, keyspace);
        if level.need(replicas) > replicas {
            let message =
                format!("level {level} needs more replicas than the {replicas} that each key has");
            return Err(Outcome::because(Status::InvalidLevel, message));
        }
        if operation.action.is_conditional() && level != Level::Serial {
            let message = format!(
                "a conditional operation is always serial, it cannot run at level {consistency}"
            );
            return Err(Outcome::because(Status::InvalidLevel, message));
        }
        if operation.keyspace.is_chunks() {
            let takes_any = cx.has_version(Version::PLAIN_WRITES);
            let is_enough = takes_any || level.is_quorum(replicas);
            check_chunk(operation, level, is_enough, topology.partitioning)?;
            self.check_chunked_len(keyspace, least_value_len(operation).unwrap_or(0), cx)?;
        }
        self.observe(operation.seen, cx)?;
        let brought = operation.op_id;
        self.check_op_id(operation, cx)?;
        self.observe(brought, cx)?;
        let timeout = timeout_of(operation);
        let is_late = |due| operation.action.is_write() && due > cx.now.tick + timeout / 2;
        if due_at(operation.op_id, cx).is_some_and(is_late) {
            // After `CLOCK_SKEW`, a first attempt would soon give up its id instead of backing off.
            let mut refusal = ahead_of_time();
            if !operation.tried {
                refusal.status = Status::NotReady;
            }
            return Err(refusal);
        }
        if request.removes.is_some_and(|it| it.wall() > horizon(cx)) {
            return Err(ahead_of_time());
        }
        if is_serial_off && operation.is_foreign {
            make_plain(operation);
        }
        Ok(timeout)
    }

    /// Checks an operation that another node has admitted and handed over. Returns its timeout.
    pub(super) fn admit_handed(
        &self,
        Request {
            operation, task, ..
        }: &Request,
        cx: &mut Context<'_>,
    ) -> Result<Duration, Outcome> {
        check_name(operation, cx.placement)?;
        transactions::check_claim(operation, task, cx.placement)?;
        if !task.step().is_some_and(Step::unblocks) {
            self.check_capacity(operation)?;
        }
        self.observe(operation.seen, cx)?;
        self.observe(operation.op_id, cx)?;
        self.check_age(operation.op_id, cx)?;
        Ok(timeout_of(operation))
    }

    fn check_capacity(&self, operation: &Operation) -> Result<(), Outcome> {
        self.check_limits(
            Claim::of_key(operation.keyspace, &operation.key),
            operation.byte_len(),
        )
    }

    /// Checks that one more request of this size fits into the node, and into the claim's share.
    pub(super) fn check_limits(&self, claim: Claim<'_>, bytes: usize) -> Result<(), Outcome> {
        if self.in_flight() < self.config.max_in_flight && self.has_capacity_for(bytes) {
            return self.check_share(claim);
        }
        Mark::TooManyOperations.meet();
        let message = format!(
            "{} operations with {} bytes are in flight here",
            self.in_flight(),
            self.in_flight_bytes
        );
        Err(Outcome::because(Status::Overloaded, message))
    }

    pub(super) fn check_age(&self, op_id: OpId, cx: &Context<'_>) -> Result<(), Outcome> {
        let (at, wall) = (op_id.wall(), cx.now.wall);
        if at + self.times.op_lifetime >= wall {
            return Ok(());
        }
        Mark::OperationExpired.meet();
        let message = format!("the operation id is {} s old", wall.since(at).as_secs());
        Err(Outcome::because(Status::OpExpired, message))
    }

    /// Merges a client's stamp into the clock, unless that would put the clock ahead of the time.
    /// Refuses one that is so far ahead that this node could not generate stamps after it.
    fn observe(&self, stamp: Stamp, cx: &mut Context<'_>) -> Result<(), Outcome> {
        if stamp.is_zero() {
            return Ok(());
        }
        let wall = cx.now.wall;
        if stamp.wall() > self.times.latest_accepted(wall) {
            let message = "the request carries a timestamp too far ahead of this node's clock";
            return Err(Outcome::because(Status::ClockSkew, message));
        }
        if stamp.wall() > horizon(cx) {
            return Ok(());
        }
        cx.clock
            .observe(stamp, wall)
            .map_err(|skew| Outcome::because(Status::ClockSkew, skew.to_string()))
    }

    /// Generates the id of a read by a client that has seen `seen`.
    pub(super) fn new_read_id(&self, seen: Stamp, cx: &mut Context<'_>) -> Result<OpId, Outcome> {
        self.observe(seen, cx)?;
        if !cx.clock.is_confirmed_in_region() {
            let message = "this node's time is not confirmed by a majority yet";
            return Err(Outcome::because(Status::NotReady, message));
        }
        // A read's id only decides which values have expired. The physical time is enough for that,
        // as long as it does not fall behind what the client has seen.
        Ok(Stamp::from_hlc(seen.hlc().max(cx.now.wall.0 << 16), 0))
    }

    /// Checks the number of conditions of a write, and its sizes. `limited` is its keyspace, if the
    /// limits of that apply.
    pub(super) fn check_write(
        &self,
        limited: Option<&Keyspace>,
        conditions: &[Condition],
        mutation: Option<&mut Mutation>,
        is_retry: bool,
        cx: &Context<'_>,
    ) -> Result<(), Outcome> {
        if conditions.len() > Condition::MAX_COUNT {
            let message = format!(
                "a write has at most {} conditions, not {}",
                Condition::MAX_COUNT,
                conditions.len()
            );
            return Err(Outcome::because(Status::InvalidArgument, message));
        }
        let most = self.config.max_value_bytes as u64;
        check_len(conditions.iter().map(|it| it.byte_len() as u64).sum(), most)?;
        match mutation.unwrap_or(&mut Mutation::Delete) {
            Mutation::Put {
                value, attributes, ..
            } => check_value(limited, (value.len() as u64, most), attributes, is_retry),
            Mutation::PutChunked {
                manifest,
                attributes,
                ..
            } => {
                let len = (manifest.value_len(), self.max_chunked_bytes(cx));
                check_value(limited, len, attributes, is_retry)
            }
            Mutation::Edit {
                edit: Edit::Append { bytes, max_len },
                ..
            } => {
                // The proposer applies the keyspace's limit.
                let own = limited.map(|it| it.max_value_len).filter(|it| *it > 0);
                *max_len = max_len.iter().copied().chain(own).min();
                check_len(bytes.len() as u64, most)
            }
            Mutation::Delete | Mutation::Edit { .. } => Ok(()),
        }
    }

    fn max_chunked_bytes(&self, cx: &Context<'_>) -> u64 {
        let extension = cx.placement.extension();
        let shared = extension.and_then(|it| it.settings.max_value_bytes());
        shared.unwrap_or(self.config.max_chunked_bytes)
    }

    /// Checks the length that a value in chunks has at least.
    fn check_chunked_len(
        &self,
        keyspace: &Keyspace,
        len: u64,
        cx: &Context<'_>,
    ) -> Result<(), Outcome> {
        let most = match keyspace.max_value_len {
            0 => self.max_chunked_bytes(cx),
            own => self.max_chunked_bytes(cx).min(own),
        };
        if len <= most {
            return Ok(());
        }
        let message = format!("`{}` takes values of up to {most} bytes", keyspace.name);
        Err(Outcome::because(Status::ValueTooLarge, message))
    }

    /// Checks the operation's id, and generates one if there is none (docs/protocol.md 2.1).
    fn check_op_id(&self, operation: &mut Operation, cx: &mut Context<'_>) -> Result<(), Outcome> {
        let wall = cx.now.wall;
        let needs_id = operation.op_id.is_zero();
        if needs_id && operation.action == Action::Outcome {
            return Err(Outcome::because(
                Status::InvalidArgument,
                "an outcome query needs the id of its operation",
            ));
        }
        if needs_id && !operation.action.is_write() {
            operation.op_id = self.new_read_id(operation.seen, cx)?;
        } else if needs_id && operation.seen.wall() > horizon(cx) {
            return Err(ahead_of_time());
        } else if needs_id {
            let generated = cx.clock.draw(wall);
            operation.op_id =
                generated.map_err(|error| Outcome::because(Status::NotReady, error.to_string()))?;
        } else if !cx.clock.is_confirmed_in_region() {
            return Err(Outcome::because(
                Status::NotReady,
                "this node's time is not confirmed by a majority yet",
            ));
        }
        self.check_age(operation.op_id, cx)?;
        let at = operation.op_id.wall();
        let newest = Millis(cx.clock.hlc() >> 16).max(wall) + self.times.redraw_window;
        // Clocks rise above the ids, and values expire by them. So nobody may bring an id that lies
        // in the future, but only wait until its time has come.
        let is_chosen = operation.is_foreign || operation.action == Action::Outcome;
        if is_chosen && at > newest {
            return Err(ahead_of_time());
        }
        // P4 takes a UUID for the id of a write that never was plain.
        let near = at >= wall.minus(self.times.redraw_window)
            && at <= newest.max(operation.seen.wall() + self.times.redraw_window)
            && !operation.op_id.is_uuid();
        if !needs_id && !operation.tried && operation.action != Action::Outcome && !near {
            Mark::IdNotNear.meet();
            return Err(Outcome::because(
                Status::Redraw,
                "the operation id is not near the cluster's time",
            ));
        }
        Ok(())
    }
}

/// The refusal of a request whose time has not come yet.
fn ahead_of_time() -> Outcome {
    let message = "the request has an id or a version that lies ahead of the cluster's time: `dunlin status` shows wrong clocks";
    Outcome::because(Status::ClockSkew, message)
}

/// Refuses a client's operation if its class is overloaded.
fn shed(requester: &mut Requester, request: &Request, cx: &mut Context<'_>) -> Result<(), Outcome> {
    let operation = &request.operation;
    // A query settles work that has begun.
    if let Requester::Client(caller) = requester
        && operation.action != Action::Outcome
    {
        let is_write = operation.action.is_write();
        let class = LoadClass::of(operation.keyspace, is_write, request.options.consistency);
        // A large value takes long to arrive, and has cost most of its work by then.
        let is_new = is_write && !operation.tried && !operation.is_foreign && caller.is_interactive;
        let (write, to) = ((operation.op_id, operation.timeout_millis), caller.to);
        let is_late = || is_new && Shedding::is_late(write, cx.now.wall, || cx.out.round_trip(to));
        let entry = class.map(|it| (it, it.single(operation.key.as_bytes())));
        let timeout = operation.timeout_millis;
        caller.admitted = cx.shedding.admit(entry, timeout, is_late, cx.now.tick)?;
    }
    Ok(())
}

/// Refuses an operation whose client has yet to hear that its keyspace was renamed. A retry is no
/// exception: its first attempt may have begun after the rename. Only a download continues.
pub(crate) fn check_name(operation: &Operation, placement: &Placement) -> Result<(), Outcome> {
    if Canary::RenameHasNoFence.is_planted()
        && (operation.tried || operation.action == Action::Outcome)
    {
        return Ok(());
    }
    let extension = placement.extension();
    let renamed = extension.and_then(|it| it.renamed.get(&operation.keyspace.owner()));
    let is_download = operation.keyspace.is_chunks() && !operation.action.is_write();
    if renamed.is_some_and(|epoch| (1..epoch.0).contains(&operation.epoch.0)) && !is_download {
        return Err(Outcome::because(Status::UnknownKeyspace, "it was renamed"));
    }
    Ok(())
}

/// Checks that all members know a level.
pub(super) fn check_version(consistency: Consistency, cx: &Context<'_>) -> Result<(), Outcome> {
    let Some(extension) = cx
        .placement
        .extension()
        .filter(|_| consistency.level().is_none())
    else {
        return Ok(());
    };
    let known = extension.require(Version::REGIONS, "a region-aware level");
    known.map_err(|error| Outcome::because(Status::InvalidLevel, error.to_string()))
}

/// Lets a write whose id the application chose go the plain way. Its stamp then depends on what it
/// writes. So the same write has the same stamp again, and no stamp names two records.
fn make_plain(operation: &mut Operation) {
    fn hash(fields: impl serde::Serialize) -> u64 {
        let hash = blake3::hash(&rmp_serde::to_vec(&fields).expect("memory takes it"));
        u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("it has 32 bytes"))
    }
    /// Keeps the order of TTLs in 31 bits: the position of the highest bit, and the next 25.
    fn rank(millis: u64) -> u64 {
        u64::from(millis.ilog2()) << 25 | millis << millis.leading_zeros() << 1 >> 39
    }
    let (mut bare, mut offset) = (operation.action.clone(), 0);
    if let Action::Write { mutation, .. } = &mut bare
        && let Mutation::Put { ttl_millis, .. } | Mutation::PutChunked { ttl_millis, .. } =
            mutation.unmarked()
        && ttl_millis > 0
    {
        // A retry may have another default TTL. That moves its stamp so little that the tombstone
        // of one copy covers all (M2). The longer TTL wins, so no copy cuts a value's life short.
        mutation.expire_new(0);
        offset = (1 << 31) - rank(ttl_millis);
    }
    let origin = hash((operation.op_id, bare)).wrapping_sub(offset);
    operation.op_id = Stamp::from_hlc(operation.op_id.hlc(), origin);
    operation.is_foreign = false;
}

fn check_len(len: u64, most: u64) -> Result<(), Outcome> {
    if len <= most {
        return Ok(());
    }
    let message = format!("a value of {len} bytes is larger than {most}");
    Err(Outcome::because(Status::ValueTooLarge, message))
}

/// Checks a value's length against the limits of the node and of its keyspace, and its attributes.
pub(super) fn check_value(
    keyspace: Option<&Keyspace>,
    (len, most): (u64, u64),
    attributes: &Attributes,
    is_retry: bool,
) -> Result<(), Outcome> {
    check_len(len, most)?;
    if attributes.byte_len() > Attributes::MAX_LEN {
        let message = format!(
            "attributes have at most {} bytes, not {}",
            Attributes::MAX_LEN,
            attributes.byte_len()
        );
        return Err(Outcome::because(Status::InvalidArgument, message));
    }
    let Some(keyspace) = keyspace.filter(|it| (1..len).contains(&it.max_value_len)) else {
        return Ok(());
    };
    let (name, most) = (&keyspace.name, keyspace.max_value_len);
    let message = format!("`{name}` takes values of up to {most} bytes, not {len}");
    Err(if is_retry {
        Outcome::too_large_now(message)
    } else {
        Outcome::because(Status::ValueTooLarge, message)
    })
}

pub(super) fn keyspace_of(id: KeyspaceId, topology: &Topology) -> Result<&Keyspace, Outcome> {
    (topology.keyspace(id)).ok_or_else(|| no_keyspace(id, topology))
}

/// The outcome of a request for a keyspace that this node does not know.
pub(super) fn no_keyspace(keyspace: KeyspaceId, topology: &Topology) -> Outcome {
    if topology.may_get(keyspace) {
        // The client knows a newer topology.
        Outcome::because(
            Status::NotReady,
            format!("this node knows no keyspace with id {keyspace} yet"),
        )
    } else {
        Outcome::because(Status::UnknownKeyspace, "it was dropped")
    }
}

/// The number of replicas that the keys of a keyspace have.
pub(super) fn replicas_of(topology: &Topology, keyspace: &Keyspace) -> usize {
    let factor = topology.assignments[usize::from(keyspace.assignment)].factor;
    usize::from(factor).min(topology.members.len())
}

fn timeout_of(operation: &Operation) -> Duration {
    Duration::from_millis(u64::from(operation.timeout_millis)).min(LONGEST_TIMEOUT)
}

/// Checks an operation on a chunk of a large value. Clients only store and read chunks, and the
/// nodes themselves remove them. `is_enough` says whether the cluster stores chunks at this level.
fn check_chunk(
    operation: &Operation,
    level: Level,
    is_enough: bool,
    partitioning: Partitioning,
) -> Result<(), Outcome> {
    let refuse = |message: &str| Err(Outcome::because(Status::InvalidArgument, message));
    let key = ChunkKey::from_bytes(operation.key.as_bytes());
    let is_chunk = |key: ChunkKey| {
        u32::from(key.partition.0) < partitioning.count() && key.index < Manifest::MAX_CHUNKS
    };
    if !key.is_some_and(is_chunk) {
        return refuse("the key names no chunk of an upload");
    }
    match &operation.action {
        // A quorum read could make the key serial.
        Action::Read { .. } if level == Level::One => Ok(()),
        Action::Write {
            conditions,
            mutation:
                Mutation::Put {
                    attributes,
                    ttl_millis: 0,
                    ..
                },
        } if conditions.is_empty()
            && attributes.is_empty()
            && !operation.is_foreign
            && level != Level::Serial
            && is_enough =>
        {
            Ok(())
        }
        _ => refuse(
            "a chunk is only stored, or read at level `one`. Below a quorum, storing it needs `dunlin upgrade finish`",
        ),
    }
}
