//! Runs the tests in `python/` against the binary: the package's tests, and the console's tests
//! in a browser.

use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const PROGRAM: &str = env!("CARGO_BIN_EXE_dunlin");

/// Runs a command. Returns what it has printed, as the error if it has failed.
fn run(command: &mut Command) -> Result<String, String> {
    let output = command.output();
    let output = output.map_err(|error| format!("{}: {error}", command.get_program().display()))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        Ok(text)
    } else {
        Err(text)
    }
}

/// Makes a virtual environment with the package and what its tests need, unless there is one.
fn prepare(environment: &Path, package: &Path) -> Result<(), String> {
    let project =
        fs::read_to_string(package.join("pyproject.toml")).expect("it is in the checkout");
    let (stamp, wanted) = (
        environment.join("installed"),
        format!("{}\n{project}", package.display()),
    );
    let python = environment.join("bin/python");
    if python.exists() && fs::read_to_string(&stamp).is_ok_and(|found| found == wanted) {
        return Ok(());
    }
    if !environment.join("bin/pip").exists() || !python.exists() {
        let mut venv = dunlin_tidy::command("python3");
        run(venv.args(["-m", "venv", "--clear"]).arg(environment))?;
    }
    let mut pip = dunlin_tidy::command(python);
    pip.args([
        "-m",
        "pip",
        "install",
        "-q",
        "--no-compile",
        "-e",
        ".[test]",
    ]);
    run(pip.current_dir(package))?;
    fs::write(stamp, wanted).map_err(|error| error.to_string())
}

#[test]
#[ignore = "needs outside programs"]
fn the_tests_in_python_pass() {
    // pytest gives each of its tests a deadline.
    dunlin_tidy::deadline_in(Duration::from_mins(60));
    let package = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name("python");
    let environment = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("python");
    if let Err(why) = prepare(&environment, &package) {
        let needs = "they need Python 3.15 with venv, and packages from PyPI";
        return dunlin_tidy::skip(format!(
            "all tests of Python and the browser: {needs}\n{why}"
        ));
    }
    let mut pytest = dunlin_tidy::command(environment.join("bin/python"));
    pytest
        .args(["-m", "pytest", "-q", "--color=no", "-p", "no:cacheprovider"])
        .current_dir(package)
        // Otherwise each process would compile its libraries anew.
        .env_remove("PYTHONDONTWRITEBYTECODE")
        .env("DUNLIN_PROGRAM", PROGRAM);
    let report = run(&mut pytest).unwrap_or_else(|report| panic!("{report}"));
    for line in report.lines() {
        if let Some(what) = line.strip_prefix("SKIPPED ") {
            dunlin_tidy::skip(what);
        }
    }
    let summary = report.lines().rfind(|line| line.contains(" passed"));
    writeln!(std::io::stderr(), "Python: {}", summary.expect(&report)).expect("it is read");
}
