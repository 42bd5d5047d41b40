//! Schedules of a few whole nodes, written by hand. Messages are held back, logs hang and clocks
//! differ. Most of them have broken a promise once.

mod chunks;
mod clocks;
mod copying;
mod counting;
mod edits;
mod explore;
mod hand_over;
mod hanging;
mod keyspaces;
mod limits;
mod members;
mod moving;
mod net;
mod plain;
mod promises;
mod recovery;
mod room;
mod scans;
mod slow;
mod upgrades;
