//! `NodeList`: nodes in a sentence, and other lists of names.

use std::collections::BTreeSet;
use std::fmt;

use crate::id::NodeId;

/// Maximum number of names in an abridged list.
const MOST_NAMED: usize = 8;

/// Displays nodes as "node 1", or as "nodes 1, 2 and 3".
#[derive(Clone, Copy, Debug)]
pub struct NodeList<'a>(pub &'a BTreeSet<NodeId>);

impl fmt::Display for NodeList<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ids: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        match &ids[..] {
            [] => f.write_str("no node"),
            [one] => write!(f, "node {one}"),
            [first @ .., last] => write!(f, "nodes {} and {last}", first.join(", ")),
        }
    }
}

/// Lists the first names and counts the others: "a, b and 3 more".
pub fn abridge(mut names: impl Iterator<Item = String>) -> String {
    let first: Vec<_> = names.by_ref().take(MOST_NAMED).collect();
    match names.count() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}
