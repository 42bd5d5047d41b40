//! What runs a [`Node`](crate::Node) on a machine: the threads that wait for its disk, its network
//! connections, its clocks and its start and stop.
//!
//! The shell decides nothing that the cluster has to agree on; that is left to the core.

mod certificate_files;
mod disk_use;
mod log_writer;
mod readers;
mod reminder;
mod scrubber;
mod server;
mod thread;
pub mod transport;
mod wall_clock;
mod worker;

pub use certificate_files::{follow_certificates, install_authorities, install_certificate};
pub use log_writer::WriterPlace;
pub use reminder::Reminder;
pub use server::{
    Admissions, Environment, Liveness, Meter, Metrics, Probe, ServeError, Server, Stuck,
    prepare_member,
};
pub use wall_clock::{since_epoch, system_time, time_suspended};
pub use {
    certificate_files::Texts,
    disk_use::disk_space,
    server::{Interceptor, inspect},
};
