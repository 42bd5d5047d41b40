//! Destructive commands do what was asked and announced, and no more.

use std::fs;

use super::Home;
use super::terminal::Terminal;

#[test]
fn what_would_be_ignored_or_overwritten_is_refused() {
    let home = Home::new();
    let refuses = |line: &str, part: &str| {
        let err = home.dunlin(line).expect(2).err;
        assert!(
            err.starts_with("error") && err.contains(part),
            "{line}: {err}"
        );
    };
    for line in [
        "backup prune saved --keep-last 1",
        "keyspace drop orders --yes",
        "keyspace alter orders --replicas 1",
        "keyspace rename orders old",
        "token revoke shop",
        "node leave 2 --yes",
        "node replace 2 --yes",
        "region remove us --accept-loss --yes",
        "region failover us --to eu --yes",
        "region restore us",
        "recover --accept-loss --yes",
        "upgrade finish --yes",
        "cp a dunlin://orders/a",
    ] {
        refuses(
            &format!("{line} --keyspace logs"),
            "--keyspace would be ignored",
        );
    }
    for (options, part) in [
        ("--keep-daily 0", "keeps nothing"),
        ("--keep-last 0 --keep-hourly 0 --keep 0", "keeps nothing"),
        ("--keep-last 1 --at 127.0.0.1:1405", "--at would"),
        ("--keep-last 1 --region eu", "--region would"),
    ] {
        refuses(&format!("backup prune saved {options}"), part);
    }
    refuses("delete --prefix a --yes --context=", "--context would");
    for file in ["ca.pem", "context.toml"] {
        fs::write(home.path(file), "mine").expect("written");
        refuses("dev --data . --nodes 1 --port auto", file);
    }
}

#[test]
fn bulk_writes_leave_locks_alone_and_a_delete_takes_the_keys_that_it_counted() {
    let home = Home::new();
    let dev = home.dev(1);
    let value = |key: &str| {
        home.dunlin(&format!("get {key}"))
            .expect(0)
            .text()
            .trim()
            .to_owned()
    };
    home.dunlin("put lock:job ended --attr lock-holder=1")
        .expect(0);
    home.dunlin("put lock:door open").expect(0);
    let rows = home.dunlin("export").expect(0);
    home.dunlin("cp -r dunlin://default/ files").expect(0);
    assert!(home.path("files/lock:door").exists() && !home.path("files/lock:job").exists());
    home.dunlin("delete lock:job lock:door").expect(0);
    let planned = home.pipe(rows.text(), "import - --dry-run").expect(0);
    assert!(!planned.text().contains("lock:job") && planned.err.contains("1 lock left out"));
    let told = home.pipe(rows.text(), "import - --json").expect(0).json();
    assert_eq!([&told["count"], &told["locks"]], [1, 1]);
    home.dunlin("get lock:job").expect(3);

    // These have lost the attributes by which a lock is known.
    home.dunlin("put lock:job living --attr lock-holder=2")
        .expect(0);
    fs::write(home.path("files/lock:job"), "ended").expect("written");
    home.dunlin("cp -r files dunlin://default/").expect(0);
    home.pipe("key,value\nlock:job,ended\nlock:door,shut\n", "import -")
        .expect(0);
    assert_eq!([value("lock:job"), value("lock:door")], ["living", "shut"]);

    let mut terminal = Terminal::open(&home, "delete --prefix l");
    terminal.await_parts(&["2 keys", "breaks 1 lock", "[y/N] "]);
    home.dunlin("put later 1").expect(0);
    terminal.press("y\r");
    terminal.await_parts(&["deleted 2 keys"]);
    assert!(terminal.child.wait().expect("it ends").success());
    assert_eq!(value("later"), "1");

    home.dunlin("backup create saved").expect(0);
    let plan = home.dunlin("restore saved --keyspace default --as copy --dry-run");
    assert!(plan.expect(0).err.contains("`lock-holder`"));
    let prune = "backup prune saved --keep 0 --keep-daily 0 --keep-last 1";
    home.dunlin(prune).expect(0);
    home.pipe(prune, "shell --keyspace default").expect(2);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn keys_that_are_named_like_locks_stay_writable_in_a_minority() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put lock:job living --attr lock-holder=1 --level all")
        .expect(0);
    dev.kill(1);
    dev.kill(2);
    home.await_status(|members| members[1]["alive"] == false && members[2]["alive"] == false);
    let rows = "key,value\nlock:job,ended\nlock:door,shut\n";
    let told = home
        .pipe(rows, "import - --level one --json")
        .expect(0)
        .json();
    assert_eq!([&told["count"], &told["locks"]], [1, 1]);
    dev.stop();
}
