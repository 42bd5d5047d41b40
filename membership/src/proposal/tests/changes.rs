//! Changes of the members: how much moves, and whether the rules hold afterwards.

use super::*;

/// Counts the replicas that a member has to copy.
fn copied(old: &Lists, new: &Lists) -> usize {
    plan(old, new).iter().filter(|m| m.to.is_some()).count()
}

/// Counts the replicas that have to be copied at least for these loads.
fn ideal(members: &[Member], old: &Lists, new: &Lists) -> usize {
    let stay = |id: &&NodeId| members.iter().any(|m| m.id == **id);
    let old = count(members, old.iter().flatten().filter(stay));
    let new = loads(members, new);
    new.iter()
        .zip(old)
        .map(|(new, old)| new.saturating_sub(old))
        .sum()
}

/// The largest number of partitions on a member, in terms of the mean by weight.
fn fullest(members: &[Member], lists: &Lists) -> f64 {
    let weight: f64 = members.iter().map(|m| f64::from(m.weight)).sum();
    let total = lists.iter().flatten().count() as f64;
    let share = |m: &Member| total * f64::from(m.weight) / weight;
    let loads = loads(members, lists);
    members
        .iter()
        .zip(loads)
        .map(|(m, load)| load as f64 / share(m))
        .fold(0.0, f64::max)
}

#[test]
#[ignore = "long"]
fn changes_move_little_and_keep_the_balance() {
    for (count, zones) in [(4, 1), (5, 5), (12, 3), (20, 4), (100, 5)] {
        let before = members(count, zones);
        let old = first(12, &before, 3);
        let check = |what: &str, after: &[Member]| {
            let new = propose(bits(12), after, 3, &old).expect("proposed");
            check_apart(after, 3, &new);
            check_primaries(after, &new);
            let (copied, ideal) = (copied(&old, &new), ideal(after, &old, &new));
            let fullest = fullest(after, &new);
            println!("{count} members, {zones} zones, {what}: {copied} of {ideal}, {fullest:.3}");
            assert!(
                copied * 100 <= ideal * 105,
                "{copied} moved, and {ideal} had to"
            );
            // In three zones, each holds a replica of everything, whatever its weight.
            assert!(
                zones == 3 || fullest <= 1.01,
                "the fullest has {fullest} of the mean"
            );
            new
        };
        let joined = members(count + 1, zones);
        check("join", &joined);
        check("leave", &before[1..]);
        let mut heavier = before.clone();
        heavier[1].weight = 192;
        check("weight", &heavier);
        let mut replaced = before.clone();
        replaced[2].id = NodeId(1000);
        let new = check("replacement", &replaced);
        let renamed = |id: &NodeId| {
            if *id == before[2].id {
                NodeId(1000)
            } else {
                *id
            }
        };
        let expected: Lists = old
            .iter()
            .map(|l| l.iter().map(renamed).collect())
            .collect();
        assert_eq!(
            new, expected,
            "the new member gets the partitions of the old one"
        );
    }
}

#[test]
fn nothing_moves_without_a_change() {
    let members = members(17, 4);
    let lists = first(12, &members, 3);
    assert_eq!(propose(bits(12), &members, 3, &lists), Ok(lists));
}

/// Checks that every member gets exactly its quota, whatever the present lists are.
fn check_quotas(members: &[Member], factor: u8, present: &Lists) {
    let mut nodes: Vec<&Member> = members.iter().filter(|m| m.weight > 0).collect();
    nodes.sort_unstable_by_key(|m| m.id);
    let replicas = nodes.len().min(usize::from(factor));
    let mut draft = Draft::new(&nodes, replicas, present.len(), present);
    balance_loads(&mut draft);
    assert_eq!(draft.loads, draft.quotas);
}

#[derive(Clone, Debug)]
enum Change {
    Join { zone: u64, host: u64, weight: u16 },
    Leave(prop::sample::Index),
    Replace(prop::sample::Index),
    Weigh(prop::sample::Index, u16),
    Factor(u8),
}

fn change() -> impl Strategy<Value = Change> {
    let at = any::<prop::sample::Index>;
    prop_oneof![
        (0u64..4, 0u64..3, 1u16..300).prop_map(|(zone, host, weight)| Change::Join {
            zone,
            host,
            weight
        }),
        at().prop_map(Change::Leave),
        at().prop_map(Change::Replace),
        (at(), 0u16..300).prop_map(|(at, weight)| Change::Weigh(at, weight)),
        (1u8..6).prop_map(Change::Factor),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "long"]
    fn any_changes_keep_the_rules(
        shape in prop::collection::vec((0u64..4, 0u64..3, 1u16..300), 1..12),
        factor in 1u8..6,
        changes in prop::collection::vec(change(), 1..8),
    ) {
        let mut factor = factor;
        let mut members: Vec<_> = (1..)
            .zip(shape)
            .map(|(id, (zone, host, weight))| member(id, zone, host, weight))
            .collect();
        let mut lists = first(8, &members, factor);
        for (id, change) in (100..).zip(changes) {
            match change {
                Change::Join { zone, host, weight } => members.push(member(id, zone, host, weight)),
                Change::Leave(at) => drop(members.remove(at.index(members.len()))),
                Change::Replace(at) => {
                    let mut new = members.remove(at.index(members.len()));
                    new.id = NodeId(id);
                    members.push(new);
                }
                Change::Weigh(at, weight) => at.get_mut(&mut members).weight = weight,
                Change::Factor(new) => factor = new,
            }
            if members.iter().all(|m| m.weight == 0) {
                break;
            }
            let new = propose(bits(8), &members, factor, &lists).expect("proposed");
            check_apart(&members, factor, &new);
            check_primaries(&members, &new);
            check_quotas(&members, factor, &lists);
            // Zones, hosts and nodes may each be rounded differently than without a present.
            let fresh = loads(&members, &first(8, &members, factor));
            for (load, fresh) in loads(&members, &new).into_iter().zip(fresh) {
                prop_assert!(load.abs_diff(fresh) <= 3, "{load} instead of {fresh}");
            }
            let (copied, ideal) = (copied(&lists, &new), ideal(&members, &lists, &new));
            // The rules can demand more moves than the loads. In ordinary clusters they do not.
            prop_assert!(2 * copied <= 3 * ideal + 64, "{copied} moved, and {ideal} had to");
            lists = new;
        }
    }
}
