//! A claim stays the current record until its release, through repair, collection and rebalancing
//! (docs/protocol.md 2.13).

use dunlin_protocol::{Canary, Level, Millis, OpId, RecordHead};

use super::super::CLAIMS;
use super::operations::Does;
use super::world::{Case, World};
use super::{FAST, KEYS, SEEDS, Violation, explore, schedule};

/// The claims that were answered, and the transactions whose release has begun.
#[derive(Default)]
pub(super) struct Claims {
    held: Vec<(usize, RecordHead, Millis)>,
    released: Vec<OpId>,
}

impl World {
    /// Checks the record that an operation at a quorum has found, and notes it if it is a claim.
    pub(super) fn check_claims(&mut self, key: usize, began: Millis, head: &RecordHead) {
        let Claims { held, released } = &mut self.claims;
        held.retain(|it| !released.contains(&it.1.op_id));
        let mut earlier = held.iter().filter(|it| it.0 == key && it.2 < began);
        self.history
            .require(earlier.all(|it| it.1.stamp == head.stamp), Violation::Claim);
        if head.is_claimed() {
            held.push((key, *head, self.now));
            if head.tombstone && head.stamp.wall() + super::super::world::TIMES.grace < began {
                self.meet(Case::AgedClaimOfTombstone);
            }
        }
    }

    /// Releases the claim that a node's replica shows. Returns whether there is one.
    pub(super) fn release(&mut self, node: usize, key: usize) -> bool {
        let head = self.nodes[node].registers[key].head();
        if head.is_claimed() {
            self.claims.released.push(head.op_id);
            self.start(node, key, Does::Release(head.op_id), Level::Serial);
        }
        head.is_claimed()
    }

    pub(super) fn release_all(&mut self) {
        for (node, key) in self
            .placement
            .members()
            .iter()
            .flat_map(|n| (0..KEYS).map(move |k| (n, k)))
        {
            self.release(node, key);
            self.calm();
        }
    }
}

#[test]
#[ignore = "long"]
fn claims_last_until_their_release() {
    let cases = [Case::AgedClaimOfTombstone, Case::Finished, Case::Dropped];
    explore(SEEDS, &cases, 3, |seed, broken, is_traced| {
        let with_claims = seed | CLAIMS | (seed % 2 * FAST);
        match seed % 5 {
            0 => schedule::run_in_regions(with_claims, false, broken, is_traced),
            1 => schedule::run(with_claims | schedule::BLOCKS, broken, is_traced),
            _ => schedule::run(with_claims, broken, is_traced),
        }
    });
}

#[test]
fn a_claimed_tombstone_must_not_be_collected() {
    Canary::plant(Some(Canary::ClaimedTombstoneIsFree));
    let found =
        (1..SEEDS).find_map(|seed| schedule::run(seed | CLAIMS, None, false).history.violation);
    Canary::plant(None);
    assert_eq!(found, Canary::ARE_BUILT.then_some(Violation::Claim));
}
