//! Words that errors share with what the command line prints.

/// Formats a count with its noun: "1 file", "2 files".
pub fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}
