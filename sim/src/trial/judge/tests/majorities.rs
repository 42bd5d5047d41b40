//! Requests that rely on what the majority of a region holds.

use super::*;

#[test]
fn full_disks_hide_only_a_write_that_no_region_has() {
    for (level, held, broken) in [
        (Level::One, Some(1), None),
        (Level::One, Some(2), Some(WritesLast)),
        (Level::One, None, Some(WritesLast)),
        (Level::Quorum, Some(1), Some(WritesLast)),
    ] {
        let mut stale = read(3, Some(1));
        (stale.intent.level, stale.sees_up_to) = (Level::All.into(), held.map(version));
        let ops = vec![put(1, Level::Quorum), put(2, level), stale];
        check(&facts(ops), broken);
    }
}

#[test]
fn a_delete_of_a_map_misses_only_what_its_region_lacks() {
    for (held, is_broken) in [(Some(1), false), (Some(3), true), (None, true)] {
        let mut delete = write(4, Level::Quorum, Vec::new(), Mutation::Delete);
        (delete.intent.level, delete.outcome.version) = (Consistency::Session, version(2));
        delete.sees_up_to = held.map(version);
        let ops = vec![put(1, Level::Quorum), put(3, Level::Quorum), delete];
        let found = Findings::of(&facts(ops)).violations;
        let is_found = found.iter().any(|it| SessionsHold.is_broken_in(&it.what));
        assert_eq!(is_found, is_broken, "{found:#?}");
    }
}
