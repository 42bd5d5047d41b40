//! nginx as a proxy in front of the interface, and curl as its client.

use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Output, Stdio};

use tempfile::TempDir;

/// Where Debian installs it, which is not in the path of every user.
const PROGRAM: &str = "/usr/sbin/nginx";

/// A running nginx with its default buffers. It ends when this is dropped.
pub(crate) struct Nginx {
    process: Child,
    folder: TempDir,
}

impl Nginx {
    /// Starts it with further directives for its one location. Returns `None` if it is not
    /// installed.
    pub(crate) fn start(upstream: SocketAddr, directives: &str) -> Option<Self> {
        if !Path::new(PROGRAM).exists() {
            dunlin_tidy::skip(format!("a test behind nginx: there is no {PROGRAM}"));
            return None;
        }
        let folder = tempfile::tempdir().expect("there is room");
        let here = folder.path().display();
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary = temporary.map(|kind| format!("{kind}_temp_path {here}/{kind};"));
        // Without a file for what it has read ahead, a client that waits holds the response up.
        let config = format!(
            "daemon off; master_process off; pid {here}/pid; events {{}}
             http {{ access_log off; {} server {{ listen unix:{here}/socket; location / {{
                 proxy_pass http://{upstream}; proxy_max_temp_file_size 0; {directives}
             }} }} }}",
            temporary.concat()
        );
        std::fs::write(folder.path().join("nginx.conf"), config).expect("it is written");
        let process = dunlin_tidy::command(PROGRAM)
            .args([
                "-e",
                &format!("{here}/log"),
                "-c",
                &format!("{here}/nginx.conf"),
            ])
            .spawn();
        let process = process.expect("it starts");
        let mut nginx = Self { process, folder };
        while UnixStream::connect(nginx.folder.path().join("socket")).is_err() {
            assert_eq!(nginx.process.try_wait().expect("it is a child"), None);
            std::thread::yield_now();
        }
        Some(nginx)
    }

    /// Starts curl. It reads no faster than its output is read.
    pub(crate) fn begin(&self, path: &str, options: &[&str]) -> Child {
        dunlin_tidy::command("curl")
            .args([
                "-q",
                "--silent",
                "--noproxy",
                "*",
                "--max-time",
                "60",
                "--unix-socket",
            ])
            .arg(self.folder.path().join("socket"))
            .args(options)
            .arg(format!("http://localhost{path}"))
            .stdout(Stdio::piped())
            .spawn()
            .expect("curl is installed")
    }

    /// Runs curl to its end.
    pub(crate) fn curl(&self, path: &str, options: &[&str]) -> Output {
        self.begin(path, options)
            .wait_with_output()
            .expect("it ends")
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        // It may have ended.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
