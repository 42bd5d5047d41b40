//! [`check`]: finds out whether the nodes of a configuration could start on this machine.
//!
//! It creates no folder, changes no file, and sends nothing to other nodes.

mod certificates;
mod disk;
mod sandbox;
mod unit;

use std::io;
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};

use dunlin_protocol::{NodeId, Status};
use dunlin_storage::{Options, Sync};

use super::{DaemonError, address_warnings};
use crate::ServeError;
use crate::admin::counted;
use crate::config::{Config, check_public_address, machine_memory};
use crate::transport::Socket;
use sandbox::Sandbox;

/// The result of one check.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Finding {
    /// The node, or `None` if it concerns the whole process.
    pub node: Option<NodeId>,
    /// What was checked, in one word that never changes.
    pub check: &'static str,
    /// How serious it is.
    pub verdict: Verdict,
    /// What was found, and what to do about it.
    pub message: String,
}

/// How serious a [`Finding`] is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Verdict {
    /// All is well.
    Ok,
    /// The node would serve, but somebody should look at this.
    Warning,
    /// The node would not start, or would take no writes.
    Error(Status),
}

impl Verdict {
    /// The verdict in one word, which never changes.
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warning => "warning",
            Self::Error(_) => "error",
        }
    }

    /// Returns the code of an error.
    pub fn status(self) -> Option<Status> {
        match self {
            Self::Error(status) => Some(status),
            Self::Ok | Self::Warning => None,
        }
    }
}

/// The findings so far, and the node that the next ones are about.
#[derive(Default)]
struct Report {
    findings: Vec<Finding>,
    node: Option<NodeId>,
}

impl Report {
    fn add(&mut self, check: &'static str, verdict: Verdict, message: impl Into<String>) {
        self.findings.push(Finding {
            node: self.node,
            check,
            verdict,
            message: message.into(),
        });
    }

    fn pass(&mut self, check: &'static str, message: impl Into<String>) {
        self.add(check, Verdict::Ok, message);
    }

    fn warn(&mut self, check: &'static str, message: impl Into<String>) {
        self.add(check, Verdict::Warning, message);
    }

    /// Adds the error with which a start would end.
    fn fail(&mut self, check: &'static str, error: impl Into<DaemonError>) {
        let error = error.into();
        self.add(check, Verdict::Error(error.status()), error.to_string());
    }
}

/// Checks the settings, certificates, disks and ports of the nodes that [`Config::load`] found.
/// Blocks while it waits for disks and for names.
///
/// With `may_run`, it is no error if a process runs on their data and their ports are taken.
pub fn check(configs: &[Config], may_run: bool) -> Vec<Finding> {
    let mut report = Report::default();
    let Some(first) = configs.first() else {
        return report.findings;
    };
    settings(first, configs, &mut report);
    if let Some(total) = machine_memory() {
        memory(configs, total, &mut report);
    }
    let sandbox = Sandbox::find(first);
    let grants = |error: &io::Error| sandbox.as_ref().is_some_and(|it| it.grants_port(error));
    let mut any_runs = false;
    for config in configs {
        report.node = Some(config.id);
        certificates::check(config, &mut report);
        let runs = disk::check(config, may_run, &mut report) && may_run;
        any_runs |= runs;
        if let Some(sandbox) = &sandbox {
            sandbox.check_node(config, &mut report);
        }
        let address = config.listen;
        match Socket::try_bind(address) {
            Ok(warning) => {
                report.pass("port", format!("{address} (UDP) is free"));
                warning
                    .into_iter()
                    .for_each(|it| report.warn("buffers", it));
            }
            Err(error) if runs && is_taken(&error) => report.pass("port", held(address, "UDP")),
            Err(error) if grants(&error) => report.pass("port", granted(address)),
            Err(source) => report.fail("port", ServeError::Bind { address, source }),
        }
    }
    report.node = None;
    certificates::check_public(first, &mut report);
    if let Some(sandbox) = &sandbox {
        sandbox.check_process(first, &mut report);
    }
    for (front_end, section) in first.listeners() {
        let address = section.listen;
        match TcpListener::bind(address) {
            Ok(_) => report.pass("port", format!("{address} (TCP) is free")),
            Err(error) if any_runs && is_taken(&error) => report.pass("port", held(address, "TCP")),
            Err(error) if grants(&error) => report.pass("port", granted(address)),
            Err(source) => report.fail("port", DaemonError::listen(front_end, address, source)),
        }
    }
    report.findings
}

/// Returns the configuration file of the systemd service, if that is installed.
pub fn service_config() -> Option<std::path::PathBuf> {
    unit::Unit::load()?.config()
}

fn is_taken(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrInUse
}

fn held(address: SocketAddr, protocol: &str) -> String {
    format!("{address} ({protocol}) is taken, probably by the running node")
}

fn granted(address: SocketAddr) -> String {
    format!("this user may not bind {address}, but the service may")
}

/// Adds up the memory that the settings allow, and compares it with the `total` of the process.
fn memory(configs: &[Config], total: u64, report: &mut Report) {
    /// What the running and the kept interpreters take without a reservation.
    const LUA_MIB: u64 = 72;
    let sum = |of: fn(&Config) -> u64| configs.iter().map(of).sum::<u64>() >> 20;
    // Beyond this, the cache gives way.
    let cache = sum(|it| it.storage.cache_bytes.min(Options::default().cache_bytes));
    let writes = sum(|it| 2 * it.storage.memtable_bytes + it.storage.pending_limit_bytes);
    let clients = sum(|it| it.network.client_memory as u64);
    let listeners = configs[0].listeners().into_iter();
    let listeners = listeners.map(|it| it.1.memory_bytes as u64).sum::<u64>() >> 20;
    let has_scripts = configs[0].redis.as_ref().is_some_and(|it| it.scripts);
    let lua = if has_scripts { LUA_MIB } else { 0 };
    let (needed, total) = (cache + writes + clients + listeners + lua, total >> 20);
    let message =
        format!("the settings allow {needed} MiB under load, and the process has {total} MiB");
    if needed <= total {
        return report.pass("memory", message);
    }
    let scripts = has_scripts.then(|| format!(". `redis.scripts` takes {lua} MiB"));
    let scripts = scripts.unwrap_or_default();
    let message = format!(
        "{message}, so it may be killed. Add memory, or lower `network.client_memory_bytes` ({clients} MiB), the listeners' `memory_bytes` ({listeners} MiB), `storage.memtable_bytes` and `storage.pending_limit_bytes` ({writes} MiB), or `storage.cache_bytes` ({cache} MiB){scripts}"
    );
    report.warn("memory", message);
}

/// Looks for settings that are valid, but probably not what was meant.
fn settings(first: &Config, configs: &[Config], report: &mut Report) {
    let founders = &first.founders;
    let count = counted(founders.members.len() as u64, "founder");
    let message = format!("the cluster `{}` has {count}", founders.name);
    report.pass("settings", message);
    for warning in address_warnings(configs) {
        report.warn("addresses", warning);
    }
    for founder in &founders.members {
        let (id, address) = (founder.id, &founder.address);
        if check_public_address(address).is_ok()
            && let Err(error) = address.to_socket_addrs()
        {
            let message = format!("cannot resolve {address}, the address of founder {id}: {error}");
            report.warn("addresses", message);
        }
    }
    if first.storage.sync != Sync::Always {
        let message =
            "acknowledged writes may be lost in a power failure: `storage.sync` is relaxed";
        report.warn("settings", message);
    }
    for (front_end, section) in first.listeners() {
        let address = section.listen;
        if address.ip().is_loopback() {
            continue;
        }
        if section.open_to_everybody {
            let message = format!(
                "everybody who reaches {address} can read and change all keys: `open_to_everybody` is set"
            );
            report.warn("settings", message);
        } else if !section.tls {
            let name = front_end.name().to_ascii_lowercase();
            let message =
                format!("tokens and values reach {address} unencrypted: `{name}.tls` is off");
            report.warn("settings", message);
        }
    }
}
