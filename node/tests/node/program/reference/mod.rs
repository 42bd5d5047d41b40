//! The pages of `docs/reference/` say what the code does. That of the command line needs the
//! binary's private definition, so `node/src/cli/syntax/reference.rs` has it.

mod configuration;
mod errors;
mod limits;
mod metrics;
mod page;

/// Formats a number with commas between its thousands.
fn number(value: u64) -> String {
    match value {
        0..1_000 => value.to_string(),
        _ => format!("{},{:03}", number(value / 1_000), value % 1_000),
    }
}
