//! What the pure crates must not contain.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{DependencyKind, PackageId};

use crate::workspace::{
    assert_none, directory, files, metadata, read, short_name, shown, without_comments,
};

/// Crates without I/O, clocks and threads. They take time and randomness as arguments.
const PURE: &[&str] = &["protocol", "membership", "quorum", "paxos"];

/// Crates that a pure crate must not depend on, not even through others.
const IMPURE_DEPENDENCIES: &[&str] = &[
    "tokio",
    "quinn",
    "quinn-proto",
    "rustls",
    "turmoil",
    "mio",
    "socket2",
];

/// What the code of a pure crate must not contain. Spaces do not count.
const IMPURE_CODE: &[&str] = &[
    "std::thread",
    "std::net",
    "std::fs",
    "rand::rng(",
    "thread_rng(",
];

/// Words that the code of a pure crate must not contain.
const IMPURE_WORDS: &[&str] = &["Instant", "SystemTime", "UNIX_EPOCH"];

/// Modules of the standard library that a pure crate must not import, in a group either.
const IMPURE_MODULES: &[&str] = &["thread", "net", "fs"];

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_')
}

/// Returns what is impure in a piece of code.
fn impurities(text: &str) -> BTreeSet<String> {
    let code = without_comments(text);
    let dense: String = code.split_whitespace().collect();
    let mut found: BTreeSet<String> = IMPURE_CODE
        .iter()
        .filter(|c| dense.contains(**c))
        .map(|c| c.to_string())
        .collect();
    found.extend(
        words(&code)
            .filter(|w| IMPURE_WORDS.contains(w))
            .map(str::to_owned),
    );
    for group in dense.split("std::{").skip(1) {
        let mut depth = 0;
        let top: String = group
            .chars()
            .take_while(|c| {
                depth += i32::from(*c == '{') - i32::from(*c == '}');
                depth >= 0
            })
            .collect();
        let modules = words(&top).filter(|w| IMPURE_MODULES.contains(w));
        found.extend(modules.map(|module| format!("std::{module}")));
    }
    found
}

#[test]
fn pure_crates_depend_on_no_runtime_and_no_network() {
    let metadata = metadata();
    let nodes = &metadata.resolve.as_ref().expect("cargo resolved").nodes;
    let normal: BTreeMap<&PackageId, Vec<&PackageId>> = nodes
        .iter()
        .map(|node| {
            let is_normal = |d: &&cargo_metadata::NodeDep| {
                let mut kinds = d.dep_kinds.iter();
                // `js-sys` needs tokio only there, and Dunlin does not run there.
                kinds.any(|k| {
                    k.kind == DependencyKind::Normal
                        && !format!("{:?}", k.target).contains("emscripten")
                })
            };
            (
                &node.id,
                node.deps.iter().filter(is_normal).map(|d| &d.pkg).collect(),
            )
        })
        .collect();
    let mut violations = Vec::new();
    let mut trees = 0;
    for package in metadata
        .workspace_packages()
        .into_iter()
        .filter(|p| PURE.contains(&short_name(p)))
    {
        let mut tree = BTreeSet::from([&package.id]);
        let mut open = vec![&package.id];
        while let Some(id) = open.pop() {
            open.extend(normal[id].iter().filter(|d| tree.insert(**d)));
        }
        assert!(
            tree.len() > 5,
            "the tree of {} is not looked at",
            package.name
        );
        trees += 1;
        let names = tree
            .iter()
            .map(|id| metadata[*id].name.as_str())
            .filter(|n| IMPURE_DEPENDENCIES.contains(n));
        violations.extend(names.map(|name| format!("{} depends on {name}", package.name)));
    }
    assert_eq!(trees, PURE.len());
    assert_none("pure crates do no I/O", &violations);
}

#[test]
fn pure_crates_take_time_and_randomness_as_arguments() {
    let metadata = metadata();
    let mut violations = Vec::new();
    for package in metadata
        .workspace_packages()
        .into_iter()
        .filter(|p| PURE.contains(&short_name(p)))
    {
        let files = files(&directory(package).join("src"), "rs");
        assert!(!files.is_empty());
        for file in files {
            let found = impurities(&read(&file));
            violations.extend(
                found
                    .into_iter()
                    .map(|what| format!("{}: {what}", shown(&file))),
            );
        }
    }
    assert_none(
        "pure crates have no clock, no thread, no I/O and no randomness of their own",
        &violations,
    );
}

#[test]
fn impurities_are_found_in_every_form() {
    let check = |code: &str, expected: &[&str]| {
        assert_eq!(
            impurities(code)
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>(),
            expected,
            "{code}"
        );
    };
    check("use std::time::Duration; // not Instant", &[]);
    check(
        "use std::{collections::BTreeMap, sync::Arc}; let net = 1;",
        &[],
    );
    check("use std::time::{Duration, Instant};", &["Instant"]);
    check("let now = std::time::SystemTime::now();", &["SystemTime"]);
    check(
        "use std::{\n    collections::{BTreeMap, BTreeSet},\n    fs,\n};",
        &["std::fs"],
    );
    check(
        "std :: thread::spawn(f); rand::rng().next()",
        &["rand::rng(", "std::thread"],
    );
}
