//! Prints the partitions that still move because members came or went.

use dunlin_node::admin::Moves;

use crate::cli::failure::Failure;
use crate::cli::terminal::output::{Output, counted};

/// Prints what moves, if anything does.
pub(super) fn print(moves: &Moves, output: &mut Output) -> Result<(), Failure> {
    for (node, held) in &moves.leaving {
        let held = counted(*held, "partition");
        output.line(format!("node {node} leaves, and still holds {held}"))?;
    }
    for node in &moves.newcomers {
        output.line(format!(
            "node {node} has joined, and gets its share of the data once it runs with its clock in sync"
        ))?;
    }
    for (node, left) in &moves.copying {
        let left = counted(*left, "partition");
        output.line(format!("node {node} still has to copy {left}"))?;
    }
    Ok(())
}
