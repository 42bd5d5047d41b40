//! The engine from outside: against a model, across crashes, and with faults of every kind.

#![allow(deprecated, reason = "deprecated functions have to keep working")]

mod aged;
mod basics;
mod cache;
mod changes;
mod cold;
mod collection;
mod compaction;
mod compression;
mod crash;
mod damage;
mod digests;
mod discard;
mod disks;
mod expiry;
mod fixture;
mod foreign_files;
mod full;
mod garbage;
mod intercepted;
mod named;
mod pace;
mod pinned;
mod purge;
mod rest;
mod scans;
mod sorted;
mod staging;
mod support;
mod tables;
mod threads;
mod writer;
