//! `WriteId`: lets a client behind a front end retry a plain write (docs/protocol.md 2.1).

use std::time::Duration;

use dunlin_protocol::{
    Action, Canary, Consistency, Level, Millis, Mutation, OpId, Stamp, Status, Times, Version,
};
use tokio::time::Instant;

use super::{Draft, Write};
use crate::attempts::is_stale;
use crate::client::Client;
use crate::core::Names;
use crate::error::Error;

/// Steps of a stamp's counter per microsecond.
const STEPS: u64 = 32;

/// The id that a remote client has generated for one write, from the cluster's time.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct WriteId {
    op_id: OpId,
    default_ttl_millis: u64,
    /// The keyspace's default level and replication factor, from version 5. Only an id that has
    /// them follows the rules of that version, so that all its copies agree.
    terms: Option<(Consistency, u8)>,
    /// The name's [`renames`] before the id was generated, or 0 if none was recent.
    renames: u64,
    /// Its age on arrival, by its owner's monotonic clock.
    elapsed: Duration,
    arrived: Instant,
}

impl WriteId {
    /// Parses `TIME.RANDOM.BASIS`, which was generated `elapsed` ago.
    ///
    /// # Errors
    /// Fails if the text has another form.
    pub fn parse(text: &str, elapsed: Duration) -> Result<Self, Error> {
        let parsed = || {
            let (micros, rest) = text.split_once('.')?;
            let (random, basis) = rest.split_once('.').filter(|it| it.0.len() == 16)?;
            let (basis, terms) = match Vec::from_iter(basis.split('_'))[..] {
                [basis, level, factor] => {
                    (basis, Some((level.parse().ok()?, factor.parse().ok()?)))
                }
                _ => (basis, None),
            };
            let (ttl, renames) = basis.split_once('-').unwrap_or((basis, "0"));
            let micros: u64 = micros.parse().ok()?;
            let millis = Some(micros / 1_000).filter(|it| (1..Millis::MAX.0).contains(it))?;
            let hlc = (millis << 16) + micros % 1_000 * STEPS;
            Some(Self {
                op_id: stamp(hlc, u64::from_str_radix(random, 16).ok()?),
                default_ttl_millis: ttl.parse().ok()?,
                terms,
                renames: renames.parse().ok()?,
                elapsed: elapsed.min(Times::default().op_lifetime),
                arrived: Instant::now(),
            })
        };
        let why = "`write_id` must be TIME.RANDOM.BASIS: microseconds and the basis from \
                   /v1/hello/KEYSPACE, and 16 random hex digits";
        parsed().ok_or_else(|| Error::refused(Status::InvalidArgument, why))
    }

    /// Returns the time that an id must exceed to follow every stamp that this client has seen.
    pub fn floor(client: &Client) -> u64 {
        let seen = client.core.session().seen();
        seen.wall().0 * 1_000 + ((seen.hlc() & 0xffff) / STEPS).min(999)
    }

    /// Returns how long it takes until new ids exceed the versions of the client's session. A token
    /// may come from anywhere, so it must not raise the floor.
    pub fn session_lead(client: &Client) -> Duration {
        let highest = client.history_for_write().highest;
        let is_unseen = highest > client.core.session().seen();
        let now = client.cluster_time().filter(|_| is_unseen);
        now.map_or(Duration::ZERO, |it| {
            (highest.wall() + Duration::from_millis(2)).since(it)
        })
    }

    /// Returns the basis for new ids in the client's keyspace.
    pub fn basis(client: &Client) -> String {
        let (names, name) = (client.core.names(), client.keyspace());
        let Some(keyspace) = names
            .holder(name)
            .and_then(|id| names.topology.keyspace(id))
        else {
            return "0".to_owned();
        };
        let now = client.cluster_time().unwrap_or(Millis::NONE);
        let mut basis = keyspace.ttl_millis.to_string();
        if names.former_holders(name).any(|it| it.may_cover(now)) {
            basis = format!("{basis}-{}", renames(&names, name));
        }
        match terms(client).filter(|_| names.version() >= Version::PLAIN_WRITES) {
            Some((level, factor)) => format!("{basis}_{level}_{factor}"),
            None => basis,
        }
    }

    /// Whether no attempt can have gone to a former keyspace of the name.
    pub(super) fn follows_renames(&self, names: &Names, name: &str) -> bool {
        self.renames == renames(names, name)
    }

    /// Returns the operation id of a write that cannot stay plain.
    pub fn op_id(self) -> OpId {
        self.op_id
    }

    /// Gives a write this id.
    pub fn attach(self, mut write: Write) -> Write {
        write.draft.write_id = Some(Box::new(self));
        write.op_id(self.op_id)
    }

    /// Whether every attempt stores the same record. Before version 5, a node may give each
    /// attempt its own chunks.
    fn stays_plain(self, action: &Action) -> bool {
        let is_chunked = matches!(
            action,
            Action::Write {
                mutation: Mutation::PutChunked { .. },
                ..
            }
        );
        !action.is_conditional() && (!is_chunked || self.terms.is_some())
    }

    /// Returns the default TTL of all attempts, unless this node has yet to learn of a rename.
    pub(super) fn default_ttl(&self, client: &Client) -> Result<u64, Error> {
        if self.renames > renames(&client.core.names(), client.keyspace()) {
            client.core.refresh_in_background();
            let why = "the write id follows a rename that this node does not know yet";
            return Err(Error::refused(Status::NotReady, why));
        }
        Ok(self.default_ttl_millis)
    }

    /// Completes a write, and returns its operation id.
    pub(super) fn prepare(self, draft: &mut Draft, action: &mut Action) -> Result<OpId, Error> {
        let ttl = self.default_ttl(&draft.client)?;
        if let Action::Write { mutation, .. } = action
            && std::mem::take(&mut draft.has_default_ttl)
            && ttl > 0
        {
            mutation.expire_new(ttl);
        }
        draft.is_plain = self.stays_plain(action);
        if !draft.is_plain {
            return Ok(self.op_id);
        }
        self.check_time(&draft.client)?;
        self.fix_level(draft)?;
        if Canary::ResendGetsNewId.is_planted() {
            return Ok(draft.client.draw_op_id());
        }
        // No stamp names two records, even if the id is reused. A proxy may reorder headers.
        if let Action::Write {
            mutation: Mutation::Put { attributes, .. } | Mutation::PutChunked { attributes, .. },
            ..
        } = action
        {
            attributes.0.sort_by(|a, b| a.0.cmp(&b.0));
        }
        let write = rmp_serde::to_vec(&(self.op_id, &*action, draft.expires_at));
        let hash = blake3::hash(&write.expect("memory takes it"));
        let origin = hash.as_bytes().first_chunk().expect("it has 32 bytes");
        let id = stamp(self.op_id.hlc(), u64::from_le_bytes(*origin));
        // Proposers take a UUID for the id of a write that never was plain.
        let is_mistaken = id.is_uuid() && self.terms.is_some();
        Ok(Stamp::from_bits(
            id.to_bits() | u128::from(is_mistaken) << 62,
        ))
    }

    /// Keeps one copy of a write from needing a quorum if a minority may acknowledge another (P4).
    fn fix_level(self, draft: &mut Draft) -> Result<(), Error> {
        let Some(((level, factor), now)) = self.terms.zip(terms(&draft.client)) else {
            return Ok(());
        };
        let is_weak = |level, factor: u8| match level {
            Consistency::Level(it) => !it.is_quorum(factor.into()),
            other => other == Consistency::LocalOne,
        };
        // Any other change of the default applies at once.
        let has_crossed = is_weak(level, factor) != is_weak(now.0, now.1);
        // After a name swap, the present default belongs to another keyspace.
        let client = &draft.client;
        let is_renamed = !self.follows_renames(&client.core.names(), client.keyspace());
        let level = if has_crossed || is_renamed {
            level
        } else {
            now.0
        };
        let named = match level {
            // Naming `serial` would tell proposers that no copy was plain.
            Consistency::Level(Level::Serial) => has_crossed.then_some(Level::Quorum.into()),
            Consistency::Level(_) => Some(level),
            // Only as a default does a local level also work in a region without replicas.
            _ => Some(level).filter(|it| *it != now.0),
        };
        draft.consistency = draft.consistency.or(named);
        match draft.consistency {
            Some(Consistency::Level(it))
                if it.is_quorum(factor.into()) != it.is_quorum(now.1.into()) =>
            {
                let why = "the write id is older than a change of the replication factor";
                Err(Error::refused(Status::OpExpired, why))
            }
            _ => Ok(()),
        }
    }

    /// Coordinators check the time of a plain write only on its first attempt.
    fn check_time(self, client: &Client) -> Result<(), Error> {
        let latest = client.core.latest_time().unwrap_or(Millis::NONE);
        let ahead = self.op_id.wall().since(latest);
        if ahead > Times::default().redraw_window {
            let why = format!(
                "the write id is {} ms ahead of this node",
                ahead.as_millis()
            );
            return Err(Error::refused(Status::ClockSkew, why));
        }
        let elapsed = self.elapsed + self.arrived.elapsed();
        if client
            .cluster_time()
            .is_some_and(|now| is_stale(self.op_id, elapsed, now))
        {
            let why = "a write id also expires if it is 10 s older than `elapsed_millis` says, \
                       as after a suspend";
            return Err(Error::refused(Status::OpExpired, why));
        }
        Ok(())
    }
}

/// Returns the default level of plain writes in the client's keyspace, and its replication factor.
fn terms(client: &Client) -> Option<(Consistency, u8)> {
    let (topology, id) = (client.topology(), client.keyspace_id()?);
    let assignment = topology
        .assignments
        .get(usize::from(topology.keyspace(id)?.assignment))?;
    let plain = Action::Write {
        conditions: Vec::new(),
        mutation: Mutation::Delete,
    };
    let level = client.request_options(None, id, &plain).consistency;
    Some((level, assignment.factor))
}

/// Returns a number that rises whenever a keyspace loses this name.
fn renames(names: &Names, name: &str) -> u64 {
    names.former_holders(name).map(|it| it.until.0).sum()
}

/// Returns a stamp that cannot be mistaken for a successor.
fn stamp(hlc: u64, origin: u64) -> Stamp {
    let is_reserved = Stamp::from_hlc(hlc, origin).is_successor();
    Stamp::from_hlc(hlc, if is_reserved { !origin } else { origin })
}
