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
