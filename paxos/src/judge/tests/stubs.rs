//! What operations make of a stub.

use super::*;

/// The stub of a plain value that operation `op` wrote. By [`NOW`], the value still lives.
fn stub(op: u64) -> RecordView {
    Record::plain(at(op), Content::Tombstone, Millis(NOW.0 + 1)).into()
}

#[test]
fn the_end_of_a_stub_is_decided_whatever_the_time() {
    check(&READ, &stub(300), PLAIN, ends(Reply::Record, None));
    let absent = Reply::Fixed(failed(Stamp::ZERO));
    let present = cas(Condition::Present);
    check(&present, &stub(300), PLAIN, ends(absent, None));
}

#[test]
fn a_retry_knows_the_stub_of_its_own_value() {
    let applied = applied(at(OP), None, Millis(OP + 50));
    check(&put("v"), &stub(OP), TRIED, settle(applied, true));
    let delete = write(None, Mutation::Delete);
    check(&delete, &stub(OP), TRIED, settle(Ending::Reused, true));
}
