//! How files are kept: finished, short, narrow, and without dead references.

use std::collections::BTreeSet;

use crate::workspace::{assert_none, files, read, root, shown, without_comments};

/// Maximum number of lines of a Rust file, tests included.
const MAX_LINES: usize = 600;

/// Maximum number of columns of a comment, and of a line in a document.
const MAX_COLUMNS: usize = 100;

/// What code must not contain. Each is written in two parts, or this file would break the rule.
const UNFINISHED: &[&str] = &[
    concat!("to", "do!("),
    concat!("unimple", "mented!("),
    concat!("db", "g!("),
];

/// Lines of a text with their numbers.
fn numbered(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines().enumerate().map(|(i, line)| (i + 1, line))
}

/// Whether a line is too wide and could be broken. A table cannot, and neither can one long word,
/// such as an address.
fn is_too_wide(line: &str, marks: &[&str]) -> bool {
    let mut words = line
        .split_whitespace()
        .skip_while(|word| marks.contains(word));
    let is_table = words
        .clone()
        .next()
        .is_some_and(|word| word.starts_with('|'));
    line.chars().count() > MAX_COLUMNS && !is_table && words.nth(1).is_some()
}

/// The numbers of the lines in a Rust file that hold a comment which is too wide.
fn wide_comments(text: &str) -> Vec<usize> {
    let marks = ["//", "///", "//!", "-"];
    numbered(text)
        .filter(|(_, line)| line.trim_start().starts_with("//") && is_too_wide(line, &marks))
        .map(|(number, _)| number)
        .collect()
}

/// The numbers of the lines in a document that are too wide. Blocks of code may be as wide as they
/// need.
fn wide_lines(text: &str) -> Vec<usize> {
    let mut is_code = false;
    numbered(text)
        .filter(|(_, line)| {
            let is_fence = line.trim_start().starts_with("```");
            is_code ^= is_fence;
            !is_code && !is_fence && is_too_wide(line, &["-", "*", ">"])
        })
        .map(|(number, _)| number)
        .collect()
}

/// The files with this extension that a text names, and the lines where it does. Those of other
/// places, which have an address, are left out.
fn citations<'a>(text: &'a str, extension: &str) -> Vec<(usize, &'a str)> {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "_-./:".contains(c);
    let is_named = |word: &&str| {
        let name = word
            .strip_suffix(extension)
            .and_then(|w| w.strip_suffix('.'));
        name.is_some_and(|name| !name.is_empty() && !name.contains("://"))
    };
    let mut found = Vec::new();
    for (number, line) in numbered(text) {
        let words = line
            .split(|c| !is_part(c))
            .map(|word| word.trim_end_matches(['.', ':']));
        found.extend(words.filter(is_named).map(|word| (number, word)));
    }
    found
}

#[test]
fn files_are_finished_and_of_a_size_to_be_read() {
    let mut violations = Vec::new();
    for file in files(root(), "rs") {
        let text = read(&file);
        let name = shown(&file);
        for (line, code) in numbered(&without_comments(&text)) {
            let found = UNFINISHED.iter().filter(|what| code.contains(**what));
            violations.extend(found.map(|what| format!("{name}:{line}: {what}..)")));
        }
        let lines = text.lines().count();
        if lines > MAX_LINES {
            violations.push(format!("{name}: {lines} lines"));
        }
    }
    assert_none(
        &format!("Rust files are finished and have at most {MAX_LINES} lines"),
        &violations,
    );
}

#[test]
fn comments_and_documents_are_narrow() {
    let wide = |extension, find: fn(&str) -> Vec<usize>| {
        let of = move |file: std::path::PathBuf| {
            let lines = find(&read(&file)).into_iter();
            lines.map(move |line| format!("{}:{line}", shown(&file)))
        };
        files(root(), extension).into_iter().flat_map(of)
    };
    let violations: Vec<_> = wide("rs", wide_comments)
        .chain(wide("md", wide_lines))
        .collect();
    assert_none(
        &format!("comments and documents have at most {MAX_COLUMNS} columns"),
        &violations,
    );
}

#[test]
fn documents_that_are_named_exist() {
    let documents: BTreeSet<_> = files(root(), "md").into_iter().collect();
    let mut violations = Vec::new();
    for file in ["rs", "md", "toml"].iter().flat_map(|e| files(root(), e)) {
        let folder = file.parent().expect("files lie in folders");
        for (line, name) in citations(&read(&file), "md") {
            let from_here = folder.join(name).canonicalize();
            if !documents.contains(&root().join(name))
                && !from_here.is_ok_and(|path| path.is_file())
            {
                violations.push(format!("{}:{line}: there is no {name}", shown(&file)));
            }
        }
    }
    assert_none("documents that are named exist", &violations);
}

/// Documents may leave out the front of a path, as in `table/filter.rs`.
#[test]
fn source_files_that_documents_name_exist() {
    let sources = files(root(), "rs");
    let mut violations = Vec::new();
    for file in files(root(), "md") {
        for (line, name) in citations(&read(&file), "rs") {
            let is_linked = file.with_file_name(name).is_file();
            if name.contains('/') && !is_linked && !sources.iter().any(|it| it.ends_with(name)) {
                violations.push(format!("{}:{line}: there is no {name}", shown(&file)));
            }
        }
    }
    assert_none("source files that documents name exist", &violations);
}

/// With another command, CI would not test what readers run, and they would build everything twice.
#[test]
fn readme_has_the_test_command_of_ci() {
    let script = read(&root().join(".ci/run"));
    let step = |line: &'_ str| {
        let command = line.strip_prefix("step_tests() { ")?.strip_suffix("; }");
        command.map(str::to_owned)
    };
    let command = script.lines().find_map(step).expect("CI runs the tests");
    for page in ["README.md", "CONTRIBUTING.md"] {
        let text = read(&root().join(page));
        let mut commands = text.lines().filter_map(|line| line.split('#').next());
        assert!(
            commands.any(|line| line.trim() == command),
            "{page} lacks `{command}`"
        );
    }
}

#[test]
fn wide_lines_are_found() {
    let (wide, word) = ("word ".repeat(21), "x".repeat(110));
    let rust = format!("/// {wide}\n// {word}\nlet s = \"{wide}\";\n    /// | {wide} |\n");
    assert_eq!(wide_comments(&rust), [1]);
    let document = format!("{wide}\n| {wide} |\n- {word}\n```text\n{wide}\n```\n{wide}\n");
    assert_eq!(wide_lines(&document), [1, 7]);
}

#[test]
fn citations_are_found() {
    let text = "see a/b.txt.\n[x](../c.txt) and https://d.e/f.txt, (g.txt) or .txt";
    let found = citations(text, "txt");
    assert_eq!(found, [(1, "a/b.txt"), (2, "../c.txt"), (2, "g.txt")]);
}
