//! [`Host`]: the folders, the user and the service of the host that is being set up.
//!
//! Only the service user opens data directories. In that user's folder, root creates files
//! exclusively, so it follows no symbolic link that the user has left there.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use dunlin_durable::{Kind, create_folders};
use dunlin_node::config::{ConfigFile, host_of, listen_address};
use dunlin_node::daemon::service_config;
use dunlin_node::data_directory::own_files;
use dunlin_protocol::Status;
use serde_json::Value;

use crate::cli::access::context::create_owned;
use crate::cli::context::{CONFIG_FOLDER, CONTEXT, RECEIPT};
use crate::cli::failure::Failure;
use crate::cli::members::folder::cannot;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::say;

/// Name of the package's service, user and group.
const SERVICE: &str = "dunlin";
const STATE_FOLDER: &str = "/var/lib/dunlin";
pub(super) const CONFIG: &str = "node.toml";
/// The configuration of a founder until it has bootstrapped. The service never reads it.
pub(super) const PENDING: &str = "init.toml";
pub(super) const RESUME: &str = "Fix the cause, then run the same command again to resume";

pub(super) struct Host {
    /// The folder of the configuration, which outlives a missing volume.
    pub(super) config: PathBuf,
    /// The folder of the data and the node's certificates.
    pub(super) state: PathBuf,
    /// User and group id of the service, or `None` with `--out`.
    user: Option<(u32, u32)>,
    _lock: File,
}

impl Host {
    /// Locks the folder `out`, or else the service's, against a concurrent setup.
    pub(super) fn open(common: &Common, out: Option<&Path>) -> Result<Self, Failure> {
        if common.at_prompt {
            return Err(Failure::usage("run this outside of `dunlin shell`"));
        }
        let user = out.is_none().then(service_user).transpose();
        let user =
            user.map_err(|it| it.advice("Without root or systemd, use --out DIR instead"))?;
        let [config, state] =
            [CONFIG_FOLDER, STATE_FOLDER].map(|it| out.unwrap_or(Path::new(it)).to_owned());
        create_folders(&config, 0o755).map_err(|e| cannot("create", &config, &e))?;
        if let Some((user, group)) = user.filter(|_| !state.exists()) {
            create_folders(&state, 0o750)
                .and_then(|()| std::os::unix::fs::chown(&state, Some(user), Some(group)))
                .map_err(|e| cannot("create", &state, &e))?;
        }
        let lock = File::open(&config).map_err(|e| cannot("open", &config, &e))?;
        lock.try_lock().map_err(|e| {
            cannot("lock", &config, &e.into()).advice("Wait for the other command that sets it up")
        })?;
        Ok(Self {
            config,
            state,
            user,
            _lock: lock,
        })
    }

    pub(super) fn is_service(&self) -> bool {
        self.user.is_some()
    }

    /// Returns the command that has begun to set up this host.
    pub(super) fn receipt(&self) -> Option<String> {
        let text = fs::read_to_string(self.config.join(RECEIPT)).ok()?;
        Some(text.trim_end().to_owned())
    }

    pub(super) fn write_receipt(&self, command: &str) -> Result<(), Failure> {
        let file = self.config.join(RECEIPT);
        dunlin_durable::write(&file, format!("{command}\n"), Kind::Secret)
            .map_err(|e| cannot("write", &file, &e))
    }

    /// Returns the data directories and bootstrap markers on this host.
    pub(super) fn data(&self) -> Vec<PathBuf> {
        let is_data = |path: &PathBuf| {
            let has_files = |folder: &Path| own_files(folder).is_ok_and(|it| !it.is_empty());
            path.extension().is_some_and(|it| it == "bootstrapped")
                || has_files(path)
                || has_files(&path.join("data"))
        };
        let folders = [&self.config, &self.state].map(fs::read_dir);
        let entries = folders.into_iter().flatten().flatten().flatten();
        let all = entries.map(|it| it.path()).chain([self.state.clone()]);
        let mut found: Vec<_> = all.filter(is_data).collect();
        if found.len() > 1 {
            found.retain(|it| *it != self.state);
        }
        found
    }

    /// Fails if the host has anything of a node, or one of these further files.
    pub(super) fn check_unused(&self, more: &[PathBuf]) -> Result<(), Failure> {
        let own = [&self.config, &self.state]
            .map(|it| [CONFIG, PENDING, CONTEXT].map(|name| it.join(name)));
        let files = own.iter().flatten().chain(more).cloned();
        let found = files
            .filter(|it| it.symlink_metadata().is_ok())
            .chain(self.data());
        let mut found: Vec<_> = found.map(|it| it.display().to_string()).collect();
        if found.is_empty() {
            return Ok(());
        }
        found.sort();
        found.dedup();
        let message = format!("this host has files of a node: {}", found.join(", "));
        let origin = self
            .receipt()
            .map(|it| format!("It was set up by `{it}`. "));
        Err(Failure::local(message).advice(&format!(
            "{}Nothing was changed. To start over, stop the node and move these files away",
            origin.unwrap_or_default()
        )))
    }

    /// Creates a file that only the node's user may read.
    pub(super) fn create_state(&self, file: &Path, text: &str) -> Result<(), Failure> {
        create_owned(file, text, 0o600, self.user)
    }

    /// Makes paths that are relative to the state folder valid in the configuration folder.
    pub(super) fn anchor(&self, config: &mut ConfigFile) {
        let tls = &mut config.tls;
        if self.is_service() {
            for path in [&mut config.data, &mut tls.ca, &mut tls.cert, &mut tls.key] {
                *path = self.state.join(&*path);
            }
        }
    }

    /// Creates a configuration that the service can read, but not change. It may contain secrets.
    pub(super) fn create_config(&self, name: &str, text: &str) -> Result<(), Failure> {
        let owner = self.user.map(|(_, group)| (0, group));
        create_owned(&self.config.join(name), text, 0o640, owner)
    }

    /// Returns a command that runs this binary as the node's user.
    pub(super) fn dunlin(&self) -> Result<Command, Failure> {
        let program = std::env::current_exe();
        let program =
            program.map_err(|e| Failure::local(format!("cannot find this binary: {e}")))?;
        let mut command = Command::new(&program);
        if self.is_service() {
            // Unlike `CommandExt::uid`, this gives the user its groups, such as ssl-cert.
            command = Command::new("setpriv");
            command.args(["--reuid", SERVICE, "--regid", SERVICE, "--init-groups"]);
            command.arg(program).current_dir("/");
        }
        command
            .env("DUNLIN_LOG", "error")
            .env_remove("NOTIFY_SOCKET");
        Ok(command)
    }

    /// Runs `serve --check` as the node's user. Returns the warnings.
    pub(super) fn check(&self, name: &str) -> Result<Vec<String>, Failure> {
        let mut command = self.dunlin()?;
        command.args(["serve", "--check", "--running", "--json", "--config"]);
        let ended = run(command.arg(self.config.join(name)))?;
        let report: Value = serde_json::from_slice(&ended.stdout).unwrap_or_default();
        let findings = |result: &str| -> Vec<String> {
            let all = report["checks"].as_array().into_iter().flatten();
            let found = all.filter(|it| it["result"] == result);
            found
                .filter_map(|it| Some(it["message"].as_str()?.to_owned()))
                .collect()
        };
        succeeded(&ended).map_err(|failure| {
            let errors = findings("error");
            errors.iter().fold(failure, |all, it| all.advice(it))
        })?;
        Ok(findings("warning"))
    }

    /// Checks the configuration, and starts the service if there is one. Never restarts it.
    pub(super) fn start(&self) -> Result<(), Failure> {
        for warning in self.check(CONFIG)? {
            say(&format!("warning: {warning}"));
        }
        if !self.is_service() {
            return Ok(());
        }
        let ended = run(Command::new("systemctl").args(["enable", "--now", SERVICE]))?;
        succeeded(&ended).map_err(|it| it.advice("`journalctl -u dunlin` shows the node's log"))
    }

    /// Returns the options with which to connect to this host's cluster, whatever was typed.
    pub(super) fn connection(&self, common: &Common) -> Common {
        Common {
            keyspace: "default".to_owned(),
            context: Some(self.config.join(CONTEXT)),
            at: None,
            region: None,
            session: None,
            timeout: common.change_timeout(),
            ..common.clone()
        }
    }
}

/// Checks that the service can be set up. Returns its user and group id.
fn service_user() -> Result<(u32, u32), Failure> {
    if !rustix::process::geteuid().is_root() {
        return Err(Failure::local(
            "setting up the service needs root: use sudo",
        ));
    }
    if !Path::new("/run/systemd/system").exists() {
        return Err(Failure::local("this host does not run systemd"));
    }
    let id = |option| {
        let ended = Command::new("id").args([option, SERVICE]).output().ok()?;
        String::from_utf8_lossy(&ended.stdout).trim().parse().ok()
    };
    let (Some(config), Some(ids)) = (service_config(), id("-u").zip(id("-g"))) else {
        let message = "dunlin.service or the user `dunlin` is missing: install the package";
        return Err(Failure::local(message));
    };
    if config != Path::new(CONFIG_FOLDER).join(CONFIG) {
        return Err(Failure::local(format!(
            "dunlin.service is set up for {}: remove DUNLIN_CONFIG from /etc/default/dunlin or the unit's drop-ins",
            config.display()
        )));
    }
    Ok(ids)
}

fn run(command: &mut Command) -> Result<Output, Failure> {
    let ended = command.output();
    ended.map_err(|e| cannot("run", Path::new(command.get_program()), &e))
}

/// Returns the error of a process: the one that it printed as JSON, or else its stderr.
pub(super) fn succeeded(ended: &Output) -> Result<(), Failure> {
    if ended.status.success() {
        return Ok(());
    }
    let report: Value = serde_json::from_slice(&ended.stdout).unwrap_or_default();
    let status = Status::ALL.iter().find(|it| report["code"] == it.code());
    Err(match status.zip(report["message"].as_str()) {
        Some((status, message)) => Failure::new(*status, message),
        None => {
            let said = String::from_utf8_lossy(&ended.stderr);
            Failure::local(format!("{} ({})", said.trim(), ended.status))
        }
    })
}

/// Refuses the address of another host, as in a command that was pasted into the wrong terminal.
pub(super) fn check_own(address: &str) -> Result<(), Failure> {
    let found = listen_address(address);
    let found = found.map_err(|why| Failure::usage(format!("--address: {why}")))?;
    UdpSocket::bind((found.ip(), 0)).map(drop).map_err(|_| {
        Failure::usage(format!(
            "{} is not an address of this host. Run the command there, or add --behind-nat if it is forwarded here",
            host_of(address)
        ))
    })
}

/// Refuses to invite a host that runs a node, as when a reinstalled host repeats its `init`.
pub(super) fn check_vacant<'a>(addresses: impl Iterator<Item = &'a str>) -> Result<(), Failure> {
    let taken: Vec<&str> = std::thread::scope(|scope| {
        let probe = |address| scope.spawn(move || speaks_quic(address).map(|()| address));
        let probes = Vec::from_iter(addresses.map(probe));
        probes
            .into_iter()
            .filter_map(|it| it.join().ok()?)
            .collect()
    });
    if taken.is_empty() {
        return Ok(());
    }
    let message = format!("a node runs at {} already", taken.join(", "));
    Err(Failure::local(message).advice(
        "Nothing was changed, because this would start a second cluster. To bring this host back into theirs, run `dunlin node replace` there. For a new cluster, stop those nodes first",
    ))
}

/// A QUIC server answers a packet of a reserved version, without any certificate (RFC 9000, 6).
fn speaks_quic(address: &str) -> Option<()> {
    let to = address.to_socket_addrs().ok()?.next()?;
    let socket = if to.is_ipv4() {
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
    } else {
        UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))
    };
    let socket = socket.ok()?;
    socket.connect(to).ok()?;
    socket
        .set_read_timeout(Some(Duration::from_millis(500)))
        .ok()?;
    let (mut packet, mut reply) = ([0; 1_200], [0; 1_200]);
    // A long header, the version, and the length of the destination's id.
    packet[..6].copy_from_slice(&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a, 8]);
    let mut ask = || socket.send(&packet).and_then(|_| socket.recv(&mut reply));
    let len = ask().or_else(|_| ask()).ok()?;
    (len > 5 && reply[1..5] == [0; 4]).then_some(())
}

/// Removes a file if it exists.
pub(super) fn discard(file: &Path) -> Result<(), Failure> {
    match dunlin_durable::remove(file) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(cannot("remove", file, &error)),
        _ => Ok(()),
    }
}

pub(super) fn read(file: &Path) -> Result<String, Failure> {
    let text = File::open(file).and_then(dunlin_protocol::forms::read_text);
    text.map_err(|e| cannot("read", file, &e))
}

pub(super) fn parse(text: &str) -> Result<ConfigFile, Failure> {
    toml::from_str(text).map_err(|e| Failure::new(Status::InvalidConfig, e.to_string()))
}
