//! Schedules of a few whole nodes, written by hand. Messages are held back, logs hang and clocks
//! differ.

mod chunks;
mod clocks;
mod committing;
mod copying;
mod counting;
mod dropping;
mod edits;
mod expiry;
mod explore;
mod hand_over;
mod hanging;
mod healing;
mod keyspaces;
mod limits;
mod members;
mod memory;
mod moving;
mod net;
mod plain;
mod promises;
mod recovery;
mod scans;
mod slow;
mod unused_chunks;
mod upgrades;
