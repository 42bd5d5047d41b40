//! The machines against real registers: tables of single operations, and a randomised model of many
//! at once.

mod cluster;
mod copy;
mod full_disks;
mod model;
mod proposer;
mod read;
mod regions;
mod run;
mod scan;
mod stubs;
mod tally;
mod write;
