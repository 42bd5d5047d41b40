//! [`Sandbox`]: the paths and ports that systemd lets the service use. See systemd.exec(5).

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dunlin_protocol::Status;

use super::unit::{NAME, Unit};
use super::{Report, Verdict};
use crate::config::Config;

const CHECK: &str = "sandbox";
const EDIT: &str = "with `systemctl edit dunlin`";
const CAPABILITY: &str = "CAP_NET_BIND_SERVICE";

/// What the service may do below a path.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Access {
    Write,
    Read,
    /// This setting hides the path.
    Hidden(&'static str),
}

/// The limits of the installed service.
pub(super) struct Sandbox {
    unit: Unit,
    /// What a conflict means. Another configuration may not be for the service.
    verdict: Verdict,
}

impl Sandbox {
    /// Returns `None` if no service is installed.
    pub(super) fn find(config: &Config) -> Option<Self> {
        let unit = Unit::load()?;
        let files = unit.config().zip(config.bootstrap.config_file.as_ref());
        let verdict = if files.is_some_and(|(its, own)| resolve(&its) == resolve(own)) {
            Verdict::Error(Status::Local)
        } else {
            Verdict::Warning
        };
        Some(Self { unit, verdict })
    }

    /// Checks the files and the port of a node.
    pub(super) fn check_node(&self, config: &Config, report: &mut Report) {
        let (tls, before) = (&config.tls, report.findings.len());
        for path in [&tls.ca, &tls.cert, &tls.key, &config.data] {
            self.check_visible(path, report);
        }
        let read_only = |path: &Path| {
            let (path, access) = (resolve(path), self.access(path));
            let path = path.display();
            (access == Access::Read)
                .then(|| format!("{NAME} cannot write {path}: add `ReadWritePaths={path}` {EDIT}"))
        };
        if let Some(message) = read_only(&config.data) {
            report.add(CHECK, self.verdict, message);
        }
        let files = [&tls.cert, &tls.key].map(|file| resolve(file));
        if let Some(why) = files.iter().find_map(|file| read_only(file.parent()?)) {
            let message = format!("the node cannot renew its certificate, because {why}");
            report.warn(CHECK, message);
        }
        self.check_port(config.listen, report);
        if report.findings.len() == before {
            report.pass(CHECK, format!("{NAME} may use the node's files and port"));
        }
    }

    /// Checks what the nodes of a process share.
    pub(super) fn check_process(&self, config: &Config, report: &mut Report) {
        if self.verdict != Verdict::Warning {
            self.check_visible(&config.bootstrap.config_folder, report);
        }
        for (_, section) in config.listeners() {
            self.check_port(section.listen, report);
        }
    }

    /// Returns whether the service could bind a port that this process was denied.
    pub(super) fn grants_port(&self, error: &io::Error) -> bool {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        is_denied && self.verdict != Verdict::Warning && self.binds_low_ports()
    }

    fn check_visible(&self, path: &Path, report: &mut Report) {
        if let Access::Hidden(setting) = self.access(path) {
            let path = resolve(path);
            let message = format!(
                "{NAME} cannot see {}: move it, or change `{setting}=` {EDIT}",
                path.display()
            );
            report.add(CHECK, self.verdict, message);
        }
    }

    fn check_port(&self, address: SocketAddr, report: &mut Report) {
        let first = fs::read_to_string("/proc/sys/net/ipv4/ip_unprivileged_port_start");
        let first = first.ok().and_then(|it| it.trim().parse().ok());
        if (1..first.unwrap_or(1_024)).contains(&address.port()) && !self.binds_low_ports() {
            let message = format!(
                "{NAME} cannot bind {address}: use a higher port, or add {CAPABILITY} to `AmbientCapabilities=` and `CapabilityBoundingSet=` {EDIT}"
            );
            report.add(CHECK, self.verdict, message);
        }
    }

    fn binds_low_ports(&self) -> bool {
        let has = |name| {
            let list = self.unit.list(name).join(" ").to_ascii_uppercase();
            list.contains(CAPABILITY) != list.starts_with('~')
        };
        let (bounds, user) = ("CapabilityBoundingSet", self.unit.value("User"));
        let is_root = matches!(user, None | Some("" | "root" | "0"));
        (self.unit.value(bounds).is_none() || has(bounds))
            && (is_root || has("AmbientCapabilities"))
    }

    fn access(&self, path: &Path) -> Access {
        let (unit, target) = (&self.unit, resolve(path));
        let all = |paths: &str| Vec::from_iter(paths.split_whitespace().map(PathBuf::from));
        let when = |is_set: bool, paths| all(if is_set { paths } else { "" });
        let is = |name, value| unit.value(name) == Some(value);
        let (home, system, tmp) = ("ProtectHome", "ProtectSystem", "PrivateTmp");
        let homes = "/home /root /run/user";
        // Returns the depth of the innermost folder that contains the path.
        let depth = |folders: &[PathBuf], path: &Path| {
            let folders = folders.iter().map(|it| resolve(it));
            let above = folders.filter(|it| path.starts_with(it));
            above.map(|it| it.components().count()).max()
        };
        let (bound, bound_to_read) = (unit.paths("BindPaths"), unit.paths("BindReadOnlyPaths"));
        let is_bound = depth(&bound, &target).or(depth(&bound_to_read, &target));
        let is_unbound = is_bound.is_none();
        // A hidden link is of no use either.
        let named = std::path::absolute(path).unwrap_or_default();
        let has_private_tmp = unit.is_on(tmp) || is(tmp, "disconnected");
        for (setting, folders) in [
            ("InaccessiblePaths", unit.paths("InaccessiblePaths")),
            (home, when(unit.is_on(home), homes)),
            (home, when(is(home, "tmpfs") && is_unbound, homes)),
            (tmp, when(has_private_tmp && is_unbound, "/tmp /var/tmp")),
        ] {
            if depth(&folders, &target)
                .or(depth(&folders, &named))
                .is_some()
            {
                return Access::Hidden(setting);
            }
        }
        let read_only = [
            when(is(system, "strict"), "/"),
            when(is(system, "full"), "/usr /boot /efi /etc"),
            when(unit.is_on(system), "/usr /boot /efi"),
            when(is(home, "read-only"), homes),
            unit.paths("ReadOnlyPaths"),
            bound_to_read,
        ];
        let state = unit.list("StateDirectory");
        let state = state.iter().map(|it| Path::new("/var/lib").join(it));
        let writable = [state.collect(), unit.paths("ReadWritePaths"), bound];
        if depth(&read_only.concat(), &target) > depth(&writable.concat(), &target) {
            Access::Read
        } else {
            Access::Write
        }
    }
}

/// Follows the links in a path, whose end need not exist.
fn resolve(path: &Path) -> PathBuf {
    let whole = std::path::absolute(Path::new(".").join(path)).unwrap_or_default();
    let resolved = whole.ancestors().find_map(|part| {
        let rest = whole.strip_prefix(part).ok()?;
        Some(fs::canonicalize(part).ok()?.iter().chain(rest).collect())
    });
    resolved.unwrap_or(whole)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sandbox(drop_in: &str) -> Sandbox {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/deb/dunlin.service");
        let unit = Unit::parse(&(fs::read_to_string(file).expect("there") + drop_in));
        let verdict = Verdict::Warning;
        Sandbox { unit, verdict }
    }

    #[test]
    fn the_shipped_unit_and_its_drop_ins_are_understood() {
        use Access::{Hidden, Read, Write};
        for (drop_in, path, expected) in [
            ("", "/var/lib/dunlin/data", Write),
            ("", "/var/lib/dunlin2", Read),
            ("", "/tmp/data", Hidden("PrivateTmp")),
            ("ReadWritePaths=/home/a", "/home/a", Hidden("ProtectHome")),
            ("ProtectHome=tmpfs\nBindPaths=/x:/home/a", "/home/a", Write),
            ("ReadWritePaths=/a \\\n\"-/b c\"", "/b c/data", Write),
            ("ReadWritePaths=/a\nReadWritePaths=", "/a", Read),
            ("ReadWritePaths=/a\nReadOnlyPaths=/a/b", "/a/b/c", Read),
            ("ProtectSystem=full", "/a", Write),
        ] {
            let found = sandbox(drop_in).access(Path::new(path));
            assert_eq!(found, expected, "{drop_in} {path}");
        }
        let ambient = format!("AmbientCapabilities={CAPABILITY}\n");
        let both = format!("{ambient}CapabilityBoundingSet={CAPABILITY}");
        let binds = ["", &ambient, &both].map(|it| sandbox(it).binds_low_ports());
        assert_eq!(binds, [false, false, true]);
    }
}
