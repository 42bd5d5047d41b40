//! `dunlin shell` at a terminal, which `script` of util-linux provides.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use super::Home;

const PROMPT: &str = "dunlin> ";

pub(super) struct Terminal {
    pub(super) child: Child,
    keys: ChildStdin,
    screen: ChildStdout,
}

impl Terminal {
    pub(super) fn open(home: &Home, command: &str) -> Self {
        let program = env!("CARGO_BIN_EXE_dunlin");
        let mut child = home
            .command("timeout")
            .env("TERM", "xterm")
            // `script` runs the command by this shell. One that stayed would die of Ctrl-C.
            .env("SHELL", "/bin/sh")
            .env_remove("XDG_STATE_HOME")
            // What never appears on the screen ends the test, too.
            .args([
                "300",
                "script",
                "-qec",
                &format!("exec {program} {command}"),
                "/dev/null",
            ])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("util-linux is installed");
        let keys = child.stdin.take().expect("piped");
        let screen = child.stdout.take().expect("piped");
        Self {
            child,
            keys,
            screen,
        }
    }

    /// Reads until the screen has shown these parts in turn.
    pub(super) fn await_parts(&mut self, parts: &[&str]) {
        for part in parts {
            let mut shown = Vec::new();
            while !shown.ends_with(part.as_bytes()) {
                let mut byte = [0];
                let read = self.screen.read(&mut byte).expect("readable");
                let text = String::from_utf8_lossy(&shown);
                assert_eq!(read, 1, "it ended before `{part}`: {text}");
                shown.push(byte[0]);
            }
        }
    }

    pub(super) fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).expect("it reads");
    }
}

#[test]
fn the_shell_completes_keys_and_survives_errors_and_interrupts() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("put user:bob 1").expect(0);
    let mut terminal = Terminal::open(&home, "shell");
    terminal.await_parts(&[PROMPT]);
    terminal.press("get none\r");
    terminal.await_parts(&["(NOT_FOUND)", PROMPT]);
    terminal.press("incr us\t41\r");
    terminal.await_parts(&["user:bob", "\n42\r\n", PROMPT]);
    terminal.press("delete --prefix user:\r");
    terminal.await_parts(&["Delete it? [y/N] "]);
    terminal.press("\x03");
    terminal.await_parts(&["Nothing was changed", PROMPT]);
    terminal.press("delete --prefix user:\r");
    terminal.await_parts(&["Delete it? [y/N] "]);
    terminal.press("y\r");
    terminal.await_parts(&["deleted 1 key\r\n", PROMPT]);
    terminal.press("\x04");
    assert!(terminal.child.wait().expect("it ends").success());
    let history = home.path(".local/state/dunlin/history");
    let text = fs::read_to_string(&history).expect("kept");
    assert!(text.contains("incr user:bob 41"), "{text}");
    let mode = fs::metadata(&history).expect("kept").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn the_shell_finds_the_next_dev_cluster() {
    let home = Home::new();
    let dev = home.dev(1);
    let mut terminal = Terminal::open(&home, "shell --timeout 1s");
    terminal.await_parts(&[PROMPT]);
    dev.stop();
    terminal.press("get a\r");
    terminal.await_parts(&["(CONNECT)", PROMPT]);
    let dev = home.dev_in("other", 1);
    terminal.press("incr a 5\r");
    terminal.await_parts(&["\n5\r\n", PROMPT]);
    terminal.press("\x04");
    assert!(terminal.child.wait().expect("it ends").success());
    dev.stop();
}
