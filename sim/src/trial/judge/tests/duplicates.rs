//! Writes that a proxy sends twice.

use super::*;

#[test]
fn only_a_value_that_is_no_number_rules_out_an_increment() {
    for (stored, broken) in [("1", Some(Linearizable)), ("1 text", None)] {
        let put = Mutation::Put {
            value: stored.into(),
            attributes: Default::default(),
            ttl_millis: 0,
        };
        let increment = OpRecord {
            outcome: Outcome::of(Status::NotApplied),
            has_own_id: true,
            must_succeed: true,
            ..write(2, Level::Serial, Vec::new(), Mutation::increment(1))
        };
        check(
            &facts(vec![write(1, Level::Serial, Vec::new(), put), increment]),
            broken,
        );
    }
}

#[test]
fn only_a_plain_write_with_a_higher_id_leaves_an_own_id_in_doubt() {
    let fails = Some(Succeeds);
    for (id, put_id, has_own_id, broken) in [
        (1, 2, true, None),
        (3, 2, true, fails),
        (1, 2, false, fails),
        // Only a serial write has a version above its id.
        (0, 1, true, fails),
    ] {
        let overtaken = OpRecord {
            outcome: Outcome::of(Status::OutcomeUnknown),
            op_id: version(id),
            has_own_id,
            must_succeed: true,
            ..write(3, Level::Serial, vec![Condition::Present], value(3, 0))
        };
        let first = OpRecord {
            op_id: version(put_id),
            ..put(2, Level::Quorum)
        };
        check(&facts(vec![first, overtaken]), broken);
    }
}
