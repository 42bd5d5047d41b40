//! Reads that cannot write back.

use super::*;

#[test]
fn only_full_disks_hide_a_write_at_one_from_a_read_at_all() {
    for (level, lacked_space, broken) in [
        (Level::One, true, None),
        (Level::One, false, Some(WritesLast)),
        (Level::Quorum, true, Some(WritesLast)),
    ] {
        let mut stale = read(3, Some(1));
        (stale.intent.level, stale.lacked_space) = (Level::All.into(), lacked_space);
        let ops = vec![put(1, Level::Quorum), put(2, level), stale];
        check(&facts(ops), broken);
    }
}
