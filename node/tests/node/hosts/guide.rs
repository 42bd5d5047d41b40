//! The commands of a guide, so that a test follows it word by word.

use std::fs;

/// Returns the code blocks of a section, in order.
pub(crate) fn blocks(file: &str, section: &str) -> Vec<String> {
    let path = format!("{}/../{file}", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).unwrap_or_else(|e| panic!("{path}: {e}"));
    let start = text
        .find(&format!("\n## {section}\n"))
        .expect("there is such a section")
        + 1;
    let rest = &text[start..];
    let end = rest[2..].find("\n## ").map_or(rest.len(), |end| end + 2);
    let parts = rest[..end].split("```").skip(1).step_by(2);
    parts
        .map(|block| block.split_once('\n').expect("a line").1.to_owned())
        .collect()
}

/// Returns the commands of a block that also shows what they print.
pub(super) fn commands(block: &str) -> Vec<String> {
    let lines = block.lines().filter_map(|line| line.strip_prefix("$ "));
    lines.map(str::to_owned).collect()
}
