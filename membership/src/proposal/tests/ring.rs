//! What the hash ring decides, and what it leaves alone.

use dunlin_protocol::PartitionId;

use super::*;
use crate::HashRing;

/// Returns where a member stands in a partition's order.
fn rank(ring: &HashRing, partition: PartitionId, node: NodeId) -> usize {
    let rank = ring.order(partition).position(|other| other == node);
    rank.expect("it is on the ring")
}

#[test]
fn first_member_with_capacity_fills_a_free_place() {
    let members = members(12, 1);
    let (old, staying) = (first(12, &members, 3), &members[1..]);
    let new = propose(bits(12), staying, 3, &old).expect("proposed");
    let (ring, moves) = (HashRing::new(staying), plan(&old, &new));
    let is_first = |step: &&Move| {
        let held = &old[usize::from(step.partition.0)];
        ring.order(step.partition).find(|n| !held.contains(n)) == step.to
    };
    let firsts = moves.iter().filter(is_first).count();
    assert!(
        firsts * 10 >= moves.len() * 8,
        "{firsts} of {}",
        moves.len()
    );
}

#[test]
fn last_member_gives_its_place_up() {
    let members = members(13, 1);
    let old = first(12, &members[..12], 3);
    let new = propose(bits(12), &members, 3, &old).expect("proposed");
    let (ring, moves) = (HashRing::new(&members), plan(&old, &new));
    let follows = |step: &&Move| {
        let rank = |node: &NodeId| rank(&ring, step.partition, *node);
        let held = old[usize::from(step.partition.0)].iter().copied();
        held.max_by_key(rank) == step.from
    };
    // By chance it would be a third.
    let follow = moves.iter().filter(follows).count();
    assert!(
        follow * 10 >= moves.len() * 7,
        "{follow} of {}",
        moves.len()
    );
}

/// The partitions of `dunlin dev --nodes 7 --zones a,b,c,d`, as commit 2bbb64f placed them without
/// a ring. Each word has the nodes of one partition.
const STORED: &str = "\
    176 172 275 416 467 325 421 675 465 146 475 417 641 253 321 647 \
    641 271 461 471 574 423 527 675 421 321 635 134 634 567 631 567 \
    213 574 536 657 457 467 546 361 461 356 745 527 342 524 523 271 \
    241 143 164 164 325 725 364 213 725 461 364 364 274 257 617 754 \
    741 417 657 641 675 356 647 721 752 725 712 164 217 231 164 614 \
    475 436 476 756 314 321 567 564 172 146 472 761 146 346 164 534 \
    413 765 534 231 746 245 742 134 724 435 761 634 542 725 423 647 \
    675 721 527 675 576 123 361 271 123 761 576 761 524 635 253 543 \
    631 234 176 752 461 716 674 675 234 643 352 325 746 325 543 716 \
    523 463 742 547 342 523 547 312 765 425 532 324 136 641 235 756 \
    475 524 134 167 356 325 235 174 536 435 532 631 725 142 231 172 \
    536 217 234 724 423 761 423 314 213 163 765 235 146 532 213 124 \
    671 413 431 274 217 316 631 275 532 631 172 257 752 741 532 352 \
    617 257 316 271 523 725 435 745 312 671 534 613 453 136 163 756 \
    572 213 457 325 641 465 124 274 475 312 653 127 176 716 356 361 \
    675 167 527 123 365 235 325 356 631 172 613 253 257 312 163 254";

#[test]
fn placement_that_was_made_without_the_ring_stays() {
    let id = |digit: u8| NodeId(u64::from(digit - b'0'));
    let list = |word: &str| word.bytes().map(id).collect();
    let stored: Lists = STORED.split_whitespace().map(list).collect();
    let on_one_host = |id| member(id, (id - 1) % 4, 1, 256);
    let members: Vec<_> = (1..=8).map(on_one_host).collect();
    assert_ne!(first(8, &members[..7], 3), stored);
    assert_eq!(
        propose(bits(8), &members[..7], 3, &stored),
        Ok(stored.clone())
    );

    let joined = propose(bits(8), &members, 3, &stored).expect("proposed");
    let moves = plan(&stored, &joined);
    assert_eq!(moves.len(), 3 * 256 / 8);
    assert!(moves.iter().all(|step| step.to == Some(NodeId(8))));
}
