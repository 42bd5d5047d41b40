//! Integration tests of the node and of the binary.

#[path = "node/access.rs"]
mod access;
#[path = "node/certificate_checks.rs"]
mod certificate_checks;
#[path = "node/cold.rs"]
mod cold;
#[path = "node/data_files.rs"]
mod data_files;
#[path = "node/diagnostics.rs"]
mod diagnostics;
#[path = "node/direct.rs"]
mod direct;
#[path = "node/health.rs"]
mod health;
#[path = "node/hosts/mod.rs"]
mod hosts;
#[path = "node/ledger.rs"]
mod ledger;
#[path = "node/limits.rs"]
mod limits;
#[path = "node/liveness.rs"]
mod liveness;
#[path = "node/old_copies.rs"]
mod old_copies;
#[path = "node/operator.rs"]
mod operator;
#[path = "node/program/mod.rs"]
mod program;
#[path = "node/schedules/mod.rs"]
mod schedules;
#[path = "node/server.rs"]
mod server;
#[path = "node/snapshot.rs"]
mod snapshot;
#[path = "node/transport/mod.rs"]
mod transport;
#[path = "node/unauthenticated.rs"]
mod unauthenticated;
#[path = "node/volumes.rs"]
mod volumes;
