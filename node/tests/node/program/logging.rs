//! `serve` and `dev` with an output that nobody reads.

use std::io::{Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Stdio};

use rustix::process::{Signal, kill_process};

use super::{Home, pid};

/// Returns the reading end of a stream, and its writing end, which takes no more byte.
fn full() -> (UnixStream, Stdio) {
    let (reader, mut writer) = UnixStream::pair().expect("made");
    writer.set_nonblocking(true).expect("it is open");
    while writer.write(&[b'\n'; 1_024]).is_ok() {}
    writer.set_nonblocking(false).expect("it is open");
    (reader, OwnedFd::from(writer).into())
}

/// A process that is killed if the test fails.
struct Process(Child);

impl Process {
    fn terminate(&self) {
        kill_process(pid(self.0.id()), Signal::TERM).expect("it runs");
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

const PUT: &str = "--context d/context.toml put a 1 --timeout 30s";

#[test]
#[ignore = "long"]
fn a_node_serves_and_stops_while_its_log_is_not_read() {
    let home = Home::new();
    let dev = home.dev(1);
    dev.stop();
    for is_read_at_last in [true, false] {
        let (mut reader, log) = full();
        let mut serve = home.program();
        serve.args(["serve", "--config", "d/n1/config.toml"]);
        let mut node = Process(serve.stderr(log).spawn().expect("it starts"));
        drop(serve);
        home.dunlin(PUT).expect(0);
        node.terminate();
        if is_read_at_last {
            let mut text = String::new();
            reader.read_to_string(&mut text).expect("text");
            let text = text.trim();
            assert!(
                text.contains("serving") && text.ends_with("stopped node=1"),
                "{text}"
            );
        }
        assert!(node.0.wait().expect("it ends").success());
    }
}

#[test]
#[ignore = "long"]
fn dev_serves_and_stops_while_its_output_is_not_read() {
    let home = Home::new();
    let first = home.dev(1);
    first.stop();
    let (mut reader, out) = full();
    let mut command = home.program();
    command.args(["dev", "--data", "d"]).stdout(out);
    let mut dev = Process(command.spawn().expect("it starts"));
    drop(command);
    home.dunlin(PUT).expect(0);
    dev.terminate();
    // It stops its node before anybody reads.
    home.await_gone("d/n1/pid");
    let mut text = String::new();
    reader.read_to_string(&mut text).expect("text");
    assert!(text.trim().starts_with("NODE"), "{}", text.trim());
    assert!(dev.0.wait().expect("it ends").success());
}

impl Home {
    fn await_gone(&self, name: &str) {
        let is_gone = |_| {
            self.dunlin("--context d/context.toml status --timeout 100ms");
            !self.path(name).exists()
        };
        assert!((0..super::LOOKS / 4).any(is_gone), "{name} stays");
    }
}
