//! `NodeList`: nodes in a sentence.

use std::collections::BTreeSet;
use std::fmt;

use crate::id::NodeId;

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
