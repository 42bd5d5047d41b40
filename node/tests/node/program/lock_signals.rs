//! Which processes `dunlin lock` signals, and how often.

use std::os::unix::process::CommandExt;

use rustix::process::{Signal, kill_process, kill_process_group};

use super::terminal::Terminal;
use super::watches::Running;
use super::{Home, pid};

/// Runs `before` in a shell with its own process group, which then becomes `dunlin lock`.
fn start(home: &Home, before: &str, script: &str) -> Running {
    let mut shell = home.command("bash");
    let outer = format!("{before}\nexec \"$0\" lock a --ttl 2s -- bash -c \"$1\"");
    shell.args(["-c", &outer, env!("CARGO_BIN_EXE_dunlin"), script]);
    Running::of(shell.process_group(0))
}

#[test]
#[ignore = "long"]
fn inherited_processes_are_neither_signalled_nor_awaited() {
    let home = Home::new();
    let dev = home.dev(1);
    for logger in ["exec > >(cat)", "exec > >(trap '' TERM; cat)"] {
        let script = "trap 'sleep 0.1; echo clean; exit' TERM; sleep 600 & echo up; wait";
        let mut holder = start(&home, logger, script);
        assert_eq!(holder.line(), "up\n");
        holder.signal(Signal::TERM);
        assert_eq!(holder.line(), "clean\n");
        holder.end().expect(0);
    }

    // The sidecar becomes an orphan while the command runs.
    let sidecar = "mkfifo go made; (read < go; (sleep 600 >&- 2>&- & echo $!); echo > made) &";
    let script = "echo > go; read < made; (env -i setsid sleep 600 &); kill -9 $$";
    let mut crashed = start(&home, sidecar, script);
    let id: u32 = crashed.line().trim().parse().expect("an id");
    assert_eq!(crashed.line(), "", "the command's own orphan has ended");
    crashed.end().expect(137);
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).expect("it lives");
    assert!(!stat.contains(") Z "));
    kill_process(pid(id), Signal::KILL).expect("it lives");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_command_gets_each_signal_once_and_inherits_what_is_ignored() {
    let home = Home::new();
    let dev = home.dev(1);
    let names = "TERM HUP USR1 ALRM WINCH CONT RTMIN+1";
    let script = format!(
        "for s in {names}; do trap \"echo $s\" $s; done; trap 'echo USR2' USR2
        (trap '' {names}; exec sleep 600) & echo up; while :; do wait; done"
    );
    let mut holder = start(&home, "echo $$", &script);
    let id = holder.line();
    assert_eq!(holder.line(), "up\n");
    for name in names.split(' ') {
        // To the group, and to the process. A duplicate would come before the USR2.
        for (name, sign) in [(name, "-"), ("USR2", ""), (name, "")] {
            let kill = format!("kill -s {name} -- {sign}{id}");
            assert!(
                home.command("bash")
                    .args(["-c", &kill])
                    .status()
                    .expect("it runs")
                    .success()
            );
            assert_eq!(holder.line().trim(), name);
        }
    }
    holder.signal(Signal::KILL);
    assert_eq!(holder.line(), "");
    home.dunlin("delete lock:a").expect(0);

    // The command decides how its workers end.
    let script = "sleep 600 & trap 'sleep 0.1; kill -USR1 $!; wait $!; exit $?' TERM; echo; wait";
    let mut master = start(&home, "", script);
    master.line();
    master.signal(Signal::TERM);
    master.end().expect(128 + Signal::USR1.as_raw());

    let show = "trap -p INT TERM USR1 | xargs";
    let mut deaf = start(&home, &format!("trap '' INT TERM USR1; {show}"), show);
    assert_eq!(deaf.line(), deaf.line());
    deaf.end().expect(0);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_daemon_outlives_a_command_that_has_reloaded_on_sighup() {
    let home = Home::new();
    let dev = home.dev(1);
    let script = "trap 'sleep 1.2; exit 0' HUP; sleep 600 >&- 2>&- & echo $!; wait";
    let mut holder = start(&home, "", script);
    let daemon: u32 = holder.line().trim().parse().expect("an id");
    holder.signal(Signal::HUP);
    holder.end().expect(0);
    kill_process(pid(daemon), Signal::KILL).expect("it lives");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn ctrl_c_stops_the_calling_script_only_with_reraise() {
    let home = Home::new();
    let dev = home.dev(1);
    let interrupt = |option: &str, command: &str, is_waiting: bool| {
        let script = format!("echo $$; \"$0\" lock a {option} -- sh -c \"$1\"; echo then $?");
        let mut shell = home.command("bash");
        shell.args(["-c", &script, env!("CARGO_BIN_EXE_dunlin"), command]);
        let mut script = Running::of(shell.process_group(0));
        let group = pid(script.line().trim().parse().expect("an id"));
        if is_waiting {
            assert!(script.said().starts_with("waiting"));
        } else {
            assert_eq!(script.line(), "up\n");
        }
        kill_process_group(group, Signal::INT).expect("it runs");
        script.line()
    };
    let plain = "echo up; exec sleep 600";
    let handling = "trap 'exit 130' INT; echo up; while :; do sleep 0.1; done";
    for (option, command, rest) in [
        ("", plain, "then 130\n"),
        ("--reraise", plain, ""),
        ("--reraise", handling, "then 130\n"),
    ] {
        assert_eq!(interrupt(option, command, false), rest);
        home.dunlin("get lock:a").expect(3);
    }
    let mut holder = Running::start(&home, &["lock", "a", "--", "sh", "-c", plain]);
    holder.line();
    assert_eq!(interrupt("--reraise", plain, true), "");
    drop(holder);
    dev.stop();
}

#[test]
fn a_command_reads_its_terminal_and_continues_after_ctrl_z() {
    let home = Home::new();
    let dev = home.dev(1);
    let script = "echo up; read word; echo \"got $word\"; read word";
    let mut terminal = Terminal::open(&home, &format!("lock a -- sh -c '{script}'"));
    terminal.await_parts(&["up"]);
    terminal.press("\x1aword\r");
    terminal.await_parts(&["got word"]);
    terminal.press("\x03");
    assert_eq!(terminal.child.wait().expect("it ends").code(), Some(130));
    home.dunlin("get lock:a").expect(3);
    dev.stop();
}
