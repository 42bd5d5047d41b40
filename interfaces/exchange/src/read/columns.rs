//! Gives each column of a table a unique name, and finds the column that a user means.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_protocol::forms::trim;

/// Returns a distinct name for each cell of a header. An empty cell becomes `column N`, and a
/// repeated name gets `.1`, `.2` and so on, as in pandas.
pub(super) fn unique(names: &[String]) -> Vec<String> {
    let mut taken = BTreeSet::from_iter(names.iter().cloned());
    let (mut seen, mut suffixes) = (BTreeSet::new(), BTreeMap::new());
    let mut all = Vec::with_capacity(names.len());
    for (at, name) in names.iter().enumerate() {
        let stem = if name.is_empty() {
            format!("column {}", at + 1)
        } else {
            name.clone()
        };
        let mut free = stem.clone();
        if name.is_empty() || !seen.insert(name) {
            let suffix = suffixes.entry(stem.clone()).or_insert(0);
            while !taken.insert(free.clone()) {
                *suffix += 1;
                free = format!("{stem}.{suffix}");
            }
        }
        all.push(free);
    }
    all
}

/// Returns the column that `name` selects by name, or else by position.
pub(super) fn column(names: &[String], name: &str) -> Option<usize> {
    by_name(names, name).or_else(|| position(name).filter(|at| *at < names.len()))
}

/// Returns the column with this name, or else the first whose name differs only in case.
pub(super) fn by_name(names: &[String], name: &str) -> Option<usize> {
    let name = Some(trim(name)).filter(|name| !name.is_empty())?;
    let lower = name.to_lowercase();
    let find = |names: &[String]| {
        let exact = names.iter().position(|other| other == name);
        exact.or_else(|| names.iter().position(|other| other.to_lowercase() == lower))
    };
    find(names).or_else(|| name.contains('.').then(|| find(&unique(names)))?)
}

/// Returns whether `name` is a number that could count the columns. A higher number, such as a
/// year, can only be a name.
pub(super) fn is_number(names: &[String], name: &str) -> bool {
    trim(name).parse().is_ok_and(|n: usize| n <= names.len())
}

/// Reads `column 1`, `1`, or pandas' `Unnamed: 0`. The empty name is that of an index column.
fn position(name: &str) -> Option<usize> {
    let name = trim(name).to_ascii_lowercase();
    if name.is_empty() {
        return Some(0);
    }
    if let Some(index) = name.strip_prefix("unnamed:") {
        return trim(index).parse().ok();
    }
    let number = trim(name.strip_prefix("column").unwrap_or(&name));
    number.parse::<usize>().ok()?.checked_sub(1)
}
