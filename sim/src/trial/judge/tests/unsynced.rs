//! Plain writes that are synced late.

use super::*;

#[test]
fn a_loss_of_power_takes_only_plain_writes_that_were_not_synced() {
    for (level, since, broken) in [
        (Level::Quorum, 4, None),
        (Level::Quorum, 6, Some(WritesLast)),
        (Level::Serial, 4, Some(WritesLast)),
    ] {
        let mut facts = facts(vec![put(1, level), put(5, level), read(9, Some(1))]);
        facts.unsynced.push(at(since)..at(7));
        check(&facts, broken);
    }
}

#[test]
fn a_key_syncs_its_plain_writes_unless_its_serial_record_may_be_lost() {
    for (serial_at, broken) in [(1, Some(Linearizable)), (7, None), (25, Some(Linearizable))] {
        let mut ops = vec![put(serial_at, Level::Serial)];
        ops.extend([30, 35].map(|it| put(it, Level::Quorum)));
        ops.extend([read(31, Some(30)), read(39, Some(30))]);
        ops.sort_by_key(|it| it.invoked);
        let mut facts = facts(ops);
        facts.keys[0].losses.push(loss(true, 5));
        facts.unsynced.push(at(34)..at(37));
        check(&facts, broken);
    }
}
