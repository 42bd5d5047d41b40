//! The steps that even out a [`Draft`]: first the replicas by quota, then the primaries by
//! replicas.
//!
//! Most replicas go straight from a node with too much to one with too little. The rest move along
//! shortest paths through other nodes. These are augmenting paths, as in a network flow. The rule
//! for zones and hosts is a tree of bounds, so such paths exist until every node has its quota.

use std::collections::VecDeque;

use super::copysets::smallest_first;
use super::draft::Draft;

/// The move of a partition from one node to another.
#[derive(Clone, Copy)]
struct Step {
    partition: usize,
    from: usize,
    to: usize,
}

/// Moves replicas until every node holds its quota. First come the moves for which nothing has to
/// be copied.
pub(super) fn balance_loads(draft: &mut Draft) {
    let nodes = draft.loads.len();
    for is_free in [true, false] {
        move_directly(draft, is_free);
        let mut held: Vec<Vec<usize>> = vec![Vec::new(); nodes];
        for (partition, list) in draft.lists.iter().enumerate() {
            if !is_free || draft.is_changed(partition) {
                list.iter().for_each(|node| held[*node].push(partition));
            }
        }
        for node in 0..nodes {
            while draft.is_over(node) {
                let Some(path) = replica_path(draft, &held, node, is_free) else {
                    break;
                };
                for step in path {
                    draft.replace(step.partition, step.from, step.to);
                    hand_over(&mut held, step);
                }
            }
        }
    }
}

/// Moves replicas straight from nodes over their quota to nodes below it.
///
/// Free moves, for which nothing has to be copied, follow the ring: each round looks twice as far
/// into the partitions' orders. The others take the smallest copysets first.
fn move_directly(draft: &mut Draft, is_free: bool) {
    let nodes = draft.loads.len();
    let mut short: Vec<usize> = (0..nodes).filter(|node| draft.is_short(*node)).collect();
    let (mut open, mut depth) = if is_free {
        let changed = (0..draft.lists.len()).filter(|it| draft.is_changed(*it));
        (changed.collect(), draft.spread.replicas)
    } else {
        (smallest_first(draft), nodes)
    };
    loop {
        open.retain(|&partition| {
            while let Some(step) = direct_step(draft, partition, &short, depth, is_free) {
                draft.replace(partition, step.from, step.to);
                short.retain(|node| draft.is_short(*node));
            }
            draft.lists[partition].iter().any(|n| draft.is_over(*n))
        });
        if open.is_empty() || depth >= nodes {
            return;
        }
        depth *= 2;
    }
}

/// Returns the move of a partition to the first `short` node among the first `depth` of its order.
/// Of the replicas that are over their quota, the last one in the order gives its place up.
fn direct_step(
    draft: &Draft,
    partition: usize,
    short: &[usize],
    depth: usize,
    is_free: bool,
) -> Option<Step> {
    let over = || draft.lists[partition].iter().filter(|n| draft.is_over(**n));
    over().next()?;
    let givers = |to: usize| {
        over().copied().filter(move |from| {
            (!is_free || draft.moves_freely(partition, *from, to))
                && draft.can_replace(partition, *from, to)
        })
    };
    let can_take = |to: &usize| draft.is_short(*to) && givers(*to).next().is_some();
    // The ring is slow to reach a given node, so it is asked only if there is a choice.
    let mut takers = short.iter().copied().filter(can_take);
    let to = match (takers.next()?, takers.next()) {
        (only, None) if depth >= draft.loads.len() => only,
        _ => draft.order(partition).take(depth).find(can_take)?,
    };
    let mut givers: Vec<usize> = givers(to).collect();
    let mut order = draft.order(partition);
    while givers.len() > 1 {
        let stays = order.next()?;
        givers.retain(|giver| *giver != stays);
    }
    givers.pop().map(|from| Step {
        partition,
        from,
        to,
    })
}

/// Makes each node the primary of its part of what it holds, to within one partition. This moves no
/// data. It only changes the order of the lists.
pub(super) fn balance_primaries(draft: &mut Draft) {
    let nodes = draft.loads.len();
    let mut first: Vec<Vec<usize>> = vec![Vec::new(); nodes];
    for (partition, list) in draft.lists.iter().enumerate() {
        first[list[0]].push(partition);
    }
    let (loads, replicas) = (draft.loads.clone(), draft.spread.replicas);
    let most = |node: usize| loads[node].div_ceil(replicas);
    let least = |node: usize| loads[node] / replicas;
    for node in 0..nodes {
        while first[node].len() > most(node) {
            let path = primary_path(draft, &first, &[node], |n| first[n].len() < most(n));
            if !move_primaries(draft, &mut first, path) {
                break;
            }
        }
    }
    for node in 0..nodes {
        while first[node].len() < least(node) {
            let over: Vec<usize> = (0..nodes).filter(|n| first[*n].len() > least(*n)).collect();
            let path = primary_path(draft, &first, &over, |n| n == node);
            if !move_primaries(draft, &mut first, path) {
                break;
            }
        }
    }
}

/// Returns the shortest path from a node to one that holds less than its quota. If it must be free,
/// nothing has to be copied for it.
fn replica_path(
    draft: &Draft,
    held: &[Vec<usize>],
    node: usize,
    is_free: bool,
) -> Option<Vec<Step>> {
    let nodes = held.len();
    let is_short = |node: usize| draft.is_short(node);
    let step = |from: usize, to: usize| {
        let can_move = |partition: &&usize| {
            (!is_free || draft.moves_freely(**partition, from, to))
                && draft.can_replace(**partition, from, to)
        };
        held[from].iter().find(can_move).map(|partition| Step {
            partition: *partition,
            from,
            to,
        })
    };
    shortest_path(nodes, &[node], is_short, |from, reached| {
        (0..nodes)
            .filter(|to| !reached[*to])
            .filter_map(|to| step(from, to))
            .collect()
    })
}

fn primary_path(
    draft: &Draft,
    first: &[Vec<usize>],
    sources: &[usize],
    is_sink: impl Fn(usize) -> bool,
) -> Option<Vec<Step>> {
    shortest_path(first.len(), sources, is_sink, |from, _| {
        let steps = first[from].iter().flat_map(|partition| {
            draft.lists[*partition].iter().map(|to| Step {
                partition: *partition,
                from,
                to: *to,
            })
        });
        steps.collect()
    })
}

/// Takes the steps of a path. Returns `false` if there is no path.
fn move_primaries(draft: &mut Draft, first: &mut [Vec<usize>], path: Option<Vec<Step>>) -> bool {
    for step in path.iter().flatten() {
        let list = &mut draft.lists[step.partition];
        let place = list.iter().position(|node| *node == step.to);
        list.swap(0, place.expect("a step ends at a replica"));
        hand_over(first, *step);
    }
    path.is_some()
}

fn hand_over(owned: &mut [Vec<usize>], step: Step) {
    let place = owned[step.from].iter().position(|p| *p == step.partition);
    owned[step.from].swap_remove(place.expect("a step starts at an owner"));
    owned[step.to].push(step.partition);
}

/// Searches breadth first from the sources to the first sink. `steps` returns the steps from a
/// node. It may leave out those to nodes that have been reached.
fn shortest_path(
    nodes: usize,
    sources: &[usize],
    is_sink: impl Fn(usize) -> bool,
    steps: impl Fn(usize, &[bool]) -> Vec<Step>,
) -> Option<Vec<Step>> {
    let mut queue: VecDeque<usize> = sources.iter().copied().collect();
    let mut reached = vec![false; nodes];
    sources.iter().for_each(|node| reached[*node] = true);
    let mut step_to: Vec<Option<Step>> = vec![None; nodes];
    while let Some(from) = queue.pop_front() {
        for step in steps(from, &reached) {
            if std::mem::replace(&mut reached[step.to], true) {
                continue;
            }
            step_to[step.to] = Some(step);
            if is_sink(step.to) {
                let mut path: Vec<Step> =
                    std::iter::successors(Some(step), |step| step_to[step.from]).collect();
                path.reverse();
                return Some(path);
            }
            queue.push_back(step.to);
        }
    }
    None
}
