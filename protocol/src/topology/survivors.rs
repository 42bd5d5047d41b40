//! How a partition continues without replicas that are lost or damaged (docs/protocol.md 2.5).

use super::replicas::NEVER;
use super::{Holder, Replicas};
use crate::Canary;
use crate::id::{Epoch, NodeId};

impl Replicas {
    /// Whether no deciding old replica has its data, so that a quorum needs all the followers.
    pub fn relies_on_followers(&self) -> bool {
        self.voters().next().is_some() && self.voters().all(|holder| holder.is_follower)
    }

    /// The old replicas of which every quorum has at least a majority, silenced ones included.
    pub fn deciding(&self) -> impl Iterator<Item = &Holder> + Clone {
        let are_followers = self.relies_on_followers();
        let old = self.old.iter();
        old.filter(move |holder| holder.is_follower == are_followers)
    }

    /// Returns how many deciding replicas have their data and are there, and how many there are.
    fn count_deciding(&self, is_there: impl Fn(NodeId) -> bool) -> (usize, usize) {
        let is_left = |holder: &&Holder| holder.since != NEVER && is_there(holder.node);
        let deciding = self.deciding();
        (deciding.clone().filter(is_left).count(), deciding.count())
    }

    /// Whether these nodes *together* have all that a quorum acknowledged. Half of the old replicas
    /// are enough for that, although a majority of that half is not.
    pub fn meets_every_quorum(&self, is_there: impl Fn(NodeId) -> bool) -> bool {
        let (there, all) = self.count_deciding(is_there);
        there == all || 2 * there >= all && !self.relies_on_followers()
    }

    /// Makes new replicas of nodes that may have lost something. The others continue as after
    /// [`give_up`](Self::give_up). If there are no others, the partition begins empty.
    pub fn renew(&mut self, epoch: Epoch, nodes: &[NodeId]) {
        let target: Vec<NodeId> = self.target().iter().map(|holder| holder.node).collect();
        let followers = self.followers();
        self.give_up(epoch, nodes);
        self.retarget_with(epoch, &target, &followers, nodes);
        if self.old.is_empty() {
            self.finish(epoch);
        }
    }

    /// Continues without replicas that are lost for good. They never count again, even if they come
    /// back. If the survivors are no majority, a single one may have an acknowledged write. So a
    /// quorum needs all of them until the partition is copied. The caller then names a target.
    pub fn give_up(&mut self, epoch: Epoch, gone: &[NodeId]) {
        if !self.nodes().any(|node| gone.contains(&node)) {
            return;
        }
        let is_left = |node: NodeId| !gone.contains(&node);
        let (left, all) = self.count_deciding(is_left);
        let is_lossless = self.meets_every_quorum(is_left);
        let mut new = self.target().to_vec();
        new.retain(|holder| is_left(holder.node));
        self.number = epoch;
        self.silence(gone);
        if is_lossless && 2 * left > all {
            return;
        }
        if Canary::HalfIsEnough.is_planted() && left > 0 {
            self.old.retain(|holder| holder.since != NEVER);
        } else if is_lossless {
            self.need_all_deciding();
        } else {
            self.need_all_survivors(&new);
        }
        if new.is_empty() {
            new.extend(self.voters());
        }
        // Followers take the place of a home that is lost.
        if new.iter().all(|holder| holder.is_follower) {
            new.iter_mut().for_each(|holder| holder.is_follower = false);
        }
        self.new = Some(new).filter(|new| *new != self.old);
    }

    /// Keeps k - 1 silenced replicas beside k deciding survivors. A majority of these 2k - 1 is all
    /// the survivors, also for a node of an earlier release.
    fn need_all_deciding(&mut self) {
        let (left, _) = self.count_deciding(|_| true);
        let mut kept = 1..left;
        self.old
            .retain(|it| it.since != NEVER || it.is_follower || kept.next().is_some());
    }

    /// Makes every replica that may have data a part of each quorum: followers and `new` ones, too.
    fn need_all_survivors(&mut self, new: &[Holder]) {
        self.count_as_old(new);
        if self.voters().count() < 2 {
            return self.promote_followers();
        }
        // Levels count the old replicas, so no more stay than a majority would need.
        self.old.iter_mut().for_each(|it| it.is_follower = false);
        self.need_all_deciding();
        self.demote_voters();
    }

    /// Makes every quorum need all replicas until the partition is copied, because some are about
    /// to vote again with less than they have acknowledged.
    pub fn need_all(&mut self, epoch: Epoch) {
        let new = self.target().to_vec();
        self.count_as_old(&new);
        self.demote_voters();
        (self.number, self.new) = (epoch, Some(new));
    }

    /// Whether a replica may vote again whose salvage began in this epoch: no quorum can miss what
    /// another replica holds, and no copy from before the salvage counts.
    pub fn is_fit_for_salvage(&self, began: Epoch) -> bool {
        let holders = self.nodes().filter(|node| self.since(*node).is_some());
        holders.count() < 2 || self.relies_on_followers() && self.number > began
    }

    fn count_as_old(&mut self, new: &[Holder]) {
        for holder in new {
            // Replicas that are still copying come last.
            if self.voters().all(|it| it.node != holder.node) {
                self.old.retain(|it| it.node != holder.node);
                self.old.push(*holder);
            }
        }
    }

    fn demote_voters(&mut self) {
        for holder in &mut self.old {
            holder.is_follower = holder.since != NEVER;
        }
    }

    /// Whether the old replicas are all followers, which only [`need_all`](Self::need_all) makes.
    pub fn has_only_followers(&self) -> bool {
        self.old.iter().all(|holder| holder.is_follower)
    }

    /// Lets all old replicas decide, by the largest majority that the silenced ones can make.
    pub(super) fn promote_followers(&mut self) {
        self.old.iter_mut().for_each(|it| it.is_follower = false);
        // Replicas that are newer than the first may have copied nothing yet, and must not outvote
        // it. They count only as new ones, unless the majority is all voters.
        while self.old.len() + 1 < 2 * self.voters().count() {
            let first = self.voters().next().map(|it| it.since);
            let last = self.voters().last().copied();
            let Some(newer) = last.filter(|it| Some(it.since) > first) else {
                break;
            };
            self.silence(&[newer.node]);
        }
        self.need_all_deciding();
    }
}
