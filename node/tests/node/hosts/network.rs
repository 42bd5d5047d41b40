//! [`Network`]: hosts on this machine, each with an address and a network of its own.
//!
//! Everything is in network namespaces that the test makes. They vanish with its processes.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

/// Set in a process that has a network of its own.
const INSIDE: &str = "DUNLIN_TEST_NETWORK";

/// Hosts with the addresses 10.0.0.1, 10.0.0.2 and so on, and the machine of an operator, who is
/// the test itself.
pub(super) struct Network {
    folder: tempfile::TempDir,
    hosts: Vec<Host>,
}

struct Host {
    /// Keeps the host's network alive. It ends with the test.
    keeper: Child,
    /// Its running nodes.
    nodes: Vec<Child>,
}

/// Returns whether this process has a network and mounts of its own. If not, runs the test in one
/// that does, or says that this machine cannot.
pub(super) fn is_inside(test: &str) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let own = |program: &str| {
        let mut command = dunlin_tidy::command("unshare");
        command.args(["--net", "--mount", "--", program]);
        command
    };
    let tried = own("ip")
        .args(["link", "add", "try", "type", "bridge"])
        .output();
    let why = match tried {
        Ok(Output { status, .. }) if status.success() => {
            let program = std::env::current_exe().expect("this program");
            let mut again = own(&program.display().to_string());
            again.args([
                "--exact",
                test,
                "--include-ignored",
                "--nocapture",
                "--test-threads",
                "1",
            ]);
            let status = again.env(INSIDE, "1").status().expect("it runs");
            assert!(status.success(), "the test failed in its own network");
            return false;
        }
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    dunlin_tidy::skip(format!("{test}: it needs network namespaces: {why}"));
    false
}

impl Network {
    pub(super) fn new(hosts: usize) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let mut network = Self {
            folder,
            hosts: Vec::new(),
        };
        run("ip link set lo up");
        run("ip link add lan type bridge");
        run("ip addr add 10.0.0.254/24 dev lan");
        run("ip link set lan up");
        (0..hosts).for_each(|_| network.add());
        network
    }

    /// Gives the hosts the addresses fd00::1, fd00::2 and so on as well, and lets all of them
    /// resolve the names in `hosts`, which has the form of /etc/hosts.
    pub(super) fn add_ipv6_and_names(&self, hosts: &str) {
        run("ip addr add fd00::254/64 dev lan nodad");
        for host in 1..=self.hosts.len() {
            self.ip(host, &format!("addr add fd00::{host}/64 dev eth0 nodad"));
        }
        let file = self.folder.path().join("hosts");
        std::fs::write(&file, hosts).expect("written");
        run(&format!("mount --bind {} /etc/hosts", file.display()));
    }

    fn add(&mut self) {
        let number = self.hosts.len() + 1;
        let mut keeper = dunlin_tidy::command("unshare");
        keeper.args(["--net", "--", "sh", "-c", "echo; exec cat"]);
        keeper.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut keeper = keeper.spawn().expect("it starts");
        // Its first line says that the network is there.
        let mut line = [0];
        let out = keeper.stdout.as_mut().expect("piped");
        std::io::Read::read_exact(out, &mut line).expect("a line");
        let pid = keeper.id();
        self.hosts.push(Host {
            keeper,
            nodes: Vec::new(),
        });
        run(&format!(
            "ip link add host{number} type veth peer name eth0 netns {pid}"
        ));
        run(&format!("ip link set host{number} master lan up"));
        for line in [
            &format!("addr add 10.0.0.{number}/24 dev eth0"),
            "link set eth0 up",
            "link set lo up",
        ] {
            self.ip(number, line);
        }
        std::fs::create_dir(self.home(number)).expect("a folder");
    }

    /// Changes the network of a host.
    fn ip(&self, host: usize, line: &str) {
        run(&format!(
            "nsenter --target {} --net ip {line}",
            self.hosts[host - 1].keeper.id()
        ));
    }

    /// The folder of a host. That of host 0 is the operator's.
    pub(super) fn home(&self, host: usize) -> PathBuf {
        self.folder.path().join(format!("host-{host}"))
    }

    /// Host `from` cannot send to host `to` any more. The other direction works.
    pub(super) fn cut(&self, from: usize, to: usize) {
        self.ip(from, &format!("route add blackhole 10.0.0.{to}/32"));
    }

    pub(super) fn restore(&self, from: usize, to: usize) {
        self.ip(from, &format!("route del blackhole 10.0.0.{to}/32"));
    }

    /// Cuts a host off from all others, or connects it again.
    pub(super) fn unplug(&self, host: usize, is_out: bool) {
        run(&format!(
            "ip link set host{host} {}",
            if is_out { "down" } else { "up" }
        ));
    }

    /// Returns a command that a shell runs on a host, in its folder. Host 0 is the operator's.
    fn shell(&self, host: usize, script: &str) -> Command {
        let mut command = match host {
            0 => dunlin_tidy::command("sh"),
            _ => {
                let mut command = dunlin_tidy::command("nsenter");
                let keeper = self.hosts[host - 1].keeper.id().to_string();
                command.args(["--target", &keeper, "--net", "--", "sh"]);
                command
            }
        };
        let home = self.home(host);
        std::fs::create_dir_all(&home).expect("a folder");
        let program = Path::new(env!("CARGO_BIN_EXE_dunlin"));
        let path = format!(
            "{}:{}",
            program.parent().expect("a folder").display(),
            std::env::var("PATH").unwrap_or_default()
        );
        command
            .args(["-e", "-c", script])
            .current_dir(&home)
            .env("PATH", path)
            .env("HOME", &home)
            .env("XDG_RUNTIME_DIR", &home);
        command
            .env_remove("DUNLIN_CONTEXT")
            .env_remove("DUNLIN_CONFIG")
            .env_remove("DUNLIN_KEYSPACE")
            .env_remove("DUNLIN_REGION")
            .stdin(Stdio::null());
        command
    }

    /// Runs a script on a host, which must succeed. Returns what it prints.
    #[track_caller]
    pub(super) fn sh(&self, host: usize, script: &str) -> String {
        let output = self.shell(host, script).output().expect("it runs");
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        let err = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{script}: {} {out}{err}",
            output.status
        );
        out
    }

    /// Starts a node on a host with this command, which keeps running.
    pub(super) fn start(&mut self, host: usize, command: &str) {
        let log = std::fs::File::create(self.home(host).join("log")).expect("a file");
        let mut child = self.shell(host, &format!("exec {command}"));
        let child = child
            .stderr(log)
            .stdout(Stdio::null())
            .spawn()
            .expect("it starts");
        self.hosts[host - 1].nodes.push(child);
    }

    /// Stops what runs on a host in order.
    pub(super) fn stop(&mut self, host: usize) {
        for node in &self.hosts[host - 1].nodes {
            run(&format!("kill {}", node.id()));
        }
        self.await_end(host);
    }

    /// Kills the nodes of a host.
    pub(super) fn kill(&mut self, host: usize) {
        for mut node in self.hosts[host - 1].nodes.drain(..) {
            node.kill().expect("it is ours");
            node.wait().expect("it ends");
        }
    }

    /// Waits until the nodes of a host have exited.
    pub(super) fn await_end(&mut self, host: usize) {
        for mut node in self.hosts[host - 1].nodes.drain(..) {
            assert!(node.wait().expect("it ends").success());
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for host in &mut self.hosts {
            // The test is over, whatever these say.
            for child in host.nodes.iter_mut().chain([&mut host.keeper]) {
                let _ = child.kill().and_then(|()| child.wait());
            }
        }
    }
}

#[track_caller]
fn run(line: &str) {
    let mut words = line.split(' ');
    let program = words.next().expect("a word");
    let output = dunlin_tidy::command(program)
        .args(words)
        .output()
        .expect("it runs");
    assert!(
        output.status.success(),
        "{line}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
}
