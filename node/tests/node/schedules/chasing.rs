//! Catch-up and transfers end although clients write faster than `copy_rate` can list.

use dunlin_protocol::Level;

use super::catch_up::{progress, rejoin, write};
use super::expiry::{register, upgrade};
use super::net::{Net, put};

/// About 100 small keys a second.
const RATE: u64 = 64 << 10;
/// The keys that are written before the job begins, and in each tenth of a second after that.
const OLD_KEYS: usize = 400;
const PACE: usize = 40;

/// Maps the number of an insert to its place among the keys.
type Order = fn(u32) -> u32;
const ORDERS: [Order; 2] = [|it| it, u32::reverse_bits];

/// A cluster whose clients insert keys into a single partition.
struct Inserts {
    net: Net,
    order: Order,
    next: u32,
}

impl Inserts {
    fn new(order: Order) -> Self {
        let mut net = Net::with(3, |config| config.coordinator.copy_rate = RATE);
        upgrade(&mut net);
        net.pass_seconds(3);
        Self {
            net,
            order,
            next: 0,
        }
    }

    fn insert(&mut self, count: usize) -> Vec<String> {
        let (mut keys, partition) = (Vec::new(), self.net.partition("k"));
        while keys.len() < count {
            let key = format!("k{:010}", (self.order)(self.next));
            self.next += 1;
            if self.net.partition(&key) == partition {
                write(&mut self.net, 0, put(&key, "1", Level::Quorum));
                keys.push(key);
            }
        }
        keys
    }

    /// Inserts until a job has ended, which must not take longer than `seconds`.
    #[track_caller]
    fn outlast(&mut self, seconds: u64, has_ended: impl Fn(&Net) -> bool) {
        for _ in 0..seconds * 10 {
            self.insert(PACE);
            (0..10).for_each(|_| self.net.pass(10));
            if has_ended(&self.net) {
                return;
            }
        }
        panic!("the job chases the writes");
    }

    #[track_caller]
    fn assert_held(&self, node: usize, keys: &[String]) {
        let is_held = |key: &String| !register(&self.net, node, key).is_absent();
        assert!(keys.iter().all(is_held));
    }
}

#[test]
fn catch_up_takes_as_long_as_the_missed_keys() {
    for order in ORDERS {
        let mut inserts = Inserts::new(order);
        inserts.net.cut(&[2]);
        let missed = inserts.insert(OLD_KEYS);
        inserts.net.pass_seconds(20);
        rejoin(&mut inserts.net);
        inserts.outlast(12, |net| {
            progress(net, 2)
                .complete_millis
                .is_some_and(|it| it < 5_000)
        });
        inserts.assert_held(2, &missed);
    }
}

#[test]
#[ignore = "long"]
fn transfer_takes_as_long_as_the_earlier_keys() {
    for order in ORDERS {
        let mut inserts = Inserts::new(order);
        // Each may be listed key by key from two replicas, which takes 13 s in all.
        let earlier = inserts.insert(OLD_KEYS / 2);
        inserts.net.pass_seconds(1);
        let new = inserts.net.join(0, Some(2));
        inserts.net.await_share(new, new);
        inserts.outlast(40, |net| !net.moves(0));
        inserts.assert_held(new, &earlier);
    }
}
