//! Imports go one way between the folders of a crate.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::workspace::{assert_none, files, read, root, shown, without_comments};

/// The floors of a folder, the highest first. A module imports only from its own floor and from
/// those below. Modules that are not named stand on the ground floor. Tests may import whatever
/// they need.
const FLOORS: &[(&str, &[&str])] = &[
    (
        "protocol/src",
        &[
            "availability codec",
            "frame",
            "message",
            "task",
            "command register",
            "operation",
            "record",
            "access load system topology",
            "time",
        ],
    ),
    (
        "membership/src",
        &[
            "auto_remove",
            "bootstrap changing first_format founding keyspaces push_pull replication roll_call",
            "placement proposal swim topology_codec",
        ],
    ),
    ("membership/src/proposal", &["balance", "copysets", "draft"]),
    ("membership/src/swim", &["driver", "datagram"]),
    (
        "quorum/src",
        &["gathering tally", "read scan write", "candidates repair"],
    ),
    ("paxos/src", &["proposer transaction", "judge"]),
    ("node/src", &["cli fuzzing", "daemon"]),
    (
        "node/core/src",
        &["admin", "shell", "config data_directory", "core"],
    ),
    (
        "node/core/src/core",
        &[
            "node",
            "repair scheduler topology",
            "job",
            "coordinator gossip",
            "context",
            "dispatch input outbox throttle tracer",
            "replica",
        ],
    ),
    (
        "sim/src",
        &[
            "trial",
            "cluster local",
            "world",
            "machine",
            "network",
            "checker faults",
        ],
    ),
    (
        "sim/src/trial",
        &[
            "canary play",
            "judge operator settling users",
            "coverage observer removals tombstones",
            "journal",
            "plan",
            "invariant part",
        ],
    ),
    (
        "client/src",
        &[
            "admin collections deprecated load lock",
            "changes client request scan",
            "chunks",
            "connecting",
            "core",
            "attempts",
            "context error net observer options",
            "value",
        ],
    ),
    (
        "interfaces/backup/src",
        &[
            "schedule",
            "create fuzzing",
            "prune restore verify",
            "catalog keys layer lease target",
            "store",
            "format",
        ],
    ),
    (
        "interfaces/front/src",
        &[
            "web",
            "listener",
            "access",
            "link",
            "metrics pulse",
            "budget",
            "deadline",
        ],
    ),
    (
        "interfaces/s3/src",
        &["fuzzing server", "calls", "wire", "store"],
    ),
    (
        "interfaces/redis/src",
        &[
            "fuzzing listener loopback",
            "connection lua",
            "session",
            "socket store",
            "script",
            "command failure",
        ],
    ),
    (
        "interfaces/http/src",
        &[
            "server",
            "routes",
            "request",
            "json keyspace_id receipt",
            "deadline",
            "problem",
        ],
    ),
    (
        "storage/src",
        &[
            "fuzzing", "engine", "check", "recovery", "manifest", "index", "table", "log", "disk",
        ],
    ),
];

/// A path that code names, from the root of its crate.
struct Import {
    path: Vec<String>,
    /// What the code calls it: the end of the path, or the name after `as`.
    name: String,
    line: usize,
}

/// Reads the paths in a piece of code: `crate::a::{b, c::D}` gives `a::b` and `a::c::D`.
struct Paths<'a> {
    /// Identifiers, `::`, and single characters, each with its line.
    tokens: Vec<(usize, &'a str)>,
    at: usize,
    found: Vec<Import>,
}

impl<'a> Paths<'a> {
    fn new(code: &'a str) -> Self {
        let mut tokens = Vec::new();
        for (line, mut rest) in code.lines().enumerate().map(|(i, text)| (i + 1, text)) {
            while let Some(first) = rest.chars().next() {
                let word = rest
                    .find(|c: char| !c.is_alphanumeric() && c != '_')
                    .unwrap_or(rest.len());
                let len = match word {
                    0 if rest.starts_with("::") => 2,
                    0 => first.len_utf8(),
                    word => word,
                };
                let (token, after) = rest.split_at(len);
                if !first.is_whitespace() {
                    tokens.push((line, token));
                }
                rest = after;
            }
        }
        Self {
            tokens,
            at: 0,
            found: Vec::new(),
        }
    }

    fn peek(&self) -> &'a str {
        self.tokens.get(self.at).map_or("", |(_, token)| *token)
    }

    /// Paths that begin with `crate`, `super` or `self`, as code in `module` means them.
    fn imports(mut self, module: &[String]) -> Vec<Import> {
        while self.at < self.tokens.len() {
            let is_start = ["crate", "super", "self"].contains(&self.peek());
            let is_path = self.tokens.get(self.at + 1).is_some_and(|t| t.1 == "::");
            let is_inner = self.at > 0 && self.tokens[self.at - 1].1 == "::";
            if is_start && is_path && !is_inner {
                self.read(&mut module.to_vec());
            } else {
                self.at += 1;
            }
        }
        self.found
    }

    /// Names that a folder's own file brings in, and the module that each comes from.
    fn exports(mut self) -> BTreeMap<String, String> {
        while self.at < self.tokens.len() {
            let is_use = self.peek() == "use";
            self.at += 1;
            if is_use {
                self.read(&mut Vec::new());
            }
        }
        let pairs = self.found.into_iter();
        pairs
            .filter_map(|mut import| Some((import.name, import.path.drain(..).next()?)))
            .collect()
    }

    /// Reads a path, or a group of them, after `path`.
    fn read(&mut self, path: &mut Vec<String>) {
        let line = self.tokens.get(self.at).map_or(0, |(line, _)| *line);
        loop {
            match self.peek() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                "{" => {
                    self.at += 1;
                    while !["}", ""].contains(&self.peek()) {
                        match self.peek() {
                            "," => self.at += 1,
                            _ => self.read(&mut path.clone()),
                        }
                    }
                    self.at += 1;
                    return;
                }
                word => path.push(word.to_owned()),
            }
            self.at += 1;
            if self.peek() != "::" {
                break;
            }
            self.at += 1;
        }
        let mut name = path.last().cloned().unwrap_or_default();
        if self.peek() == "as" {
            self.at += 1;
            name = self.peek().to_owned();
            self.at += 1;
        }
        let path = path.clone();
        self.found.push(Import { path, name, line });
    }
}

/// The module that a file holds: `src/a/mod.rs` and `src/a.rs` are both `a`.
fn module_of(file: &Path, src: &Path) -> Vec<String> {
    let path = file
        .strip_prefix(src)
        .expect("the file is below the folder");
    let mut module: Vec<String> = path
        .with_extension("")
        .iter()
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    module.pop_if(|name| ["mod", "lib", "main"].contains(&name.as_str()));
    module
}

/// The modules that exist only in tests, by the text of the file that declares them.
fn test_modules(text: &str) -> BTreeSet<String> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let declared = lines.windows(2).filter(|pair| pair[0] == "#[cfg(test)]");
    declared
        .filter_map(|pair| pair[1].strip_suffix(';')?.split("mod ").nth(1))
        .map(str::to_owned)
        .collect()
}

/// The code of a file without comments and without the tests at its end.
fn code_of(file: &Path) -> String {
    let code = without_comments(&read(file));
    let end = code.find("#[cfg(test)]\nmod tests {");
    code[..end.unwrap_or(code.len())].to_owned()
}

/// The file that declares a folder's modules.
fn own_file(folder: &Path) -> String {
    let candidates = ["lib.rs", "mod.rs", "main.rs"].map(|name| folder.join(name));
    let own = candidates.into_iter().find(|path| path.exists());
    without_comments(&read(&own.unwrap_or_else(|| folder.with_extension("rs"))))
}

/// Returns the imports that go up.
fn upward_imports(folder: &str, floors: &[&str]) -> Vec<String> {
    let path = root().join(folder);
    let src = path
        .ancestors()
        .find(|path| path.ends_with("src"))
        .expect("floors are those of a folder below src");
    let above = module_of(&path.join("mod.rs"), src);
    let own = own_file(&path);
    let (tests, exports) = (test_modules(&own), Paths::new(&own).exports());
    let ground = floors.len();
    let floor_of = |module: &str| {
        let is_there = |floor: &&str| floor.split(' ').any(|name| name == module);
        floors.iter().position(is_there).unwrap_or(ground)
    };

    let mut violations = Vec::new();
    for module in floors.iter().flat_map(|floor| floor.split(' ')) {
        if !path.join(module).is_dir() && !path.join(module).with_extension("rs").exists() {
            violations.push(format!("{folder}: there is no {module}"));
        }
    }
    for file in files(&path, "rs") {
        let module = module_of(&file, src);
        let Some(from) = module.get(above.len()) else {
            continue;
        };
        if tests.contains(from) || module.iter().any(|name| name == "tests") {
            continue;
        }
        for import in Paths::new(&code_of(&file)).imports(&module) {
            let Some(name) = import.path.strip_prefix(&above[..]).and_then(<[_]>::first) else {
                continue;
            };
            let to = exports.get(name).unwrap_or(name);
            if floor_of(to) < floor_of(from) && !tests.contains(to) {
                let (file, line) = (shown(&file), import.line);
                violations.push(format!("{file}:{line}: {from} imports from {to}"));
            }
        }
    }
    violations
}

#[test]
fn imports_go_down_between_folders() {
    let violations: Vec<String> = FLOORS
        .iter()
        .flat_map(|(folder, floors)| upward_imports(folder, floors))
        .collect();
    assert_none(
        "a module imports only from its own floor and those below",
        &violations,
    );
}

#[test]
fn paths_are_read_in_every_form() {
    let check = |code: &str, expected: &[&str]| {
        let module = ["a".to_owned(), "b".to_owned()];
        let found = Paths::new(code).imports(&module);
        let found: Vec<_> = found.iter().map(|import| import.path.join("::")).collect();
        assert_eq!(found, expected, "{code}");
    };
    check("use std::fmt; pub(crate) fn f(self) {}", &[]);
    check("use crate::c::D;", &["c::D"]);
    check(
        "use super::c::D; use self::e::F;",
        &["a::c::D", "a::b::e::F"],
    );
    check(
        "use crate::{c::{D, E as X}, f::*};\nlet g = crate::g::h(1);",
        &["c::D", "c::E", "f::*", "g::h"],
    );
    let exports = Paths::new("mod a; pub use a::{B, c::D}; pub use e::F as G;").exports();
    let pairs: Vec<_> = exports
        .iter()
        .map(|(name, module)| (&**name, &**module))
        .collect();
    assert_eq!(pairs, [("B", "a"), ("D", "a"), ("G", "e")]);
}
