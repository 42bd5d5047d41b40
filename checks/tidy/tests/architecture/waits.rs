//! Tests end, and do not depend on how they were started.

use std::time::Duration;

use dunlin_tidy::{command, deadline_in};

use crate::workspace::{assert_none, files, read, root, shown, without_comments};

/// Set in a test binary that a test has started again.
const AGAIN: &str = "DUNLIN_TEST_AGAIN";

/// Runs a test again with these options of `env`. Returns `None` within that run.
fn again(test: &str, options: &[&str]) -> Option<std::process::Output> {
    std::env::var_os(AGAIN).is_none().then(|| {
        let mut again = command("env");
        again.args(options).env(AGAIN, "1");
        again.arg(std::env::current_exe().expect("this program"));
        again.args(["--exact", test]).output().expect("it runs")
    })
}

#[test]
fn tests_that_use_processes_or_real_clusters_have_a_deadline() {
    let mut violations = Vec::new();
    for file in files(root(), "rs") {
        let (name, code) = (shown(&file), without_comments(&read(&file)));
        if !name.contains("/tests/") || name.starts_with("checks/tidy/") {
            continue;
        }
        if code.contains("Command::new(") {
            violations.push(format!("{name}: use `dunlin_tidy::command`"));
        }
        if code.matches("Local::start(").count() > code.matches("deadline();").count() {
            violations.push(format!("{name}: call `dunlin_tidy::deadline` first"));
        }
    }
    assert_none("tests have a deadline and default signals", &violations);
}

#[test]
fn a_test_that_hangs_is_named_and_its_processes_end() {
    let test = "waits::a_test_that_hangs_is_named_and_its_processes_end";
    // The output ends only when `sleep` has closed it.
    let Some(output) = again(test, &[]) else {
        let mut child = command("sleep").arg("3600").spawn().expect("it starts");
        deadline_in(Duration::from_millis(100));
        child.wait().expect("it ends");
        loop {
            std::thread::park();
        }
    };
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains(&format!("FAILED {test}")), "{said}");
    assert_eq!(output.status.code(), Some(101));
}

#[test]
fn a_command_gets_signals_that_its_test_ignores_or_blocks() {
    let test = "waits::a_command_gets_signals_that_its_test_ignores_or_blocks";
    if let Some(output) = again(test, &["--ignore-signal=HUP,INT", "--block-signal=TERM"]) {
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(said.contains(" 1 passed"), "{said}");
    }
    for signal in ["HUP", "INT", "TERM"] {
        let kill = format!("kill -s {signal} $$");
        let status = command("bash").args(["-c", &kill]).status();
        assert_eq!(status.expect("it runs").code(), None, "{signal}");
    }
}
