//! `cp` and `get --out` treat what is at their target as `cp` and `curl -o` do, and raise no false
//! alarm.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};

use dunlin_client::{Client, Context};

use super::{Home, Ran};

/// Runs a line of `sh`, in which `$D` is the binary.
fn sh(home: &Home, line: &str) -> Ran {
    let mut command = home.command("sh");
    command.env("D", env!("CARGO_BIN_EXE_dunlin"));
    command.args(["-c", line]).output().expect("it runs").into()
}

#[test]
fn a_download_keeps_what_is_at_its_target() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("put k new").expect(0);
    let read = |name: &str| fs::read_to_string(home.path(name)).expect(name);
    for (folder, command) in [("a", "cp dunlin://default/k"), ("b", "get k --out")] {
        fs::create_dir(home.path(folder)).expect("made");
        let path = |name: &str| home.path(folder).join(name);
        let read = |name: &str| read(&format!("{folder}/{name}"));
        let run = |line: &str| {
            let line = line.replace("COPY", &format!("\"$D\" {command}"));
            sh(&home, &format!("cd {folder}; {line}"))
        };
        let identity = || fs::metadata(path("file")).map(|m| (m.ino(), m.mode())).ok();
        fs::write(path("file"), "old and longer").expect("written");
        fs::set_permissions(path("file"), Permissions::from_mode(0o600)).expect("ours");
        fs::hard_link(path("file"), path("hard")).expect("linked");
        symlink("file", path("soft")).expect("linked");
        symlink("later", path("dangling")).expect("linked");
        let before = identity();
        run("COPY soft && umask 027 && COPY dangling").expect(0);
        assert_eq!(identity(), before);
        assert_eq!([read("hard"), read("later")], ["new", "new"]);
        assert!(path("soft").is_symlink() && path("dangling").is_symlink());
        let mode = fs::metadata(path("later")).expect("there").mode();
        assert_eq!(mode & 0o777, 0o640);

        // The links stand for the devices, which a faulty binary run by root would replace.
        symlink("/dev/null", path("null")).expect("linked");
        symlink("/dev/stdout", path("stdout")).expect("linked");
        run("COPY null").expect(0);
        assert!(path("null").is_symlink());
        assert_eq!(run("COPY stdout").expect(0).text(), "new");
        run("printf old > log; COPY stdout >> log").expect(0);
        assert_eq!(read("log"), "oldnew");
        assert_eq!(run("COPY -").expect(0).text(), "new");
        run("mkfifo pipe; timeout 60 cat pipe > piped & COPY pipe; wait").expect(0);
        assert_eq!(read("piped"), "new");

        fs::write(path("file"), "old").expect("written");
        fs::set_permissions(path("file"), Permissions::from_mode(0o400)).expect("ours");
        // Root may write all the same.
        let (code, text) = match File::options().write(true).open(path("file")) {
            Ok(_) => (0, "new"),
            Err(_) => (1, "old"),
        };
        run("COPY file").expect(code);
        assert_eq!(read("hard"), text);
    }
    home.dunlin("get k --out a").expect(1);
    sh(
        &home,
        "printf piped | \"$D\" cp /dev/stdin dunlin://default/p",
    )
    .expect(0);
    assert_eq!(home.dunlin("get p").expect(0).text(), "piped");
    dev.stop();
}

#[tokio::test]
#[ignore = "long"]
async fn a_changed_value_is_not_taken_for_a_damaged_one() {
    let home = Home::new();
    let dev = home.dev(1);
    fs::write(home.path("n"), "5\n").expect("written");
    let check = |value: &str| {
        assert_eq!(
            home.dunlin("cp dunlin://default/n -").expect(0).text(),
            value
        );
        home.dunlin("cp -r dunlin://default out").expect(0);
        assert_eq!(
            fs::read_to_string(home.path("out/n")).expect("there"),
            value
        );
    };
    for (change, value) in [("incr n", "6"), ("append n x", "5\nx")] {
        home.dunlin("cp n dunlin://default/n").expect(0);
        home.dunlin(change).expect(0);
        check(value);
        // The copy has a client's version, like one from a backup.
        sh(
            &home,
            "$D export | $D import - && $D cp dunlin://default/n -",
        )
        .expect(0);
    }
    let context = Context::load(home.path("d/context.toml")).expect("usable");
    let client = Client::connect(context.into()).await.expect("connected");
    let update = client.update("n", |_: Option<String>| Some("other".to_owned()));
    update.await.expect("updated");
    check("other");

    home.dunlin("put own v --attr blake3=yes").expect(0);
    home.dunlin("cp dunlin://default/own -").expect(0);
    let wrong = blake3::hash(b"another value");
    home.dunlin(&format!("put bad v --attr blake3={wrong}"))
        .expect(0);
    home.dunlin("cp dunlin://default/bad -").expect(8);
    dev.stop();
}
