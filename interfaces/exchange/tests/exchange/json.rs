//! JSON Lines and its relatives, as people save them and as Dunlin prints them.

use std::io::Cursor;
use std::time::Duration;

use dunlin_protocol::Millis;

use super::{check, named, saved};
use dunlin_exchange::{Expiry, Item, Reader};

#[test]
fn objects_are_the_same_however_they_were_saved() {
    let rows = [
        r#"{"id":12345678901234567890123,"n":[1.10,"ä \"}\\"]}"#,
        r#"{"id":"b","n":{}}"#,
    ];
    let expected = [
        format!("12345678901234567890123={}", rows[0]),
        format!("b={}", rows[1]),
    ];
    let indented = rows.map(|row| row.replacen('{', "{\n  ", 1).replacen(',', ",\n  ", 1));
    for text in [
        rows.join("\n"),
        rows.join("\n\n \n"),
        rows.join(",\n"),
        rows.join(""),
        rows.join("\n").replace('ä', "\\u00e4"),
        format!("[{}]", rows.join(", ")),
        indented.join("\n"),
        format!("[\n{}\n]", indented.join(",\n")),
    ] {
        for file in saved(&format!("{text}\n")) {
            check(file, &named("id", ""), &[&expected[0], &expected[1]]);
        }
    }
}

#[test]
fn a_bad_row_costs_no_other_one() {
    for (row, cause) in [
        (r#"{"k":"x","v":"1}"#, "the object lacks a closing quote.."),
        (r#"{"k":"x","v":{"#, "the object lacks a closing quote.."),
        (
            r#"{"k":"x","v":1},"w":2}"#,
            "it is not valid JSON: trailing characters..",
        ),
        (
            r#"{"k":"x","v":NaN}"#,
            "it is not valid JSON: expected value at byte 14 of the row. JSON has no NaN or Infinity: write null or a string",
        ),
        (r#"{"k":"x","k":"y","v":1}"#, "`k` appears twice"),
        (r#"{"k":"x","v":null}"#, "`v` is null"),
        (
            r#"{"k":[1],"v":1}"#,
            "the key `k` must be a string or a whole number",
        ),
        (
            r#"{"k":"x","v":"\ud800"}"#,
            "`v` has half of a surrogate pair",
        ),
        (
            r#"{"K":"x","v":1}"#,
            "there is no field `k`. The row has `K`, `v`",
        ),
        (
            r#"{"k":1.0,"v":1}"#,
            "the key `k` must be a string or a whole number",
        ),
        ("[1,2]", "it is not a JSON object"),
        (
            "# a {comment",
            "it is a comment, not a JSON object: remove it",
        ),
    ] {
        let file = format!("{{\"k\":\"a\",\"v\":1}}\n{row}\n{{\"k\":\"b\",\"v\":[2, 3]}}\n");
        check(
            file,
            &named("k", "v"),
            &["a=1", &format!("bad line 2: {cause}"), "b=[2,3]"],
        );
    }
    check(
        "[{\"k\":1,\"v\":1},\n2,\n",
        &named("k", "v"),
        &["1=1", "bad line 2..", "stop line 1: the list has no end.."],
    );
}

#[test]
fn the_lists_of_dunlin_are_read() {
    let a = r#"{"key":"a","version":"01M82BZ73Q0000000000000003","value_len":1,"value":"1"}"#;
    let failed = r#""code":"UNAVAILABLE","message":"too few","cursor":"x""#;
    let stop =
        "stop line 2: the list is incomplete, because it has failed with UNAVAILABLE: too few";
    let cases: &[(String, &[&str])] = &[
        (
            format!(r#"{{"entries":[{a},{a}],"count":2,"code":"OK","message":""}}"#),
            &["a=1", "a=1"],
        ),
        (
            format!("{{\n  \"entries\": [{a}],{failed}}}"),
            &["a=1", stop],
        ),
        (format!(r#"{{"entries":[{a}]}}{{"entries":[]}}"#), &["a=1"]),
        (
            format!(r#"{{"entries":[{a}],"cursor":"x"}}"#),
            &["a=1", "note line 1: the list is only a page.."],
        ),
        (
            format!(r#"{{"entries":[{a}]"#),
            &["a=1", "stop line 1: the row has no end.."],
        ),
        (format!("{a}\n{{\"complete\":true,\"count\":1}}"), &["a=1"]),
        (format!("{a}\n{{\"status\":503,{failed}}}"), &["a=1", stop]),
        (
            r#"{"op":"put","key_hex":"6A","value_base64":"Pz8_"}"#.into(),
            &["j=???"],
        ),
        (
            r#"{"op":"delete","key":"a"}"#.into(),
            &["bad line 1: `op` is `delete`.."],
        ),
        (
            r#"{"key":"a","value_omitted":true}"#.into(),
            &["bad line 1: the list has left.."],
        ),
        (
            r#"{"key":"a","value_len":1}"#.into(),
            &["bad line 1: there is no `value`"],
        ),
        (
            r#"{"key":"a","value_hex":"6"}"#.into(),
            &["bad line 1: `value_hex` has a wrong.."],
        ),
        (
            r#"{"key":"a","value":"1","value_hex":"31"}"#.into(),
            &["bad line 1: it has both.."],
        ),
        (
            r#"{"key":"a","value":"1","size":1}"#.into(),
            &["bad line 1: `size` is not a field.."],
        ),
        (
            r#"{"key":"a","value":"","expires_at_millis":1800000000}"#.into(),
            &["bad line 1: `expires.."],
        ),
    ];
    for (file, expected) in cases {
        check(file, &named("", ""), expected);
    }
}

#[test]
fn a_value_that_lacks_a_part_is_one_bad_row() {
    let file = |len: u64, offsets: &[u64]| {
        let part = |at| format!(r#"{{"key":"a","offset":{at},"value_len":{len},"value":"x"}}"#);
        let parts: Vec<_> = offsets.iter().map(part).collect();
        parts.join("\n") + "\n{\"key\":\"b\",\"value\":\"2\"}"
    };
    let (own, short) = (named("", ""), "bad line 1: the value of `a` ends after..");
    check(file(3, &[0, 1, 2]), &own, &["a=xxx", "b=2"]);
    check(file(4, &[0, 2, 3]), &own, &[short, "b=2"]);
    check(
        file(3, &[1, 2]),
        &own,
        &["bad line 1: the value of `a` lacks its beginning", "b=2"],
    );
    check(
        file(1 << 30, &[0, 1]),
        &own,
        &["a=x", "part of 1", short, "b=2"],
    );
    check(
        file(2, &[0]),
        &named("key", "offset"),
        &[
            "bad line 1: it is a part..",
            "bad line 2: there is no field..",
        ],
    );
    check(file(2, &[0, 1]), &named("key", "value"), &["a=xx", "b=2"]);
}

#[test]
fn a_time_to_live_is_for_rows_that_name_none() {
    let (second, hour) = (Duration::from_secs(1), Duration::from_secs(3600));
    let at = Expiry::At(Millis(1_800_000_000_000));
    for (more, alone, with_ttl) in [
        ("", Expiry::Unnamed, Expiry::After(hour)),
        (
            r#","version":"01M82BZ73Q0000000000000003""#,
            Expiry::Never,
            Expiry::After(hour),
        ),
        (r#","ttl":"never""#, Expiry::Never, Expiry::Never),
        (
            r#","ttl":"1s""#,
            Expiry::After(second),
            Expiry::After(second),
        ),
        (r#","expires_at_millis":1800000000000"#, at, at),
    ] {
        for (ttl, expected) in [(None, alone), (Some(hour), with_ttl)] {
            let file = Cursor::new(format!(r#"{{"key":"a","value":""{more}}}"#));
            let mut options = named("", "");
            options.ttl = ttl;
            let item = Reader::new(file, &options).expect("JSON").next();
            assert!(
                matches!(item, Some(Ok(Item::Row(1, row))) if row.expiry == expected),
                "{more}"
            );
        }
    }
}
