//! Long-lived clients load renewed certificates, or exit when the cluster rejects them.

use std::fs;

use dunlin_client::{Client, Options, Status};

use super::Home;
use super::watches::Running;

/// Starts a watch, a lock's waiter and a backup with this context.
fn start(home: &Home, name: &str) -> [Running; 3] {
    let lines = [
        "watch k".to_owned(),
        "lock a -- echo ran".to_owned(),
        format!("backup create {name}-saved --follow --every 1s"),
    ];
    lines.map(|line| {
        let line = format!("--context d/{name}.toml --timeout 2s {line}");
        Running::start(home, &Vec::from_iter(line.split(' ')))
    })
}

#[test]
#[ignore = "long"]
fn clients_continue_with_renewed_files_and_exit_without() {
    let home = Home::new();
    let dev = home.dev(3);
    let read = |name: &str| fs::read_to_string(home.path(name)).expect(name);
    let write = |name: &str, text: &str| fs::write(home.path(name), text).expect(name);
    let reload = |nodes| (0..nodes).for_each(|node| dev.hang_up(node));
    // Withdrawing a CA ends its certificates as expiry does, at a moment that the test chooses.
    home.dunlin("certificate authority --out old").expect(0);
    home.dunlin("certificate client --authority old --out old")
        .expect(0);
    let (ca, context) = (read("d/ca.pem"), read("d/context.toml"));
    write("d/ca.pem", &(ca.clone() + &read("old/ca.pem")));
    reload(3);
    for name in ["d/renewed.toml", "d/stale.toml"] {
        write(name, &context.replace("\"client", "\"../old/client"));
    }
    home.await_status(|_| home.dunlin("--context d/stale.toml put lock:a held").code == Some(0));

    let runtime = tokio::runtime::Runtime::new().expect("it starts");
    let [renewed_app, stale_app] = ["d/renewed.toml", "d/stale.toml"].map(|name| {
        let mut options = Options::from_context(home.path(name)).expect("usable");
        options.timeout /= 2;
        runtime
            .block_on(Client::connect(options))
            .expect("connected")
    });
    let (mut renewed, mut stale) = (start(&home, "renewed"), start(&home, "stale"));
    for [watch, lock, follow] in [&mut renewed, &mut stale] {
        assert!(watch.said().starts_with("watching") && lock.said().starts_with("waiting"));
        assert!(follow.line().starts_with("run "));
    }
    // A node that is down rejects nobody.
    dev.kill(2);
    write("d/renewed.toml", &context);
    write("d/ca.pem", &ca);
    reload(2);
    let waiter = runtime.block_on(async { stale_app.lock("a").await.map(drop) });
    assert_eq!(
        waiter.map_err(|it| it.status()),
        Err(Status::Unauthenticated)
    );
    for mut command in stale {
        let said = command.end().expect(7).err;
        assert!(said.contains("the client's certificate"), "{said}");
    }

    runtime.block_on(async {
        renewed_app.put("k", "new").await.expect("written");
        let options = Options::from_context(home.path("d/context.toml")).expect("usable");
        stale_app
            .set_credentials(options.credentials)
            .expect("usable");
        stale_app.delete("lock:a").await.expect("deleted");
    });
    let [watch, lock, follow] = &mut renewed;
    assert!(watch.line().contains("new"));
    assert_eq!(lock.line(), "ran\n");
    let mut runs = std::iter::repeat_with(|| follow.line());
    assert_ne!(
        runs.find(|it| !it.contains(" 0 changes")),
        Some(String::new())
    );
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_backup_whose_only_keyspace_is_dropped_exits() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("keyspace create shop").expect(0);
    let line = "backup create saved --keyspace shop --follow --every 1s";
    let mut follow = Running::start(&home, &Vec::from_iter(line.split(' ')));
    assert!(follow.line().starts_with("run "));
    home.dunlin("keyspace drop shop --yes").expect(0);
    assert!(follow.end().expect(7).err.contains("(UNKNOWN_KEYSPACE)"));
    dev.stop();
}
