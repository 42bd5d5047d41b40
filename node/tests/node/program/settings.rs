//! Cluster settings, and what SIGHUP says of an edited file.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Child;

use dunlin_node::config::Config;
use dunlin_node::transport::tls::hosts_of;
use toml::Table;

use super::{Dev, Home};

fn config(home: &Home, node: usize) -> Config {
    let file = home.path(&format!("d/n{}/config.toml", node + 1));
    Config::load(&file, None).expect("valid").remove(0)
}

/// Adds settings of sections to the file of a node, given by its index.
fn edit(home: &Home, node: usize, settings: &str) {
    let path = home.path(&format!("d/n{}/config.toml", node + 1));
    let mut file: Table = fs::read_to_string(&path)
        .expect("there")
        .parse()
        .expect("TOML");
    for (name, new) in settings.parse::<Table>().expect("TOML") {
        let section = file.entry(name).or_insert(Table::new().into());
        section
            .as_table_mut()
            .expect("a section")
            .extend(new.as_table().cloned().expect("a section"));
    }
    fs::write(path, file.to_string()).expect("written");
}

fn restart(home: &Home, dev: &Dev, node: usize, settings: &str) -> Child {
    dev.kill(node);
    edit(home, node, settings);
    let child = home.restart(node);
    home.await_status(|all| all.iter().all(|it| it["ready"] == true));
    child
}

/// Polls until the deadline of the test.
#[expect(clippy::disallowed_methods, reason = "it waits for other processes")]
pub(super) fn until(mut is_done: impl FnMut() -> bool) {
    while !is_done() {
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
}

struct Redis(BufReader<TcpStream>);

impl Redis {
    fn connect(home: &Home, node: usize) -> Self {
        let address = config(home, node).redis.expect("it is on").listen;
        until(|| TcpStream::connect(address).is_ok());
        Self(BufReader::new(
            TcpStream::connect(address).expect("it listens"),
        ))
    }

    /// Returns the last line of the reply.
    fn ask(&mut self, command: &str) -> String {
        write!(self.0.get_mut(), "{command}\r\n").expect("it is open");
        let mut lines = (&mut self.0).lines().map(|it| it.expect("text"));
        lines
            .find(|it| it == "$-1" || !it.starts_with('$'))
            .expect("a reply")
    }
}

#[test]
#[ignore = "long"]
fn files_that_differ_grant_a_lock_once() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("keyspace create a").expect(0);
    let first = restart(
        &home,
        &dev,
        1,
        "redis.databases = ['a']\nredis.cross_key = 'split'",
    );
    let replies = [1, 0, 2].map(|node| Redis::connect(&home, node).ask("SET lock 1 NX"));
    assert_eq!(replies, ["+OK", "$-1", "$-1"]);
    home.dunlin("get lock --keyspace a").expect(0);
    let second = restart(&home, &dev, 2, "redis.databases = ['default', 'a']");
    assert_eq!(Redis::connect(&home, 2).ask("SET lock 1 NX"), "$-1");
    home.await_line(
        r#"redis.databases is "a" in the cluster, which overrides "default,a" on node 3"#,
    );
    home.await_line("redis.cross_key differs between nodes");
    home.dunlin("cluster set redis.cross_key split").expect(0);
    assert!(!home.dunlin("status").text().contains("cross_key"));
    for mut child in [first, second] {
        assert!(child.wait().expect("it ends with its stdin").success());
    }
}

#[test]
#[ignore = "long"]
fn settings_reach_open_connections_and_survive_a_restart() {
    let home = Home::new();
    let dev = home.dev(1);
    let set = |words: &str, code| {
        home.dunlin(&format!("cluster set {words}"))
            .expect(code)
            .err
    };
    let mut redis = Redis::connect(&home, 0);
    assert!(redis.ask("SELECT 1").contains("out of range"));
    assert!(set("redis.databases default,a", 7).contains("keyspace create a"));
    home.dunlin("keyspace create a").expect(0);
    set("redis.databases default,a", 0);
    assert_eq!(redis.ask("SELECT 1"), "+OK");
    assert_eq!(redis.ask("MSETNX v 1 w 2"), ":1");
    set("redis.cross_key refuse", 0);
    assert!(redis.ask("MSET x 1 y 2").starts_with("-CROSSSLOT"));
    set("redis.cross_key split", 0);
    assert_eq!(redis.ask("MSET x 1 y 2"), "+OK");
    home.dunlin("get y --keyspace a").expect(0);
    assert_eq!(set("redis.consistency local-quorum", 0), "");
    home.dunlin("keyspace create b --serial off").expect(0);
    assert_eq!(set("redis.consistency serial", 0), "");
    let warned = set("s3.consistency serial", 0);
    assert!(warned.contains("`b` refuses writes at serial.") && !warned.contains("`a`"));
    home.dunlin("cluster unset s3.consistency").expect(0);
    assert!(set("redis.consistency three", 0).contains("`a` refuses writes at three."));
    assert!(redis.ask("GET y").starts_with('-'));
    home.dunlin("cluster unset redis.consistency").expect(0);
    assert_eq!(redis.ask("GET y"), "2");
    for list in ["a,default", "default"] {
        let refused = home.dunlin(&format!("cluster set redis.databases {list} --json"));
        assert_eq!(refused.json()["code"], "PRECONDITION_FAILED");
    }
    set("redis.databases a --force", 0);
    assert!(redis.ask("GET y").contains("connect again"));

    let head_of_object = || {
        let address = config(&home, 0).s3.expect("it is on").listen;
        let mut stream = TcpStream::connect(address).expect("it listens");
        write!(stream, "HEAD /y HTTP/1.1\r\nHost: a.s3.test\r\n\r\n").expect("it is open");
        BufReader::new(stream)
            .lines()
            .next()
            .expect("a reply")
            .expect("text")
    };
    assert!(!head_of_object().contains("200"));
    set("s3.domain S3.test", 0);
    assert!(head_of_object().contains("200"));
    set("values.max_bytes 1MiB", 0);
    let large = "x".repeat(2 << 20);
    assert_eq!(
        home.pipe(&large, "put large --json").json()["code"],
        "VALUE_TOO_LARGE"
    );

    dev.stop();
    let dev = home.dev(1);
    assert_eq!(Redis::connect(&home, 0).ask("GET y"), "2");
    let shown = home.dunlin("cluster show --json").expect(0).json();
    assert_eq!(shown["settings"][5]["value"], "1048576");
    home.dunlin("certificate delegate --authority d").expect(0);
    set("tls.names db.test,10.0.0.9", 0);
    let file = config(&home, 0).tls.cert;
    let hosts = || hosts_of(&fs::read_to_string(&file).expect("there")).expect("valid");
    until(|| hosts().contains(&"db.test".to_owned()));
    dev.stop();
}

#[test]
fn invalid_values_are_refused_before_connecting() {
    let home = Home::new();
    for (words, part) in [
        ("set redis.database a", "redis.databases"),
        ("set redis.databases a,system", "internal"),
        ("set redis.databases a,,b", "invalid value"),
        ("unset redis.databases", "cannot be unset"),
        ("set redis.cross_key yes", "`split`"),
        ("set s3.consistency most", "not a level"),
        ("set s3.domain a:1", "host name"),
        ("set values.max_bytes 5GiB", "4GiB"),
        ("set tls.names 01.Node.Dunlin", "reserved"),
    ] {
        let said = home.dunlin(&format!("cluster {words}")).expect(2).err;
        assert!(said.contains(part), "{said}");
    }
}

#[test]
fn a_reload_names_the_edits_that_it_does_not_apply() {
    let home = Home::new();
    let dev = home.dev(1);
    let edits = "redis.cross_key = 'split'\nhttp.max_connections = 7\nvalues.max_bytes = '2GiB'";
    edit(&home, 0, edits);
    dev.hang_up(0);
    let log = || fs::read_to_string(home.path("d/n1/log")).expect("there");
    until(|| log().contains("use `dunlin cluster set`"));
    let said = log().replace('"', "");
    assert!(
        said.contains("restart the node settings=http.max_connections\n"),
        "{said}"
    );
    assert!(said.contains("set` settings=redis.cross_key\n"), "{said}");
    edit(&home, 0, "http.unheard_of = 1");
    dev.hang_up(0);
    until(|| log().contains("a restart would fail"));
    dev.stop();
}
