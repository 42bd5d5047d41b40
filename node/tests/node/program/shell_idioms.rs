//! What people type in their first hour: pipes, several keys, options by other names.

use dunlin_client::Stamp;

use super::Home;

#[test]
fn values_come_from_pipes_and_go_into_them() {
    let home = Home::new();
    let dev = home.dev(1);
    home.pipe("hello\n", "put piped").expect(0);
    assert_eq!(home.dunlin("get piped").expect(0).text(), "hello\n");
    let missing = home.dunlin("put piped").expect(2);
    assert!(missing.err.contains("pipe it in"), "{}", missing.err);

    home.pipe("streamed", "cp - dunlin://default/a/b").expect(0);
    assert_eq!(
        home.dunlin("cp dunlin://default/a/b -").expect(0).text(),
        "streamed"
    );
    let copied = home.dunlin("cp dunlin://default/a/b - -o json").expect(0);
    assert_eq!(copied.json()["value"], "streamed");
    home.dunlin("cp dunlin://default/none -").expect(3);

    home.dunlin("put n -5").expect(0);
    home.dunlin("cas n -6 --if-value -5").expect(0);
    assert_eq!(home.dunlin("incr n -1").expect(0).text(), "-7\n");
    let help = home.dunlin("put n -hello").expect(2);
    assert!(help.text().is_empty(), "{}", help.text());
    assert_eq!(home.dunlin("get n").expect(0).text(), "-7");
    dev.stop();
}

#[test]
fn values_are_changed_without_a_read() {
    let home = Home::new();
    let dev = home.dev(3);
    for (line, code) in [
        ("put record 9", 0),
        ("put record 10 --if-greater", 0),
        ("put record 9 --if-greater", 4),
        ("put record 9 --if-after", 0),
        ("put record x --if-greater", 2),
        ("put record 1 --if-absent", 4),
        ("incr pens 3 --ttl-if-new 1h", 0),
        ("incr pens -4 --min 0", 4),
        ("incr pens -3 --min 0 --if-value 3", 0),
        ("append log ab --max-len 3", 0),
        ("append log cd --max-len 3", 4),
        ("expire log 1h", 0),
        ("expire log never --if-value ab", 0),
        ("expire none 1h", 4),
        ("delete log --if-value a", 4),
        ("delete log --if-value ab", 0),
        ("delete log --if-present", 4),
    ] {
        home.dunlin(line).expect(code);
    }
    assert_eq!(home.pipe("12345", "append log").expect(0).text(), "5\n");
    let put = home.dunlin("put plain 1 --receipt").expect(0);
    let told = "receipt: quorum, ";
    assert!(put.err.starts_with(told) && put.err.contains(" of 3 replicas, 1 round trip, "));
    let got = home.dunlin("get plain --receipt --json").expect(0).json();
    assert_eq!(got["receipt"]["round_trips"], 1);
    let failed = home.dunlin("incr plain --max 1 --receipt --json").expect(4);
    assert_eq!(failed.json()["receipt"]["level"], "serial");
    assert_eq!(home.dunlin("get pens").expect(0).text(), "0");
    dev.stop();
}

#[test]
fn a_write_with_an_id_of_its_own_takes_effect_once() {
    let home = Home::new();
    let dev = home.dev(3);
    // A version contains the time.
    let version = home.dunlin("put now 1").expect(0).text().trim().to_owned();
    let time = version.parse::<Stamp>().expect("a version").wall().0;
    let uuid = |n: u8| {
        format!(
            "{:08x}-{:04x}-7000-8000-{n:012x}",
            time >> 16,
            time & 0xffff
        )
    };
    let (one, two) = (uuid(1), uuid(2));
    for _ in 0..2 {
        let sum = home.dunlin(&format!("incr n 5 --op-id {one}")).expect(0);
        assert_eq!(sum.text(), "5\n");
    }
    let put = || home.dunlin(&format!("put a 1 --op-id {two}")).expect(0);
    let version = put().text().to_owned();
    assert_eq!(put().text(), version);
    let reused = home.dunlin(&format!("put a 2 --op-id {two}")).expect(7);
    assert!(reused.err.contains("OP_ID_REUSED"), "{}", reused.err);
    let outcome = home.dunlin(&format!("outcome a {two}")).expect(0);
    assert_eq!(outcome.text(), format!("applied {version}"));
    dev.stop();
}

#[test]
fn several_keys_are_deleted_at_once() {
    let home = Home::new();
    let dev = home.dev(1);
    let keys = || home.dunlin("ls --keys-only -o json").expect(0).json()["count"].clone();
    for key in ["a", "b", "c", "p:1", "p:2", "p:3"] {
        home.dunlin(&format!("put {key} 1")).expect(0);
    }
    assert_eq!(home.dunlin("del a b").expect(0).text(), "deleted 2 keys\n");
    let told = home.dunlin("delete c missing --json").expect(0).json();
    assert_eq!((&told["code"], &told["deleted"]), (&"OK".into(), &2.into()));
    let refused = home.dunlin("delete --prefix p:").expect(2);
    assert!(refused.err.contains("--yes"), "{}", refused.err);
    assert_eq!(keys(), 3);
    // Each key that cannot be deleted is named.
    let failed = home.dunlin("delete p:1 p:2 --level 3 --json").expect(2);
    assert!(failed.err.contains("`p:1`") && failed.err.contains("`p:2`"));
    let told = failed.json();
    assert_eq!((&told["deleted"], &told["failed"]), (&0.into(), &2.into()));
    assert_eq!(told["errors"][0]["code"], "INVALID_LEVEL");
    let deleted = home.dunlin("delete --prefix p: --yes").expect(0);
    assert_eq!(deleted.text(), "deleted 3 keys\n");
    assert_eq!(keys(), 0);
    dev.stop();
}

#[test]
fn empty_variables_count_as_unset() {
    let home = Home::new();
    let run = |variable: &str, line: &str| {
        let mut program = home.program();
        let output = program.env(variable, "").args(line.split(' ')).output();
        super::Ran::from(output.expect("it runs"))
    };
    let get = run("DUNLIN_CONTEXT", "get a").expect(5);
    assert!(
        get.err.contains("start one with `dunlin dev`"),
        "{}",
        get.err
    );
    let serve = run("DUNLIN_CONFIG", "serve").expect(2);
    assert!(serve.err.contains("--config"), "{}", serve.err);
}

#[test]
fn the_shell_runs_commands_from_a_pipe() {
    let home = Home::new();
    home.pipe("get a\n", "shell").expect(5);
    let dev = home.dev(1);
    let script = "\
# Words are quoted as in other shells.
put 'two words' \"two
lines\" --json
incr n 5
get none
dunlin incr n
put n
nonsense
get 'two words'";
    let ran = home.pipe(script, "shell").expect(3);
    let lines: Vec<_> = ran.text().lines().collect();
    assert!(lines[0].contains("\"code\":\"OK\""), "{lines:?}");
    assert_eq!(lines[1..], ["5", "6", "two", "lines"]);
    let errors: Vec<_> = ran.err.lines().filter(|l| l.starts_with("error")).collect();
    assert!(
        errors.len() == 3
            && errors[0].starts_with("error: line 5: the key `none`")
            && errors[1].starts_with("error: line 7: the value is missing")
            && errors[2].starts_with("error: line 8: "),
        "{errors:?}"
    );
    let script = "get n\nverify --data d\nexit\nget n\n";
    let ran = home.pipe(script, "shell --json").expect(2);
    let told: Vec<serde_json::Value> = ran
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).expect("an object in each line"))
        .collect();
    assert_eq!(told.len(), 2, "{told:?}");
    assert_eq!(
        (&told[0]["value"], &told[1]["code"]),
        (&"6".into(), &"INVALID_ARGUMENT".into())
    );
    home.pipe("get 'n", "shell").expect(2);
    dev.stop();
}

#[test]
fn completions_are_printed_for_each_shell() {
    let home = Home::new();
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = home.dunlin(&format!("completions {shell}")).expect(0);
        assert!(script.text().contains("if-version"), "{shell}");
    }
    let script = home.dunlin("completions fish --json").expect(0).json();
    assert!(script["script"].is_string());
}
