//! What the tests of all crates share. The rules of the house are this crate's tests.

mod command;
mod deadline;

use std::fmt::Display;
use std::io::Write;

pub use command::command;
pub use deadline::{deadline, deadline_in};

/// Reports that a test was skipped, and why.
///
/// # Panics
/// With `DUNLIN_SKIP=never`, as in CI.
pub fn skip(what: impl Display) {
    // The harness would hide what `eprintln!` prints.
    writeln!(std::io::stderr(), "SKIPPED {what}").expect("it is read");
    let may_skip = !std::env::var("DUNLIN_SKIP").is_ok_and(|when| when == "never");
    assert!(may_skip, "DUNLIN_SKIP is `never`, but it skipped {what}");
}
