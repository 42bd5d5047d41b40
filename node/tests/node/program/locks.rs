//! `dunlin lock`.

use rustix::process::Signal;

use super::Home;
use super::watches::Running;

/// Runs a script under the lock `a`. Returns when it has printed its token.
fn hold(home: &Home, options: &str, script: &str) -> (Running, String) {
    let mut running = start(home, options, script);
    let token = running.line();
    assert_eq!(token.trim().len(), 26, "{}", running.end().err);
    (running, token)
}

/// `TOKEN` in the script prints the token.
fn start(home: &Home, options: &str, script: &str) -> Running {
    let script = script.replace("TOKEN", "echo $DUNLIN_LOCK_TOKEN");
    let words = ["lock", "a"].into_iter().chain(options.split(' '));
    let words: Vec<_> = words.chain(["--", "sh", "-c", &script]).collect();
    Running::start(home, &words)
}

#[test]
#[ignore = "long"]
fn commands_take_turns_and_get_signals() {
    let home = Home::new();
    let dev = home.dev(1);
    let script = "trap 'echo usr1' USR1; trap 'exit 42' TERM; sleep 600 & TOKEN; wait; wait";
    let (mut first, early) = hold(&home, "--holder ada", script);
    let refused = home
        .dunlin("lock a --no-wait --json -- touch ran")
        .expect(4);
    assert_eq!(refused.json()["holder"], "ada");
    home.dunlin("lock a --wait 50ms -- touch ran").expect(4);
    assert!(!home.path("ran").exists());

    let mut impatient = start(&home, "--ttl 1m", "TOKEN");
    let mut second = start(&home, "--ttl 1m", "TOKEN; kill -9 $$");
    for waiter in [&mut impatient, &mut second] {
        assert_eq!(
            waiter.said(),
            "waiting for the lock `a`, which `ada` holds\n"
        );
    }
    impatient.signal(Signal::TERM);
    impatient.end().expect(143);
    first.signal(Signal::USR1);
    assert_eq!(first.line(), "usr1\n");
    first.signal(Signal::TERM);
    first.end().expect(42);
    assert_eq!(first.line(), "", "its child has ended, too");
    assert!(second.line() > early);
    second.end().expect(137);

    home.dunlin("lock a --no-wait -- ./none").expect(127);
    home.dunlin("lock a --no-wait -- ./d").expect(126);
    home.dunlin("lock a --no-wait -- true").expect(0);
    home.dunlin("get lock:a").expect(3);
    for wrong in ["a", "a --ttl 1ms -- true", "a --no-wait --wait 1s -- true"] {
        home.dunlin(&format!("lock {wrong}")).expect(2);
    }
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_command_and_its_children_do_not_outlive_their_lock() {
    let home = Home::new();
    let dev = home.dev(1);
    let (mut killed, early) = hold(&home, "--ttl 2s", "setsid sleep 600 & TOKEN; wait");
    killed.signal(Signal::KILL);
    assert_eq!(killed.line(), "");

    // The child leaves its session and its parent, and does not heed SIGTERM.
    let script = "(trap '' TERM; setsid sleep 600 &); trap 'echo term' TERM; TOKEN; sleep 600";
    let (mut cut_off, late) = hold(&home, "--ttl 2s", script);
    assert!(late > early);
    dev.pause(0);
    assert_eq!((&*cut_off.line(), &*cut_off.line()), ("term\n", ""));
    dev.resume(0);
    let said = cut_off.end().expect(9).err;
    assert!(
        said.contains("did not renew its lease in time (LOCK_LOST)"),
        "{said}"
    );

    let (mut broken, _) = hold(&home, "--ttl 2s", "TOKEN; sleep 600");
    home.dunlin("put lock:a other").expect(0);
    assert!(broken.end().expect(9).err.contains("overwritten"));
    assert_eq!(home.dunlin("get lock:a").text().trim(), "other");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_cluster_without_watches_has_locks() {
    let home = super::releases::unpack("2bbb64f");
    let dev = home.dev(3);
    let refused = home.dunlin("watch a");
    assert!(refused.err.contains("upgrade finish"), "{}", refused.err);
    // Only the release can end this wait in time.
    let (mut first, early) = hold(&home, "--ttl 1h", "TOKEN; sleep 600");
    let mut second = start(&home, "--wait 2h", "TOKEN");
    assert!(second.said().starts_with("waiting"));
    first.signal(Signal::TERM);
    first.end().expect(143);
    assert!(second.line() > early);
    second.end().expect(0);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn the_lock_is_held_until_all_processes_have_ended() {
    let home = Home::new();
    let dev = home.dev(1);
    // The child stops itself. Its cleanup takes longer than processes have after a loss.
    let child = "trap 'echo term; sleep 0.6; echo done; exit' TERM; echo $$; kill -STOP $$";
    std::fs::write(home.path("child"), child).expect("written");
    let mut holder = start(&home, "--ttl 2s", "sh child; true");
    let stat = format!("/proc/{}/stat", holder.line().trim());
    while !std::fs::read_to_string(&stat)
        .expect("it lives")
        .contains(") T ")
    {
        std::thread::yield_now();
    }
    holder.signal(Signal::TSTP);
    holder.signal(Signal::TERM);
    assert_eq!((&*holder.line(), &*holder.line()), ("term\n", "done\n"));
    holder.end().expect(143);

    let (mut full, _) = hold(&home, "--ttl 2s", "TOKEN; sleep 600");
    home.dunlin("keyspace alter default --max-bytes 1")
        .expect(0);
    let said = full.end().expect(9).err;
    assert!(said.contains("(KEYSPACE_FULL)"), "{said}");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_longer_lease_is_respected_after_a_swap_without_access_to_the_old_keyspace() {
    let home = Home::new();
    let dev = home.dev(1);
    for line in [
        "keyspace create live",
        "keyspace create restored",
        "certificate client tenant --write live --authority d --out d",
    ] {
        home.dunlin(line).expect(0);
    }
    let context = std::fs::read_to_string(home.path("d/context.toml")).expect("it is there");
    let context = context.replace("client", "tenant");
    std::fs::write(home.path("d/tenant.toml"), context).expect("written");
    let (mut holder, _) = hold(&home, "--keyspace live --ttl 10m", "TOKEN; sleep 600");
    home.dunlin("keyspace rename live old").expect(0);
    home.dunlin("keyspace rename restored live").expect(0);
    let tenant = "--context d/tenant.toml --keyspace live --ttl 2s";
    home.dunlin(&format!("lock a {tenant} --wait 5s -- true"))
        .expect(4);
    home.dunlin(&format!("lock b {tenant} --no-wait -- true"))
        .expect(0);
    holder.signal(Signal::TERM);
    holder.end();
    dev.stop();
}
