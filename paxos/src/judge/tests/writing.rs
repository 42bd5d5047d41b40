//! Writes with conditions and limits, and those that change the value that is there.

use dunlin_protocol::{Bound, Edit, Expiry, Manifest, UploadId, WHOLE_LEN};

use super::*;

fn edit(edit: Edit, expiry: Expiry) -> Action {
    write(None, Mutation::Edit { edit, expiry })
}

fn append(bytes: &'static str, max_len: Option<u64>) -> Action {
    let bytes = Bytes::from(bytes);
    edit(Edit::Append { bytes, max_len }, Expiry::Keep)
}

fn expire(ttl_millis: u64) -> Action {
    edit(Edit::Keep, Expiry::After(ttl_millis))
}

fn add_within(by: i64, min: Option<i64>, max: Option<i64>) -> Action {
    edit(Edit::Increment { by, min, max }, Expiry::Keep)
}

/// Checks whether a put proceeds under these conditions.
#[track_caller]
fn check_conditions(conditions: &[Condition], current: &RecordView, want: Result<(), Ending>) {
    let mutation = Mutation::Delete;
    let action = Action::Write {
        conditions: conditions.to_vec(),
        mutation,
    };
    let want = match want {
        Ok(()) => own(Content::Tombstone, Millis::NONE, None),
        Err(ending) => settle(ending, true),
    };
    check(&action, current, STABLE, want);
}

#[test]
fn all_conditions_must_hold() {
    let number = Bound::Number;
    let bytes = |bytes: &'static str| Bound::Bytes(bytes.into());
    let (absent, value) = (RecordView::absent(), |v| Condition::Value(Bytes::from(v)));
    let version = Condition::Version;
    let fails = || Err(failed(at(310)));
    check_conditions(&[Condition::Present], &record("v"), Ok(()));
    check_conditions(&[Condition::Present], &absent, Err(failed(Stamp::ZERO)));
    check_conditions(&[version(at(310)), value("v")], &record("v"), Ok(()));
    check_conditions(&[version(at(310)), value("w")], &record("v"), fails());
    check_conditions(&[version(at(309)), value("v")], &record("v"), fails());
    // Numbers are compared as such.
    check_conditions(&[Condition::Below(number(10))], &record("9"), Ok(()));
    check_conditions(&[Condition::Below(number(9))], &record("9"), fails());
    check_conditions(&[Condition::Above(number(9))], &record("10"), Ok(()));
    check_conditions(&[Condition::Above(number(10))], &record("9"), fails());
    check_conditions(&[Condition::Below(bytes("10"))], &record("9"), fails());
    check_conditions(&[Condition::Above(bytes("10"))], &record("9"), Ok(()));
    let below = Condition::Below(number(1));
    check_conditions(
        std::slice::from_ref(&below),
        &record("v"),
        Err(Ending::NotANumber),
    );
    // A key without a value has none that is in the way.
    let present = Condition::Present;
    check_conditions(std::slice::from_ref(&below), &absent, Ok(()));
    check_conditions(&[below, present], &absent, Err(failed(Stamp::ZERO)));
    // The first condition that cannot hold decides.
    let unknown = no_content("v");
    check_conditions(&[version(at(1)), value("v")], &unknown, fails());
}

#[test]
fn edits_keep_what_they_do_not_change() {
    let attributes = Attributes(vec![("type".into(), "log".into())]);
    let content = |value: &str| Content::Value(value.to_owned().into(), attributes.clone());
    let log = with("ab", |r| {
        (r.head.expires_at, r.content) = (Millis(2000), Some(content("ab")));
    });
    let longer = || content("abc");
    check(
        &append("c", None),
        &log,
        STABLE,
        own(longer(), Millis(2000), Some(3)),
    );
    check(
        &append("c", Some(3)),
        &log,
        TRIED,
        own(longer(), Millis(2000), Some(3)),
    );
    let new = || Content::value("c");
    let absent = RecordView::absent();
    check(
        &append("c", None),
        &absent,
        PLAIN,
        own(new(), Millis::NONE, Some(1)),
    );
    check(
        &append("c", None),
        &expired("ab"),
        STABLE,
        own(new(), Millis::NONE, Some(1)),
    );
    check(
        &append("c", None),
        &no_content("ab"),
        STABLE,
        Judgement::Incomplete,
    );
    let appending = |expiry| {
        let (bytes, max_len) = ("c".into(), None);
        edit(Edit::Append { bytes, max_len }, expiry)
    };
    let (if_new, after) = (Expiry::IfNew(5), Expiry::After(5));
    check(
        &appending(if_new),
        &log,
        STABLE,
        own(longer(), Millis(2000), Some(3)),
    );
    check(
        &appending(after),
        &log,
        STABLE,
        own(longer(), Millis(OP + 5), Some(3)),
    );
    for expiry in [if_new, after] {
        check(
            &appending(expiry),
            &absent,
            PLAIN,
            own(new(), Millis(OP + 5), Some(1)),
        );
    }
    // The expiry alone.
    check(
        &expire(5),
        &log,
        STABLE,
        own(content("ab"), Millis(OP + 5), None),
    );
    check(
        &expire(0),
        &log,
        STABLE,
        own(content("ab"), Millis::NONE, None),
    );
    check(
        &expire(5),
        &absent,
        STABLE,
        settle(failed(Stamp::ZERO), true),
    );
}

#[test]
fn limits_are_checked_before_anything_changes() {
    let fails = || settle(failed(at(310)), true);
    check(&append("bc", Some(2)), &record("a"), STABLE, fails());
    let never = never(Content::value("a"), Millis::NONE, failed(at(310)));
    check(&append("bc", Some(2)), &record("a"), TRIED, never);
    let sum = |sum: i64| own(Content::value(sum.to_string()), Millis::NONE, Some(sum));
    check(&add_within(-3, Some(0), None), &record("3"), STABLE, sum(0));
    check(
        &add_within(-4, Some(0), None),
        &record("3"),
        STABLE,
        fails(),
    );
    check(
        &add_within(7, None, Some(10)),
        &record("3"),
        STABLE,
        sum(10),
    );
    check(
        &add_within(8, None, Some(10)),
        &record("3"),
        STABLE,
        fails(),
    );
    let below_zero = settle(failed(Stamp::ZERO), true);
    check(
        &add_within(-1, Some(0), None),
        &RecordView::absent(),
        STABLE,
        below_zero,
    );
    // No append makes a value that a put would store in chunks.
    let large = |len| {
        with("", |r| {
            (r.head.value_len, r.content) = (len as u32, Some(Content::value(vec![b'a'; len])));
        })
    };
    let too_large = || settle(Ending::TooLarge, true);
    let whole = Content::value(vec![b'a'; WHOLE_LEN]);
    let fits = own(whole, Millis::NONE, Some(WHOLE_LEN as i64));
    check(&append("a", None), &large(WHOLE_LEN - 1), STABLE, fits);
    check(&append("a", None), &large(WHOLE_LEN), STABLE, too_large());
    let manifest = Manifest::new(UploadId(1), 1024, 2000, [0; 32], &[[0; 32]; 2]);
    let manifest = manifest.expect("it is sound");
    let chunked = with("", |r| {
        r.head.chunked_len = Some(2000);
        r.content = Some(Content::Chunked(manifest, Attributes::default()));
    });
    check(&append("a", None), &chunked, STABLE, too_large());
    check(&append("a", Some(1)), &chunked, STABLE, fails());
    check(&add(1), &chunked, STABLE, settle(Ending::NotANumber, true));
    let below = Condition::Below(Bound::Bytes("a".into()));
    check_conditions(&[below], &chunked, Err(Ending::TooLarge));
}

#[test]
fn absent_and_a_version_name_a_tombstone() {
    let deleted = with("", |r| {
        (r.head.tombstone, r.content) = (true, Some(Content::Tombstone))
    });
    let (own, other) = (
        Condition::Version(deleted.head.version),
        Condition::Version(at(1)),
    );
    check_conditions(&[Condition::Absent, own.clone()], &deleted, Ok(()));
    check_conditions(&[own.clone(), Condition::Absent], &deleted, Ok(()));
    check_conditions(
        &[Condition::Absent, other],
        &deleted,
        Err(failed(Stamp::ZERO)),
    );
    check_conditions(
        std::slice::from_ref(&own),
        &deleted,
        Err(failed(Stamp::ZERO)),
    );
    let live = record("a");
    check_conditions(
        &[Condition::Absent, own],
        &live,
        Err(failed(live.head.version)),
    );
}

#[test]
fn p3_another_operation_under_the_same_id_is_seen_whatever_its_kind() {
    let reused = || settle(Ending::Reused, true);
    let absent = || cas(Condition::Absent);
    check(&absent(), &made_by_op("w"), TRIED, reused());
    check(&add(1), &made_by_op("x"), TRIED, reused());
    check(&append("b", None), &made_by_op("a"), TRIED, reused());
    let deleted = with("", |r| {
        (r.head.op_id, r.head.tombstone, r.content) = (at(OP), true, Some(Content::Tombstone));
    });
    for action in [append("", None), add(1), expire(0), absent()] {
        check(&action, &deleted, TRIED, reused());
    }
    check(
        &append("b", None),
        &made_by_op("ab"),
        TRIED,
        settle(applied(at(310), Some(2), Millis::NONE), true),
    );
}
