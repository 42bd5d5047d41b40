//! A node is lost for good while some keyspaces have only one or two replicas.

use super::{Home, bytes};

#[test]
#[ignore = "long"]
fn what_cannot_continue_names_its_keyspace_and_the_way_out() {
    let home = Home::new();
    let dev = home.dev(3);
    for keyspace in ["pair --replicas 2", "single --replicas 1"] {
        home.dunlin(&format!("keyspace create {keyspace}"))
            .expect(0);
    }
    home.dunlin("keyspace create old --replicas 1").expect(0);
    let keys = || (0..8).map(|key| format!("--keyspace pair k{key}"));
    keys().for_each(|key| drop(home.dunlin(&format!("put {key} 1")).expect(0)));
    dev.kill(2);
    home.await_status(|members| members[2]["alive"] == false);
    let names = |text: &str, what: &str| {
        let is_said = |line: &str| line.contains(what) && line.contains("`dunlin recover`");
        assert!(text.lines().any(is_said), "{what}: {text}");
    };
    names(
        &home.dunlin("keyspace drop old --yes").expect(6).err,
        "`old`",
    );
    names(&home.dunlin("keyspace create old").expect(4).err, "`old`");
    let status = home.await_line("`old` is being dropped");
    names(&status, "`single`");
    let headline = "No quorum in `pair`, `single`. Too few replicas in `default`, `system`";
    home.await_line(headline);
    let json = home.dunlin("status --json").json();
    let consequences = &json["availability"]["consequences"];
    assert_eq!(consequences[0]["impact"], "no_quorum", "{json}");
    assert!(status.contains("`dunlin node replace`"), "{status}");
    let refused = home.dunlin("node leave 3 --yes").expect(5).err;
    names(&refused, "`single`");
    assert!(!refused.contains("`pair`"), "{refused}");
    names(
        &home.dunlin("node replace 3 --yes").expect(0).err,
        "`single`",
    );

    // Everything else moves automatically.
    let mut fourth = home.join(&home.invite("replace 3"));
    names(&home.dunlin("node wait").expect(5).err, "`single`");
    for key in keys() {
        let found = home.dunlin(&format!("get {key} --level all")).expect(0);
        assert_eq!(found.text(), "1");
    }
    let report = home.dunlin("recover").expect(0);
    assert!(report.text().contains("`single`"), "{}", report.text());
    home.dunlin("recover --accept-loss --yes").expect(0);
    home.dunlin("node wait").expect(0);
    home.await_status(|members| members.len() == 3);
    home.dunlin("keyspace create old").expect(0);
    drop(fourth.stdin.take());
    assert!(fourth.wait().expect("it ends").success());
    dev.stop();
}

#[test]
#[ignore = "long"]
fn upload_that_cannot_fit_its_quota_stores_nothing() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("keyspace create small --max-bytes 8MiB")
        .expect(0);
    let disk = || home.dunlin("status --json").json()["members"][0]["disk_bytes"].as_u64();
    let put = |mebibytes: usize| {
        std::fs::write(home.path("file"), bytes(mebibytes << 20, 1)).expect("written");
        home.dunlin(&format!("put --keyspace small k{mebibytes} --file file"))
    };
    put(4).expect(0);
    let before = disk().expect("a number");
    for mebibytes in [30, 5] {
        let refused = put(mebibytes).expect(7).err;
        let len = (mebibytes << 20) + format!("k{mebibytes}").len();
        assert!(refused.contains(&format!("{len} do not fit")), "{refused}");
    }
    assert!(disk().expect("a number") < before + (1 << 20));
    dev.stop();
}
