//! Notes what the watermarks claim about the keys of the users.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_protocol::Key;

use super::run::claim::Claim;
use super::sighting::{Sighting, sightings};
use crate::cluster::Net;
use crate::random::Random;
use crate::world::World;

/// The time between two looks at a key.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// Returns the claims of all running nodes that have a watermark for a key.
pub(super) fn claims(world: &World, number: usize, key: &Key) -> Vec<Claim> {
    let claim = |seen: Sighting| Claim {
        key: number,
        node: seen.node,
        at: world.now(),
        fresh: seen.fresh,
        complete: seen.complete,
        stamp: seen.head.stamp,
        has_ballot: !seen.ballot.is_zero(),
        lasts: !seen.head.tombstone && !seen.head.expires_at.is_some(),
    };
    let seen = sightings(world, key).into_iter();
    seen.filter(|it| it.fresh.is_some()).map(claim).collect()
}

/// Notes the claims about one key after another, until the run ends.
pub(super) async fn watch(
    net: Net,
    keys: Vec<Key>,
    mut random: Random,
    seen: Rc<RefCell<Vec<Claim>>>,
) {
    loop {
        net.sleep(LOOK_EVERY).await;
        let number = random.index(keys.len());
        seen.borrow_mut()
            .extend(claims(net.world(), number, &keys[number]));
    }
}
