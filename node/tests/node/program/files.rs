//! Large values go in and out of files.

use std::fs;
use std::io::Write;
use std::process::Stdio;

use rustix::process::{Signal, kill_process};

use super::{Home, Ran, bytes, pid};

#[test]
#[ignore = "long"]
fn a_large_file_goes_in_and_out() {
    let home = Home::new();
    let dev = home.dev(3);
    let content = bytes((9 << 20) + 7, 1);
    fs::write(home.path("film"), &content).expect("written");
    // On a busy machine, a MiB may take long.
    let put = home
        .dunlin("put film --file film --timeout 60s --json")
        .expect(0)
        .json();
    assert_eq!(put["len"], content.len());
    assert_eq!(put["blake3"], blake3::hash(&content).to_hex().as_str());

    let get = home.dunlin("get film --out copy --json").expect(0).json();
    assert_eq!(
        (&get["version"], &get["blake3"]),
        (&put["version"], &put["blake3"])
    );
    assert!(fs::read(home.path("copy")).expect("there") == content);
    assert!(home.dunlin("get film").expect(0).out == content);
    let part = home.dunlin("get film --range 1048570-2097160").expect(0);
    assert!(part.out == content[1_048_570..=2_097_160]);
    home.dunlin("get film --range 9437191-").expect(2);
    home.dunlin("cp dunlin://default/film - --timeout 60s")
        .expect(0);

    let listed = home.dunlin("scan --json").expect(0).json();
    let entry = &listed["entries"][0];
    assert_eq!(
        (&entry["value_len"], &entry["value"]),
        (&put["len"], &serde_json::Value::Null)
    );
    let listed = home.dunlin("scan").expect(0);
    assert!(
        listed.text() == "film\t\n" && listed.err.contains("1 value"),
        "{}",
        listed.err
    );
    dev.stop();
}

#[test]
#[ignore = "long"]
fn an_interrupted_upload_says_how_to_resume() {
    let home = Home::new();
    let dev = home.dev(3);
    let content = bytes(4 << 20, 2);
    fs::write(home.path("film"), &content).expect("written");
    home.dunlin("put film old").expect(0);
    let mut put = home
        .program()
        .args(["put", "film", "-", "--timeout", "60s", "--json"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut stdin = put.stdin.take().expect("piped");
    // Nearly all of it was read when this returns.
    stdin.write_all(&content[..3 << 20]).expect("it reads");
    kill_process(pid(put.id()), Signal::INT).expect("it runs");
    let ended = Ran::from(put.wait_with_output().expect("it ends")).expect(1);
    drop(stdin);
    let upload = ended.json()["upload"].as_str().expect("an id").to_owned();
    assert!(
        ended.err.contains(&format!("--resume {upload}")),
        "{}",
        ended.err
    );
    assert_eq!(home.dunlin("get film").expect(0).text(), "old");

    home.dunlin(&format!(
        "put film --file film --timeout 60s --resume {upload}"
    ))
    .expect(0);
    assert!(home.dunlin("get film").expect(0).out == content);
    home.dunlin("put film --file film --resume 12").expect(2);
    dev.stop();
}

#[test]
fn neither_a_closed_pipe_nor_ctrl_c_misreports_writes() {
    let home = Home::new();
    let dev = home.dev(3);
    let items =
        (0..500).map(|it| format!("{{\"op\":\"put\",\"key\":\"k{it}\",\"value\":\"v\"}}\n"));
    fs::write(home.path("items"), String::from_iter(items)).expect("written");
    let start = |words: &[&str]| {
        let mut program = home.program();
        program
            .args(words)
            .args(["--timeout", "60s"])
            .stdin(Stdio::piped());
        program
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts")
    };
    let mut batch = start(&["batch", "items"]);
    drop(batch.stdout.take());
    Ran::from(batch.wait_with_output().expect("it ends")).expect(0);
    assert_eq!(home.dunlin("scan").expect(0).text().lines().count(), 500);

    // More than a pipe holds, so the command has connected and reads when this is written.
    let mut put = start(&["put", "late", "-", "--level", "all"]);
    let mut stdin = put.stdin.take().expect("piped");
    stdin.write_all(&bytes(200 << 10, 3)).expect("it reads");
    dev.pause(2);
    drop(stdin);
    while home.dunlin("get late --level quorum").out.is_empty()
        && put.try_wait().is_ok_and(|it| it.is_none())
    {}
    _ = kill_process(pid(put.id()), Signal::INT);
    let ended = Ran::from(put.wait_with_output().expect("it ends"));
    assert!(!ended.err.contains("unchanged"), "{}", ended.err);
    dev.resume(2);
    dev.stop();
}

#[test]
fn ctrl_c_stores_no_input_that_it_has_cut() {
    let home = Home::new();
    let dev = home.dev(1);
    // More than a pipe holds and `import` samples, so the command has connected when it is written.
    let row = format!("other,{}\n", "x".repeat(1 << 10));
    let rows = |count| format!("key,value\n{}k,trunc", row.repeat(count));
    for (line, count) in [("put k -", 200), ("import - --format csv", 3_000)].repeat(3) {
        let mut program = home.program();
        program.args(line.split(' ')).stdin(Stdio::piped());
        program.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut running = program.spawn().expect("it starts");
        let mut stdin = running.stdin.take().expect("piped");
        stdin.write_all(rows(count).as_bytes()).expect("it reads");
        // A terminal's Ctrl-C also ends the writer of the pipe.
        kill_process(pid(running.id()), Signal::INT).expect("it runs");
        drop(stdin);
        let ended = Ran::from(running.wait_with_output().expect("it ends"));
        assert!(ended.err.contains("interrupted"), "{line}: {}", ended.err);
        home.dunlin("get k").expect(3);
    }
    dev.stop();
}
