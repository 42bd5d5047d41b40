//! Lets the replicas of a region take turns, so that what the region has missed crosses the WAN
//! once (docs/protocol.md 2.6).
//!
//! The first live replica lists a far peer. The later ones get the records from it, and then cover
//! the far peer because their roots are equal. Waiting only puts lists off and moves no cursor, so
//! no watermark relies on it.

use std::time::Duration;

use dunlin_protocol::message::Unit;
use dunlin_protocol::{Epoch, NodeId, Tick};

use super::CatchUp;
use super::cursors::{Cursor, Wait};
use crate::core::context::Context;
use crate::core::repair::neighbours::Neighbours;

/// How long each earlier replica has to begin its list, or to show what that has brought.
const TURN: Duration = Duration::from_secs(6);
/// An earlier replica is at work if its cursor has stood still for this long: it shows no root, or
/// has something that this node lacks.
const STILL: Duration = Duration::from_millis(2_500);
/// How long each of them may seem to be at work, while waiting spares this node no list at all. It
/// may be slow, full or damaged.
const STALL: Duration = Duration::from_secs(60);
/// The longest wait, whatever happens to other units.
const LONGEST: Duration = Duration::from_secs(3_600);
/// How long the first replica waits for a round with the later ones, which may have what it lacks.
const FIRST_ROUND: Duration = Duration::from_secs(2);

/// When a unit whose roots differ is listed.
pub(super) enum Turn {
    /// As within a region. The peer is near, little is missing, or nobody else needs it.
    Usual,
    /// Now, for the whole region.
    Now,
    /// Perhaps after a later round.
    Later,
}

impl CatchUp {
    /// Decides when to list a unit whose roots differ from those of a peer. `is_recent` says
    /// whether the cursor has moved lately.
    pub(super) fn turn(
        &mut self,
        unit: Unit,
        peer: NodeId,
        epoch: Epoch,
        is_recent: bool,
        cx: &Context<'_>,
    ) -> Turn {
        let Some(state) = self.cursors.units.get(&unit).filter(|_| cx.is_remote(peer)) else {
            return Turn::Usual;
        };
        let neighbours = Neighbours::of(unit.keyspace, unit.partition, cx);
        let connected_at = |node| self.connected_at.get(&node).copied();
        let was_away = |cursor: &Cursor| cursor.moved_at <= connected_at(cursor.node);
        // The roots of a busy key differ in most rounds, and each wait would hold `fresh` back.
        let cursor = state.cursor(peer).filter(|it| !is_recent || was_away(it));
        let Some(cursor) = cursor.filter(|_| !neighbours.is_empty()) else {
            return Turn::Usual;
        };
        let now = cx.now.tick;
        let known = cursor
            .wait
            .filter(|it| Some(it.began) >= connected_at(peer));
        let mut wait = known.unwrap_or(Wait {
            began: now,
            busy_at: now,
        });
        let is_within = |since: Tick, time: Duration| now.since(since) < time + self.slack();
        let is_busy = |node: &NodeId| {
            let moved_at = state.cursor(*node).and_then(|it| it.moved_at);
            !moved_at.is_some_and(|at| is_within(at, STILL))
        };
        if neighbours.earlier.iter().any(is_busy) {
            wait.busy_at = now;
        }
        let waits = match neighbours.earlier.len() as u32 {
            0 => {
                let mut later = neighbours.later.iter().filter_map(|it| state.cursor(*it));
                later.any(|it| was_away(it) && !it.is_withheld)
                    && is_within(wait.began, FIRST_ROUND)
            }
            turns => {
                is_within(wait.busy_at, TURN * turns)
                    && is_within(wait.began.max(self.spared_at), STALL * turns)
                    && is_within(wait.began, LONGEST)
            }
        };
        if let Some(cursor) = self.cursors.get_mut(unit, peer, epoch) {
            cursor.wait = Some(wait);
        }
        // Idle rounds are too rare to show what the neighbours do.
        self.is_urgent |= waits;
        if waits { Turn::Later } else { Turn::Now }
    }
}
