//! [`Ancestry`]: the lives that have led to a data directory's present state.
//!
//! If all nodes return to snapshots, no node can tell. A reader of changes can: its witness or cut
//! names a point that these lives do not contain (docs/protocol.md 2.11).

use dunlin_protocol::Millis;
use dunlin_protocol::message::{Cut, Life, Witness};
use serde::{Deserialize, Serialize};

/// Maximum number of lives that are remembered. Readers from before them are reset.
const MAX_STARTS: usize = 256;

/// The latest starts of this node's data directory, the oldest first.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ancestry(Vec<Start>);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Start {
    life: Life,
    /// Where the log of the previous life was found to end.
    found_end: u64,
    /// When the life first raised the clock's mark. It made no cut between the mark and this time.
    resumed: Option<Millis>,
}

impl Ancestry {
    /// Adds the present life.
    pub(super) fn begin(&mut self, life: Life, found_end: u64) {
        self.0.push(Start {
            life,
            found_end,
            resumed: None,
        });
        self.0.drain(..self.0.len().saturating_sub(MAX_STARTS));
    }

    /// Notes when the present life first raises the clock's mark.
    pub(super) fn resume(&mut self, time: Millis) {
        if let Some(start) = self.0.last_mut() {
            start.resumed = Some(time);
        }
    }

    /// Returns whether the directory has all that an earlier life showed up to a witness.
    pub(crate) fn has_kept(&self, witness: Witness) -> bool {
        self.0.iter().zip(self.0.iter().skip(1)).any(|(own, next)| {
            // A start that was not recorded may have found less.
            own.life.id == witness.life
                && own.life.boot.0 + 1 == next.life.boot.0
                && witness.position <= next.found_end
        })
    }

    /// Returns whether one of the lives can have made a cut. A cut names no life, so this goes by
    /// its time: a rollback leaves a gap between the snapshot's mark and the next life.
    pub(crate) fn has_made(&self, cut: Cut) -> bool {
        let at = self.0.partition_point(|it| it.life.mark < cut.stored_at);
        match (self.0[..at].last(), self.0.get(at)) {
            // Each life makes such cuts until its clock is confirmed.
            (_, Some(next)) if next.life.mark == cut.stored_at => true,
            (_, Some(next)) if next.found_end < cut.position => false,
            (Some(own), _) => own.resumed.is_some_and(|it| it <= cut.stored_at),
            // Earlier releases recorded no lives.
            (None, _) => self.0.len() < MAX_STARTS,
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::BootNumber;

    use super::*;

    fn start(ancestry: &mut Ancestry, boot: u64, mark: u64, found_end: u64) {
        let life = Life {
            boot: BootNumber(boot),
            id: boot,
            mark: Millis(mark),
        };
        ancestry.begin(life, found_end);
        ancestry.resume(Millis(mark + 50));
    }

    #[test]
    fn only_points_within_a_life_are_known() {
        let mut ancestry = Ancestry::default();
        start(&mut ancestry, 2, 100, 10);
        start(&mut ancestry, 3, 200, 20);
        start(&mut ancestry, 5, 300, 30);
        let cut = |time, position| Cut {
            stored_at: Millis(time),
            position,
        };
        for (time, position) in [(90, 10), (100, 15), (150, 20), (350, 99)] {
            assert!(ancestry.has_made(cut(time, position)), "{time}");
        }
        for (time, position) in [(90, 11), (149, 15), (160, 21), (320, 31)] {
            assert!(!ancestry.has_made(cut(time, position)), "{time}");
        }
        let has_kept = |(life, position)| ancestry.has_kept(Witness { life, position });
        let kept = [(2, 20), (2, 21), (3, 25), (9, 0)].map(has_kept);
        assert_eq!(kept, [true, false, false, false]);

        for boot in 6..6 + MAX_STARTS as u64 {
            start(&mut ancestry, boot, 100 * boot, 99);
        }
        assert!(!ancestry.has_made(cut(149, 15)), "a gap that was forgotten");
    }
}
