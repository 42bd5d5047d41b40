//! CSV and its relatives, as people save them.

use std::io::Cursor;

use super::{check, named, saved};
use dunlin_exchange::{Encoding, Header, ReadOptions, Reader};

#[test]
fn a_table_is_the_same_however_it_was_saved() {
    let expected = [
        r#"007={"id":"007","name":"Zoë \"Z\" 🐦","note":"a,b;c\nd"}"#,
        r#"8={"id":"8","name":"'=1+1","note":""}"#,
    ];
    let clean = "id¦name¦note\n007¦\"Zoë \"\"Z\"\" 🐦\"¦\"a,b;c\nd\"\n\n¦¦\n8¦'=1+1¦\n";
    for delimiter in [",", ";", "\t", "|"] {
        for file in saved(&clean.replace('¦', delimiter)) {
            check(file, &named("id", ""), &expected);
        }
    }
}

#[test]
fn the_header_is_found() {
    let title = "note line 3: this is the header. The row above it is left out";
    for (file, note) in [
        ("Prices, May\n\nid;price\na;1,5\nb;2,5\n", Some(title)),
        ("id;\n;\nid;price\na;1,5\nb;2,5\n", Some(title)),
        ("sep=:\nid:price\na:1,5\nb:2,5\n", None),
        (" ID ;Price\na;1,5\nb;2,5\n", None),
        (
            "id; price; x\na; 1,5;\"y\"\nb; 2,5; z\n",
            Some("note line 1: the spaces.."),
        ),
        ("id;price;;\na;1,5;;\nb;2,5\n", None),
        ("id;price\na;1,5;\nb;2,5;\n", None),
        (";id;price\n0;a;1,5\n1;b;2,5\n", None),
        (
            "id, price\na, \"1,5\"\nb, \"2,5\"\n",
            Some("note line 1: the spaces.."),
        ),
    ] {
        let expected: Vec<_> = note.into_iter().chain(["a=1,5", "b=2,5"]).collect();
        check(file, &named("id", "price"), &expected);
    }
    let joined = "id,n\na,1\n\u{feff}id,n\nb,2\n";
    check(
        joined,
        &named("id", "n"),
        &["a=1", "note line 3: the header is repeated..", "b=2"],
    );
    check("id\na b\n", &named("id", ""), &[r#"a b={"id":"a b"}"#]);
    check("Key,Value\na,1\n", &named("", ""), &["a=1"]);
}

#[test]
fn options_say_what_cannot_be_sniffed() {
    let with = |change: fn(&mut ReadOptions)| {
        let mut options = named("k", "v");
        change(&mut options);
        options
    };
    let latin = b"k,v\na,\xe4\x80\nb,2\n";
    check(
        latin,
        &with(|_| ()),
        &["bad line 2: it has bytes that are not text..", "b=2"],
    );
    check(
        latin,
        &with(|o| o.encoding = Encoding::named("cp1252")),
        &["a=ä€", "b=2"],
    );
    check(
        b"k\0,\0v\0\n\0a\0,\0\0\xd8\n\0",
        &with(|_| ()),
        &["bad line 2: it has bytes.."],
    );
    check("k v\na 1\n", &with(|o| o.delimiter = Some(b' ')), &["a=1"]);
    check(
        "k\tv\na\t\"1\" x\n",
        &with(|o| o.ignores_quotes = true),
        &["a=\"1\" x"],
    );
    check("k,v\n a ,1\n", &with(|o| o.trims = true), &["a=1"]);
    check(
        "k,v\nv,k\n1,a\n",
        &with(|o| o.header = Header::Line(2)),
        &["note line 2..", "a=1"],
    );
    let mut numbered = named("2", "1");
    numbered.header = Header::Absent;
    check("1;a\n2,5;b\n", &numbered, &["a=1", "b=2,5"]);
    check(
        "1,5;a\n2,5;b\n",
        &numbered,
        &["stop both `,` and `;` may separate.."],
    );
}

#[test]
fn nothing_is_misread_silently() {
    let cases: &[(&str, &[&str])] = &[
        (
            "a,1,2\nb,2\n",
            &["bad line 2: it has 3 cells instead of 2..", "b=2"],
        ),
        ("a,1,\nb,2\n", &["bad line 2: it has 3 cells..", "b=2"]),
        (
            "a\nb,2\n",
            &["bad line 2: it has 1 cell instead of 2", "b=2"],
        ),
        (
            ",1\nb,5\" disk\n",
            &["bad line 2: the key `k` is empty", "b=5\" disk"],
        ),
        (
            "a,\"1\"x\nb,2\n",
            &["bad line 2: cell 2 has text after..", "b=2"],
        ),
        (
            "a,1\nb,\"2\nc,3\n",
            &[
                "a=1",
                "stop line 3: a quote opens here and is never closed..",
            ],
        ),
        (
            "a,\"1\nb,2\nc,\"3\"\n",
            &["stop line 2: a quote opens here, and seems not to be.."],
        ),
        (
            "a,\"1\nb,2\"\n",
            &["note line 2: a quoted cell runs to line 3..", "a=1\nb,2"],
        ),
        ("a,\"1\n2\"\nb\n", &["a=1\n2", "bad line 4.."]),
        (
            "a ,1\nb ,2\n",
            &[
                "note line 2: `a ` is stored with the white space..",
                "a =1",
                "b =2",
            ],
        ),
        (
            "1.23457E+11,1\n",
            &["note line 2: `1.23457E+11` looks like..", "1.23457E+11=1"],
        ),
        (
            "Total,3\n",
            &["note line 2: the row `Total` may be a sum..", "Total=3"],
        ),
        ("a,\0\n", &["bad line 2: it has a zero byte.."]),
    ];
    for (rows, expected) in cases {
        check(format!("k,v\n{rows}"), &named("k", "v"), expected);
    }
    check(
        "a,b\n1,2\nk,4\n",
        &named("k", ""),
        &["stop line 3: this row names the columns.."],
    );
    check(
        "key,value,version\na,1,3\n",
        &named("", ""),
        &["bad line 2: `3` is not a Dunlin version.."],
    );
    check(
        "key,value,Value\n",
        &named("", ""),
        &["stop line 1: two columns are called `value`.."],
    );
    check(
        "Title\na;b\n1;2\n",
        &named("k", ""),
        &["stop line 2: there is no column `k`, only `a`, `b`.."],
    );
    check(
        "key,value,size\n",
        &named("", ""),
        &["stop line 1: `size` is not a field of an export.."],
    );
}

#[test]
fn only_an_export_loses_its_apostrophes() {
    let own = named("", "");
    check(
        "key,value,key_hex,value_hex\n'007,''x,,\n",
        &own,
        &["007='x"],
    );
    check(
        "key,value\n'007,''x\n",
        &own,
        &["note line 2: `'007` keeps..", "'007=''x"],
    );
    check(
        "k,v\n'007,\"=\"\"1\"\"\"\n",
        &named("k", "v"),
        &["'007==\"1\""],
    );
}

#[test]
fn a_header_in_doubt_must_be_named() {
    let doubt = "stop line 1: `1` may be the number of a column..";
    check("1,Ada\n2,Bob\n3,Cy\n", &named("1", ""), &[doubt]);
    check("n,2026\n1,a\n", &named("2026", "n"), &["a=1"]);
    let titled = "Datum;26.12.2026\n\nDatum;Betrag\n01.12.;5\n";
    let mut options = named("Datum", "");
    check(
        titled,
        &options,
        &["stop line 1: both this row and line 3.."],
    );
    options.header = Header::Line(3);
    check(titled, &options, &["note line 3..", "01.12.={.."]);
}

#[test]
fn an_export_is_not_misread_by_named_columns() {
    let table = "key,value,key_hex,value_hex,attributes,expires_at_millis\n\
                 key,value,,,\"{\"\"a\"\":\"\"1\"\"}\",1800000000000\nb,,,32,,\n";
    let lines = r#"{"key":"key","value":"value","attributes":{"a":"1"},"version":"V"}
                   {"key":"b","value_hex":"32","expires_at_millis":1800000000000,"version":"V"}"#;
    for file in [table, &lines.replace('V', "01M82BZ73Q0000000000000003")] {
        let items = |options| {
            let reader = Reader::new(Cursor::new(file.to_owned()), &options);
            reader.expect("an export").collect::<Vec<_>>()
        };
        assert_eq!(items(named("key", "value")), items(named("", "")));
        check(file, &named("key", "value"), &["key=value", "b=2"]);
        let swapped = ["note line..", "value=key", "bad line.."];
        check(file, &named("value", "key"), &swapped);
    }
    let other = "bad line 2: this row of an export has `value` instead of `value_hex`..";
    check(
        table,
        &named("key", "value_hex"),
        &[other, "note line 3..", "b=32"],
    );
}
