//! Tests of Dunlin's own simulation: some seeds pass, a seed always gives the same run, a canary
//! is caught, and wrong arguments are refused.

use std::io::{Read, read_to_string};
use std::process::Stdio;
use std::thread;

use dunlin_sim::trial::simulate;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Avoids `CARGO_BIN_EXE_dunlin-hunt`: the shell of `.cargo/rustc` drops variables with a hyphen.
fn command() -> std::process::Command {
    let test = std::env::current_exe().expect("this test");
    let mut places = test.ancestors().map(|it| it.join("dunlin-hunt"));
    dunlin_tidy::command(places.find(|it| it.is_file()).expect("Cargo has built it"))
}

/// Seeds with different scenarios.
const SEEDS: [u64; 4] = [0, 2, 6, 16];

#[test]
#[ignore = "long"]
fn seeds_pass() {
    for seed in SEEDS {
        let verdict = simulate(seed, false);
        assert!(verdict.passed(), "seed {seed}: {:#?}", verdict.violations);
        assert_eq!(verdict.counts.undecided, 0, "seed {seed}");
    }
}

#[test]
#[ignore = "long"]
fn a_seed_always_gives_the_same_run() {
    // Both runs use threads of their own at the same time, which must not influence them.
    let runs = [(); 2].map(|()| thread::spawn(|| simulate(7, false)));
    let [first, second] = runs.map(|run| run.join().expect("a run does not panic"));
    assert_eq!(
        (first.trace_hash, first.events, first.counts),
        (second.trace_hash, second.events, second.counts)
    );
    assert_ne!(first.trace_hash, simulate(8, false).trace_hash);

    let output = command()
        .args(["--seed", "7", "--json"])
        .output()
        .expect("runs");
    assert!(output.status.success(), "{output:?}");
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).expect("an object");
    assert_eq!(printed["trace"], format!("{:016x}", first.trace_hash));
    assert_eq!(printed["events"], first.events);
}

#[test]
#[ignore = "long"]
fn a_canary_is_caught_by_name_and_its_trial_passes_without_it() {
    let hunt = |arguments: &[&str]| {
        let mut command = command();
        let output = command
            .args(["--days", "0.001", "--grace", "75"])
            .args(arguments)
            .output();
        let output = output.expect("runs");
        (
            output.status.code(),
            String::from_utf8(output.stdout).expect("text"),
        )
    };
    let (code, said) = hunt(&[]);
    assert_eq!(code, Some(0), "{said}");
    let (code, said) = hunt(&["--seed", "0", "--canary", "sweep-skips-stubs"]);
    if !cfg!(debug_assertions) {
        return assert_eq!(code, Some(2), "{said}");
    }
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("(sweep-skips-stubs): the bytes of tombstones"),
        "{said}"
    );
    assert!(
        said.contains("--seed 0 --days 0.001 --grace 75 --canary sweep-skips-stubs"),
        "{said}"
    );
}

#[test]
#[ignore = "long"]
fn pairs_that_have_never_met_fail_the_hunt() {
    let mut command = command();
    command.args([
        "--pairs",
        "--json",
        "--with",
        "watches,backups",
        "--without",
        "locks",
    ]);
    let output = command.output().expect("runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let (lines, errors) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    let summary: serde_json::Value =
        serde_json::from_str(lines.lines().last().expect("a line")).expect("an object");
    assert_eq!(summary["failed"], serde_json::json!([]));
    assert_eq!(summary["pairs"]["watches"]["backups"], 1);
    assert_eq!(summary["pairs"]["watches"]["locks"], 0);
    assert!(
        errors.contains("has never met") && !errors.contains(" locks"),
        "{errors}"
    );
}

#[test]
#[ignore = "long"]
fn a_small_scale_run_loses_nothing_and_writes_its_tables() {
    let page = concat!(env!("CARGO_TARGET_TMPDIR"), "/scale-page");
    let run = |text: &str| {
        std::fs::write(page, text).expect("writable");
        let sizes = "--scale --nodes 9 --partition-bits 6 --keys 200 --seconds 1 --json --write";
        let mut command = command();
        command
            .args(sizes.split(' '))
            .arg(page)
            .output()
            .expect("runs")
    };
    assert_eq!(run("no markers").status.code(), Some(1));
    let output = run("a\n<!-- scale: written by dunlin-hunt -->\nstale\n<!-- end of scale -->\nz");
    assert!(output.status.success(), "{output:?}");
    let result: serde_json::Value = serde_json::from_slice(&output.stdout).expect("an object");
    assert_eq!(result["zone"]["acknowledged"], 140, "{result}");
    assert_eq!(result["join"]["moved_replicas"], 32, "{result}");
    let text = std::fs::read_to_string(page).expect("readable");
    assert!(text.starts_with('a') && text.ends_with('z'), "{text}");
    assert!(
        text.contains("| Packets/s |") && !text.contains("stale"),
        "{text}"
    );
}

/// Signals a hunt once it has printed a line. Returns its exit code and last line.
fn interrupt(arguments: &[&str], signal: Signal) -> (Option<i32>, String) {
    dunlin_tidy::deadline();
    let mut command = command();
    let piped = command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut hunt = piped.args(arguments).spawn().expect("runs");
    // Nobody reads the rest of a trace, so its seed cannot end.
    let first = if arguments.contains(&"--trace") {
        hunt.stderr.as_mut().expect("piped").read_exact(&mut [0])
    } else {
        hunt.stdout.as_mut().expect("piped").read_exact(&mut [0])
    };
    first.expect("it prints");
    kill(Pid::from_raw(hunt.id() as i32), signal).expect("it runs");
    let printed = read_to_string(hunt.stdout.take().expect("piped")).expect("text");
    let last = printed.lines().last().unwrap_or_default().to_owned();
    (hunt.wait().expect("it ends").code(), last)
}

#[test]
fn a_signal_names_the_running_seeds() {
    for (signal, code) in [(Signal::SIGINT, 130), (Signal::SIGTERM, 143)] {
        let expected = "interrupted: 0 seeds passed, 0 failed [], 1 still running [7]";
        let ended = interrupt(&["--seed", "7", "--trace"], signal);
        assert_eq!(ended, (Some(code), expected.to_owned()));
    }
}

#[test]
#[ignore = "long"]
fn a_signal_counts_the_finished_seeds() {
    let arguments = ["--seeds", "0..1000", "--threads", "1", "--json"];
    let (_, last) = interrupt(&arguments, Signal::SIGTERM);
    let count: serde_json::Value = serde_json::from_str(&last).expect("an object");
    assert!(count["passed"].as_u64() >= Some(1), "{count}");
    assert_eq!(count["failed"], serde_json::json!([]));
}

#[test]
fn wrong_arguments_are_refused() {
    for arguments in [
        &["--seeds", "5..5"][..],
        &["--seeds", "a..b"],
        &["--seed", "1", "--seeds", "1..2"],
        &["--seed", "1", "--hours", "2"],
        &["--days", "0"],
        &["--days", "NaN"],
        &["--days", "1", "--grace", "10"],
        &["--grace", "100"],
        &["--canary", "cuckoo"],
        &["--with", "cuckoo"],
        &["--with", "rot", "--without", "locks,rot"],
        &["--enough", "5"],
        &["--scale", "--nodes", "8"],
        &["--scale", "--keys", "0"],
        &["--scale", "--cover"],
        &["--nodes", "20"],
        &["--traffic", "2"],
        &["--per-machine", "16"],
        &["--regions", "--days", "1"],
        &["--latencies", "docs", "--regions"],
    ] {
        let output = command().args(arguments).output().expect("runs");
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert!(!output.stderr.is_empty());
    }
}
