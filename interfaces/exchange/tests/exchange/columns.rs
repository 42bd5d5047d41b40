//! Unnamed and repeated columns, and templates for keys.

use std::io::Cursor;

use super::{check, named};
use dunlin_exchange::{Header, KeyTemplate, ReadOptions, Reader, TemplateError};

fn templated(template: &str, value: &str) -> ReadOptions {
    let mut options = named("", value);
    options.key_template = Some(template.parse().expect("a template"));
    options
}

#[test]
fn the_index_of_a_data_frame_can_be_the_key() {
    for key in ["column 1", "Column 1", "1", "", "Unnamed: 0"] {
        for header in [Header::Sniffed, Header::Line(1)] {
            let mut options = ReadOptions::default();
            (options.key, options.header) = (Some(key.to_owned()), header);
            let rows = [
                r#"0={"column 1":"0","x":"1,5"}"#,
                r#"1={"column 1":"1","x":""}"#,
            ];
            check(";x\n0;1,5\n1;\n", &options, &rows);
            options.value = Some("y".to_owned());
            check("\"\",x,y\n0,1,a\n1,,b\n", &options, &["0=a", "1=b"]);
        }
    }
    let index = named("column 1", "column 2");
    check(",0,1\n0,a,b\n", &index, &["0=a"]);
    check("Title,,\n,x,y\n0,a,b\n", &index, &["note line 2..", "0=a"]);
    check(
        "a,1\n,2\n",
        &index,
        &["stop line 1: this row may be the header, or data.."],
    );
    check(
        ",,0\na,b,1\n",
        &templated("{column 1}/{column 2}", "0"),
        &["a/b=1"],
    );
    let mut row_names = named(" ", "y");
    row_names.header = Header::Line(1);
    check("x,y\na,1,2\n", &row_names, &["a=2"]);
    check(",y\na,1,5\n", &row_names, &["bad line 2: it has 3 cells.."]);
    check(
        "x,y\n1,2\n",
        &row_names,
        &["stop line 1: there is no column ``.."],
    );
}

#[test]
fn empty_and_repeated_names_lose_no_cell() {
    let (whole, note) = (named("k", ""), "note line 1: a repeated name..");
    let file = "k,v,\na,1,2\nb,3,\n";
    check(
        file,
        &whole,
        &[
            r#"a={"k":"a","v":"1","column 3":"2"}"#,
            r#"b={"k":"b","v":"3"}"#,
        ],
    );
    check(
        file,
        &named("k", "v"),
        &["note line 2: `2` is in the unnamed..", "a=1", "b=3"],
    );
    check(file, &named("k", "column 3"), &["a=2", "b="]);
    check(
        "k,,column 2\na,1,2\n",
        &whole,
        &[r#"a={"k":"a","column 2.1":"1","column 2":"2"}"#],
    );
    let file = "k,v,v,v.1\na,1,2,3\n";
    check(
        file,
        &whole,
        &[note, r#"a={"k":"a","v":"1","v.2":"2","v.1":"3"}"#],
    );
    check(file, &named("k", "v"), &[note, "a=1"]);
    check(file, &named("v.2", "k"), &["2=a"]);
}

#[test]
fn a_template_builds_keys() {
    let options = templated("user:{org}:{ id }", "v");
    let expected = [
        "user:a:007=1",
        "bad line 3: the key `Org` is empty",
        "note line 4: `a:b` contains the separator..",
        "user:a:b:9=3",
    ];
    check("id,Org,v\n007,a,1\n8,,2\n9,a:b,3\n", &options, &expected);
    check(
        "id,v\n7,1\n",
        &options,
        &["stop line 1: there is no column `org`.."],
    );
    check(
        r#"{"id":7,"org":"{id}","v":1}"#,
        &options,
        &["user:{id}:7=1"],
    );
    check(
        r#"{"id":7,"org":null,"v":1}"#,
        &options,
        &["bad line 1: `org` is null"],
    );
    let mut numbered = templated("{{{2}}}ä{1}", "1");
    numbered.header = Header::Absent;
    check("a,b\n", &numbered, &["{b}äa=a"]);
    for (text, error) in [
        ("{{id}}", TemplateError::Constant),
        ("a{}", TemplateError::EmptyPlaceholder),
        ("{a:{b}", TemplateError::UnmatchedBrace),
        ("{a}}", TemplateError::UnmatchedBrace),
    ] {
        assert_eq!(text.parse::<KeyTemplate>(), Err(error));
    }
}

#[test]
fn a_template_changes_only_the_keys_of_an_export() {
    let file = "key,value,key_hex,value_hex,attributes,expires_at_millis,offset,value_len\n\
                ,a,ff,,{\"a\":\"1\"},1800000000000,0,2\n,,ff,00,,,1,2\n";
    let items = |file: String, options| {
        Vec::from_iter(Reader::new(Cursor::new(file), &options).expect("an export"))
    };
    let renamed = items(file.to_owned(), templated("a{key}", ""));
    assert_eq!(renamed, items(file.replace(",ff", ",61ff"), named("", "")));
}
