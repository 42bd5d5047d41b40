//! `dunlin watch`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};

use super::{Home, Ran, pid};

/// A command that runs on, and whose lines are read as they come. Dropping this kills it.
pub(super) struct Running {
    child: Option<Child>,
    out: Option<BufReader<ChildStdout>>,
}

impl Running {
    pub(super) fn start(home: &Home, words: &[&str]) -> Self {
        Self::of(home.program().args(words))
    }

    pub(super) fn of(command: &mut Command) -> Self {
        command.stdout(Stdio::piped());
        let mut child = command.stderr(Stdio::piped()).spawn().expect("it starts");
        Self {
            out: child.stdout.take().map(BufReader::new),
            child: Some(child),
        }
    }

    /// Starts a watch, and waits until it has begun.
    fn watch(home: &Home, line: &str) -> Self {
        let words: Vec<_> = ["watch"].into_iter().chain(line.split(' ')).collect();
        let mut running = Self::start(home, &words);
        let said = running.said();
        assert!(said.starts_with("watching the key"), "{said}");
        running
    }

    /// Reads a line of stderr.
    pub(super) fn said(&mut self) -> String {
        let err = self.child.as_mut().and_then(|child| child.stderr.as_mut());
        let (mut err, mut line) = (
            BufReader::with_capacity(1, err.expect("piped")),
            String::new(),
        );
        err.read_line(&mut line).expect("text");
        line
    }

    /// Reads a line of stdout. It is empty once all that could write one have ended.
    pub(super) fn line(&mut self) -> String {
        let (out, mut line) = (self.out.as_mut().expect("open"), String::new());
        out.read_line(&mut line).expect("text");
        line
    }

    fn object(&mut self) -> Value {
        let line = self.line();
        serde_json::from_str(&line).unwrap_or_else(|e| panic!("{e}: {line}"))
    }

    pub(super) fn signal(&self, signal: Signal) {
        let child = self.child.as_ref().expect("it runs");
        kill_process(pid(child.id()), signal).expect("it runs");
    }

    /// Waits for the end, with what is left on stderr.
    pub(super) fn end(&mut self) -> Ran {
        let child = self.child.take().expect("it runs");
        child.wait_with_output().expect("it ends").into()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // The test has already failed.
            let _ = (child.kill(), child.wait());
        }
    }
}

#[test]
#[ignore = "long"]
fn changes_are_printed_as_lines_until_the_reader_has_enough() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("put a:old 0").expect(0);
    let mut json = Running::watch(&home, "--prefix a: --json");
    let mut text = Running::watch(&home, "a:1 --count 2");
    home.dunlin("put b elsewhere").expect(0);
    let value = "Zürich\n\u{1b}[2J\u{9b}";
    let version = home.run(["put", "a:1", value]).expect(0);
    let line = json.line();
    assert!(!line.contains(['\u{1b}', '\u{9b}']), "{line}");
    let put: Value = serde_json::from_str(&line).expect("JSON");
    assert_eq!((&put["key"], &put["value"]), (&json!("a:1"), &json!(value)));
    assert_eq!(put["version"], version.text().trim());
    assert_eq!(text.line(), "put\ta:1\tZürich\\n\\u{1b}[2J\\u{9b}\n");

    fs::write(home.path("large"), [0xff; 300_000]).expect("written");
    home.dunlin("put a:2 --file large").expect(0);
    let large = json.object();
    assert!(large["value_hex"] == "ff".repeat(300_000));
    json.signal(Signal::INT);
    assert_eq!((&*json.end().expect(0).err, &*json.line()), ("", ""));

    home.dunlin("delete a:1").expect(0);
    assert_eq!(text.line(), "delete\ta:1\n");
    text.end().expect(0);
    let token = large["token"].as_str().expect("a token");
    let mut resumed = Running::watch(
        &home,
        &format!("--prefix a: --json --keys-only --resume {token}"),
    );
    let missed = std::iter::repeat_with(|| resumed.object()).find(|it| it["key"] != "a:2");
    let missed = missed.expect("there is no last one");
    assert_eq!(
        (&missed["event"], missed.get("value")),
        (&json!("delete"), None)
    );
    // No further line tells it that the pipe is closed.
    resumed.out = None;
    assert_eq!(resumed.end().expect(0).err, "");

    let listed = home.dunlin("watch --prefix a:o --initial --count 1");
    assert_eq!(listed.expect(0).text(), "put\ta:old\t0\n");
    for wrong in ["", " a --prefix a", " a --count 0", " a --resume nonsense"] {
        home.dunlin(&format!("watch{wrong}")).expect(2);
    }

    // A token of a dropped keyspace leads to a reset in the next one of its name.
    home.dunlin("keyspace create k").expect(0);
    let subjects = ["--prefix a", "a"].map(|it| format!("{it} --json --keyspace k"));
    let mut watches = subjects.each_ref().map(|it| Running::watch(&home, it));
    home.dunlin("put a 1 --keyspace k").expect(0);
    let puts = watches.each_mut().map(Running::object);
    home.dunlin("keyspace drop k --yes").expect(0);
    for watch in &mut watches {
        assert!(watch.end().expect(7).err.contains("UNKNOWN_KEYSPACE"));
        assert_eq!(watch.line(), "");
    }
    home.dunlin("keyspace create k").expect(0);
    for ((subject, put), event) in subjects.iter().zip(puts).zip(["reset", "delete"]) {
        let token = put["token"].as_str().expect("a token");
        let line = Running::watch(&home, &format!("{subject} --resume {token}")).object();
        assert_eq!((&line["event"], &line["key"]), (&json!(event), &json!("a")));
    }
    dev.stop();
}
