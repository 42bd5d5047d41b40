//! [`Selection`]: which replicas count for a request, given its consistency, its keyspace and this
//! node's region (docs/protocol.md 2.10).

use std::time::Duration;

use dunlin_protocol::availability::Access;
use dunlin_protocol::{
    Canary, Consistency, KeyspaceId, Level, Operation, Outcome, PreferenceList, ReplicaSet,
    RequestOptions, Serial, Stamp, Status, Tick,
};
use dunlin_quorum::{ReadEnding, Scope, Target};

use crate::core::context::Context;

/// How the replicas of one key are counted for an operation.
#[derive(Clone, Copy, Debug)]
pub(super) struct Selection {
    pub(super) level: Level,
    pub(super) scope: Scope,
    /// What a receipt calls it.
    pub(super) name: Consistency,
    /// What a read relies on, if it is a first try at near replicas.
    pub(super) near: Option<Near>,
}

/// Why near replicas may answer a read at `session` or `bounded`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Near {
    /// This node's replica has every write from more than this long ago.
    Fresh(Duration),
    /// The answer counts only if it has this version, or a higher one.
    Version(Stamp),
}

impl Near {
    /// Whether a read may end like this.
    pub(super) fn accepts(self, ending: &ReadEnding) -> bool {
        match (self, ending) {
            (Self::Fresh(_), ReadEnding::Found { .. }) => true,
            (Self::Version(least), ReadEnding::Found { record, .. }) => {
                record.head.version >= least
            }
            (_, ReadEnding::Failed(_) | ReadEnding::GoSerial) => false,
        }
    }
}

impl Selection {
    /// The selection of a level that counts all regions alike.
    pub(super) fn at(level: Level) -> Self {
        Self::new(level, Scope::All, level.into())
    }

    fn new(level: Level, scope: Scope, name: Consistency) -> Self {
        Self {
            level,
            scope,
            name,
            near: None,
        }
    }

    /// Selects the replicas for an operation. `fresh` is the watermark of this node's replica.
    pub(super) fn of_operation(
        operation: &Operation,
        options: &RequestOptions,
        fresh: Option<Tick>,
        list: &PreferenceList,
        cx: &Context<'_>,
    ) -> Result<Self, Outcome> {
        let keyspace = operation.keyspace;
        if operation.action.is_write() {
            return Self::of(keyspace, Access::Write, options, list, cx);
        }
        let near = Self::near(keyspace, options, fresh, list, cx);
        let near = near.filter(|_| !list.quorums.needs_all_survivors());
        near.map_or_else(|| Self::of(keyspace, Access::Read, options, list, cx), Ok)
    }

    /// Selects replicas without relying on a session or a watermark. Fails if this region cannot
    /// serve a consistency that the request names. A default is strengthened instead.
    pub(super) fn of(
        keyspace: KeyspaceId,
        access: Access,
        options: &RequestOptions,
        list: &PreferenceList,
        cx: &Context<'_>,
    ) -> Result<Self, Outcome> {
        let selection = match options.consistency {
            Consistency::Level(level) => Ok(Self::at(level)),
            Consistency::EachQuorum => Ok(Self::each_quorum()),
            Consistency::LocalOne => own_region(keyspace, list, cx).map(|region| {
                let scope = Scope::Within(region.and(list.quorums.old()));
                Self::new(Level::One, scope, Consistency::LocalOne)
            }),
            Consistency::LocalQuorum => Self::local_quorum(keyspace, access, list, cx),
            _ if access == Access::Read => Ok(Self::fallback(keyspace, cx)),
            // Writes at `session` and `bounded` take the cheapest level that `fresh` covers.
            _ if cx.placement.topology().is_serial_off(keyspace) => {
                Self::local_quorum(keyspace, access, list, cx).or(Ok(Self::at(Level::Quorum)))
            }
            _ => Ok(Self::at(Level::Quorum)),
        };
        if selection.is_err() && options.is_default {
            let stronger = RequestOptions::at(options.consistency.in_any_region());
            return Self::of(keyspace, access, &stronger, list, cx);
        }
        // A survivor may have copied nothing yet, or a salvage may have uncovered an overwritten
        // value (docs/protocol.md 2.5).
        if access == Access::Read
            && list.quorums.needs_all_survivors()
            && let Ok(it) = &selection
            && (matches!(it.scope, Scope::Within(_)) || !it.level.is_quorum(list.replicas))
        {
            return Ok(Self::new(Level::Quorum, Scope::All, it.name));
        }
        selection
    }

    /// The selection of a read that sees every write for which `fresh` vouches.
    pub(super) fn fallback(keyspace: KeyspaceId, cx: &Context<'_>) -> Self {
        if cx.placement.topology().is_serial_off(keyspace) {
            Self::each_quorum()
        } else {
            Self::at(Level::Quorum)
        }
    }

    fn each_quorum() -> Self {
        let scope = if Canary::EachQuorumIsQuorum.is_planted() {
            Scope::All
        } else {
            Scope::EachRegion
        };
        Self::new(Level::Quorum, scope, Consistency::EachQuorum)
    }

    fn local_quorum(
        keyspace: KeyspaceId,
        access: Access,
        list: &PreferenceList,
        cx: &Context<'_>,
    ) -> Result<Self, Outcome> {
        let region = own_region(keyspace, list, cx)?;
        let scope = if list.quorums.is_decided_in(region) {
            Scope::All
        } else if access == Access::Read || cx.placement.topology().is_serial_off(keyspace) {
            Scope::Within(region)
        } else {
            return Err(unsafe_write(keyspace, cx));
        };
        let level = if Canary::LocalQuorumIsOne.is_planted() && scope != Scope::All {
            Level::One
        } else {
            Level::Quorum
        };
        Ok(Self::new(level, scope, Consistency::LocalQuorum))
    }

    /// Returns the selection of a read at `session` or `bounded` that near replicas may answer.
    fn near(
        keyspace: KeyspaceId,
        options: &RequestOptions,
        fresh: Option<Tick>,
        list: &PreferenceList,
        cx: &Context<'_>,
    ) -> Option<Self> {
        let name @ (Consistency::Session | Consistency::Bounded(_)) = options.consistency else {
            return None;
        };
        let own = list
            .number_of(cx.me)
            .filter(|_| !cx.peers.avoidance.reads_slowly());
        let is_young = |age: &Duration| match name {
            Consistency::Bounded(most) => *age <= most || Canary::BoundedIgnoresAge.is_planted(),
            // The session's time came from another node's clock.
            _ => {
                options.acknowledged_by.is_some()
                    && options.acknowledged_by < cx.now.wall.minus(*age + cx.times.max_clock_skew)
            }
        };
        let age = fresh.map(|fresh| cx.now.tick.since(fresh)).filter(is_young);
        if let Some((own, age)) = own.zip(age) {
            let selection = Self::new(
                Level::One,
                Scope::Within(ReplicaSet::from_iter([own])),
                name,
            );
            // A write that was in doubt may spread long after the time that the session assumes.
            let least = options.session_version;
            let is_known = name == Consistency::Session && !least.is_zero();
            let near = if is_known {
                Near::Version(least)
            } else {
                Near::Fresh(age)
            };
            return Some(Self {
                near: Some(near),
                ..selection
            });
        }
        // A session that has forgotten keys cannot tell by a version whether an answer will do.
        if name != Consistency::Session
            || options.session_version.is_zero() && options.acknowledged_by.is_some()
        {
            return None;
        }
        // The session's own write may be on a majority of this region, and nowhere else.
        let is_local =
            !options.session_version.is_zero() && cx.placement.topology().is_serial_off(keyspace);
        let local = is_local
            .then(|| Self::local_quorum(keyspace, Access::Read, list, cx).ok())
            .flatten();
        let version = if Canary::SessionIgnoresVersion.is_planted() {
            Stamp::ZERO
        } else {
            options.session_version
        };
        let near = Some(Near::Version(version));
        Some(Self {
            name,
            near,
            ..local.unwrap_or(Self::at(Level::One))
        })
    }

    /// Returns what a machine needs to know of the selection.
    pub(super) fn target(&self, list: &PreferenceList, deadline: Tick, cx: &Context<'_>) -> Target {
        Target {
            quorums: list.quorums,
            replicas: list.replicas,
            alive: cx.peers.alive(list),
            level: self.level,
            deadline,
            scope: self.scope,
        }
    }
}

/// Returns the order in which a read asks the replicas, and how long it waits for the first ones.
pub(super) fn plan_read(
    target: &Target,
    list: &PreferenceList,
    cx: &Context<'_>,
) -> (Vec<usize>, Duration) {
    let order = cx.peers.order_for_read(list, target.is_quorum());
    let hedge_after = if list.quorums.spans_regions() {
        cx.peers.speculate_after(list, &target.first_asked(&order))
    } else {
        let need = target.level.need(target.replicas).min(order.len());
        cx.peers.speculate_after(list, &order[..need])
    };
    // However slow a replica has been, enough time must be left to do without it.
    (
        order,
        hedge_after.min(target.deadline.since(cx.now.tick) / 4),
    )
}

/// Returns the replicas in this node's region. Fails unless some hold the key, and will keep it.
fn own_region(
    keyspace: KeyspaceId,
    list: &PreferenceList,
    cx: &Context<'_>,
) -> Result<ReplicaSet, Outcome> {
    let near = cx.placement.near(list, cx.me);
    let (name, region) = names(keyspace, cx);
    if near.and(list.quorums.target()).is_empty() {
        let suspension = cx.placement.topology().suspension_of(keyspace);
        if suspension.is_some_and(|it| it.region == region) {
            let message = format!(
                "`{name}` was failed over, and has no replicas in the region {region:?} until `dunlin region restore`"
            );
            return Err(Outcome::because(Status::Unavailable, message));
        }
        let message = format!(
            "the key has no replica in the region {region:?}: use a level that is not local, or name the region in `dunlin keyspace alter {name} --replicas`"
        );
        return Err(Outcome::because(Status::InvalidLevel, message));
    }
    if near.and(list.quorums.old()).is_empty() {
        let message =
            format!("the replicas of `{name}` in the region {region:?} are still being copied");
        return Err(Outcome::because(Status::Unavailable, message));
    }
    Ok(near)
}

/// The refusal of a write at `local-quorum` that a serial operation could undo.
fn unsafe_write(keyspace: KeyspaceId, cx: &Context<'_>) -> Outcome {
    let (name, region) = names(keyspace, cx);
    let serial = cx
        .placement
        .topology()
        .replication(keyspace)
        .map(|it| &it.serial);
    if matches!(serial, Some(Serial::Home(home)) if home == region) {
        let message = format!("the home of `{name}` is still moving to {region:?}");
        return Outcome::because(Status::Unavailable, message);
    }
    let message = format!(
        "a majority in {region:?} is not a quorum of `{name}`, so a serial operation elsewhere could undo a write at local-quorum. Write at quorum, make this region the home with `--serial {}`, or use a keyspace that was created with `--serial off`",
        region.escape_debug()
    );
    Outcome::because(Status::InvalidLevel, message)
}

/// The refusal of a serial operation in a keyspace that has none.
pub(super) fn serial_is_off(keyspace: KeyspaceId, cx: &Context<'_>) -> Outcome {
    let (name, _) = names(keyspace, cx);
    let option = if super::cells::is_merging(keyspace, cx) {
        "`--merging`, which implies "
    } else {
        ""
    };
    let message = format!(
        "`{name}` was created with {option}`--serial off`, so it has no level serial, conditions, increments, appends, changes of expiry, transactions or outcome queries. These need a keyspace with `--serial global` or `--serial REGION`"
    );
    Outcome::because(Status::InvalidLevel, message)
}

/// The names of a keyspace, and of this node's region.
fn names<'a>(keyspace: KeyspaceId, cx: &Context<'a>) -> (&'a str, &'a str) {
    let topology = cx.placement.topology();
    (
        topology.keyspace(keyspace).map_or("", |it| &it.name),
        topology.member(cx.me).map_or("", |it| &it.region),
    )
}
