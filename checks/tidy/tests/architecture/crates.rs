//! Which crate may use which.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{DependencyKind, Package, Target, TargetKind};

use crate::workspace::{assert_none, files, metadata, read, short_name, shown, without_comments};

/// Every crate of the workspace and which others it may use.
const MAY_USE: &[(&str, &[&str])] = &[
    ("protocol", &[]),
    ("membership", &["protocol"]),
    ("quorum", &["protocol", "membership"]),
    ("paxos", &["protocol", "membership"]),
    ("durable", &[]),
    ("timeline", &[]),
    ("storage", &["protocol", "durable"]),
    ("client", &["protocol", "durable"]),
    ("backup", &["protocol", "durable", "client"]),
    ("exchange", &["protocol", "client"]),
    ("front", &["protocol", "client"]),
    ("http", &["protocol", "client", "front"]),
    ("s3", &["protocol", "client", "front"]),
    ("redis", &["protocol", "client", "front"]),
    (
        "node-core",
        &[
            "protocol",
            "membership",
            "quorum",
            "paxos",
            "durable",
            "storage",
            "client",
        ],
    ),
    (
        "node",
        &[
            "protocol",
            "membership",
            "node-core",
            "durable",
            "storage",
            "client",
            "backup",
            "exchange",
            "timeline",
            "front",
            "http",
            "s3",
            "redis",
        ],
    ),
    (
        "sim",
        &[
            "protocol",
            "membership",
            "quorum",
            "paxos",
            "durable",
            "storage",
            "client",
            "node-core",
            "timeline",
            "backup",
            "s3",
            "redis",
        ],
    ),
    ("hunt", &["durable", "sim"]),
    ("compat", &["client", "sim"]),
    ("tidy", &[]),
    (
        "benches",
        &[
            "protocol",
            "membership",
            "quorum",
            "paxos",
            "storage",
            "client",
            "node-core",
            "sim",
        ],
    ),
];

/// Tests may use more, but never these.
const NEVER_EVEN_IN_TESTS: &[(&str, &str)] = &[("quorum", "paxos"), ("paxos", "quorum")];

/// Crates that run on a cluster, as applications do. So their tests may start one.
const TESTED_ON_CLUSTERS: &[&str] = &["backup", "exchange", "http", "redis", "s3"];

#[test]
fn crates_use_only_what_is_below_them() {
    let allowed: BTreeMap<_, _> = MAY_USE.iter().copied().collect();
    let metadata = metadata();
    let mut violations = Vec::new();
    for package in metadata.workspace_packages() {
        let user = short_name(package);
        let Some(may_use) = allowed.get(user) else {
            violations.push(format!("{user} is in no rule"));
            continue;
        };
        for dependency in &package.dependencies {
            let Some(used) = dependency.name.strip_prefix("dunlin-") else {
                continue;
            };
            let is_test_only = dependency.kind == DependencyKind::Development;
            let is_banned = NEVER_EVEN_IN_TESTS.contains(&(user, used))
                || ["hunt", "benches"].contains(&used)
                || (used == "sim" && !TESTED_ON_CLUSTERS.contains(&user));
            if !may_use.contains(&used) && (is_banned || !is_test_only) {
                violations.push(format!("{user} uses {used}"));
            }
        }
    }
    let ours: BTreeSet<_> = metadata
        .workspace_packages()
        .into_iter()
        .map(short_name)
        .collect();
    violations.extend(
        allowed
            .keys()
            .filter(|name| !ours.contains(*name))
            .map(|name| format!("{name} does not exist")),
    );
    assert_none("who may use whom", &violations);
}

#[test]
fn crates_have_one_integration_binary_at_most() {
    let metadata = metadata();
    // What needs a feature is linked by nobody who did not ask for it.
    let is_one = |t: &&Target| t.kind.contains(&TargetKind::Test) && t.required_features.is_empty();
    let count = |p: &Package| p.targets.iter().filter(is_one).count();
    let packages = metadata.workspace_packages();
    let many = packages
        .into_iter()
        .filter(|p| count(p) > 1)
        .map(|p| format!("{} has {}", p.name, count(p)));
    assert_none("one integration binary a crate", &many.collect::<Vec<_>>());
}

#[test]
fn every_test_is_in_a_target_that_cargo_tests() {
    let metadata = metadata();
    let packages = metadata.workspace_packages();
    let targets = packages.iter().flat_map(|it| &it.targets);
    let mut violations = Vec::new();
    for target in targets.filter(|it| !it.test && !it.is_custom_build()) {
        let folder = target.src_path.parent().expect("a file is in a folder");
        for file in files(folder.as_std_path(), "rs") {
            let code = without_comments(&read(&file));
            if code.contains("#[test]") || code.contains("#[tokio::test") {
                violations.push(shown(&file));
            }
        }
    }
    assert_none("these tests never run: set `test = true`", &violations);
}
