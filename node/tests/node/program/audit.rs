//! The log as JSON, and what it says of those who change the cluster.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::Stdio;

use serde_json::Value;

use super::access::Node;
use super::{Home, LOOKS};

fn objects(log: &str) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
    log.lines().map(parse).collect()
}

#[test]
#[ignore = "long"]
fn changes_are_logged_with_who_made_them_and_without_secrets() {
    let home = Home::new();
    Node::prepare(&home);
    let config = fs::read_to_string(home.path("node.toml")).expect("there");
    let config = config.replace(
        "[cluster]",
        "log_format = 'JSON'\n[cluster]\npartition_bits = 6",
    );
    fs::write(home.path("node.toml"), config).expect("written");
    let mut serve = home.program();
    serve.args(["serve", "--config", "node.toml"]);
    let mut process = serve.stderr(Stdio::piped()).spawn().expect("it starts");
    let mut lines = BufReader::new(process.stderr.take().expect("piped")).lines();
    let http = lines.by_ref().find_map(|line| {
        let line = objects(&line.expect("text")).remove(0);
        let address = line["address"].as_str()?.parse().ok();
        address.filter(|_| line["message"] == "serving HTTP")
    });
    let http = http.expect("it says where it listens");
    let node = Node { process, http };
    let log = std::thread::spawn(|| lines.map(|line| line.expect("text") + "\n").collect());
    let is_ready = |_| node.send(&home, None, "GET /readyz", "").contains(" 200 ");
    assert!((0..LOOKS).any(is_ready));

    let admin = |line: &str| {
        let ran = home.dunlin(&format!("--context client.toml --timeout 30s {line}"));
        ran.expect(0).text().trim().to_owned()
    };
    let token = admin("token create deploy --admin *");
    admin("keyspace create carts --ttl 1s");
    admin("keyspace rename carts baskets");
    admin("node set 1 --zone Zürich\"} --yes");
    let invited = admin("node invite --yes");
    let invitation = invited.split_whitespace().last().expect("a word");
    admin("put a 1");
    home.dunlin("--context reader.toml keyspace drop baskets --yes")
        .expect(7);
    for (own, request, token, status) in [
        (None, "PUT /v1/keyspaces/web", &*token, 204),
        (Some("client"), "DELETE /v1/keyspaces/web", "", 204),
        (Some("reader"), "PUT /v1/keyspaces/%1b%0aforged", "", 403),
        (None, "PUT /v1/keyspaces/web", "dunlin.guessed.00", 401),
    ] {
        let answer = node.send(&home, own, request, token);
        assert!(answer.contains(&format!("1.1 {status} ")), "{answer}");
    }
    admin("token revoke deploy");
    drop(node);

    let log: String = log.join().expect("it has read all");
    let secret = token.rsplit('.').next().expect("a part");
    for secret in [secret, invitation, "PRIVATE KEY", "guessed", "\x1b"] {
        assert!(!log.contains(secret), "{secret}: {log}");
    }
    let mut entries = objects(&log);
    entries.retain(|line| line["target"] == "dunlin::audit");
    assert!(entries.iter().all(|line| line["address"] == "127.0.0.1"));
    let told = entries.iter().map(|line| {
        let fields = ["interface", "by", "action", "subject", "details", "code"];
        let fields = fields.iter().filter_map(|name| line[name].as_str());
        fields.collect::<Vec<_>>().join(" ")
    });
    let mut told: Vec<_> = told.collect();
    // A client sends a request again if the answer is late.
    told.dedup();
    assert_eq!(
        told,
        [
            "quic certificate:client token.create deploy admin=* OK",
            "quic certificate:client keyspace.create carts ttl_millis=1000 OK",
            "quic certificate:client keyspace.rename carts to=baskets OK",
            "quic certificate:client member.set 1 zone=Zürich\"} OK",
            "quic certificate:client issuer.write OK",
            "quic certificate:client invitations.write OK",
            "quic certificate:reader keyspace.drop baskets FORBIDDEN",
            "quic certificate:0000000000000001.node.dunlin keyspace.create web OK",
            "http token:deploy keyspace.create web OK",
            "quic certificate:0000000000000001.node.dunlin keyspace.drop web OK",
            "http certificate:client keyspace.drop web OK",
            "http certificate:reader keyspace.create \x1b\nforged FORBIDDEN",
            "quic certificate:client token.revoke deploy OK",
        ]
    );
}

#[test]
fn dev_logs_json_and_so_does_a_node_that_cannot_start() {
    let home = Home::new();
    let dev = home.dev_with("d", 1, &["--log-format", "json"]);
    let second = home.dunlin("serve --config d/n1/config.toml").expect(1);
    let last = objects(&second.err).pop().expect("a line");
    assert_eq!(last["level"], "ERROR");
    assert_eq!(last["code"], "ADDRESS_IN_USE");
    let second = home.dunlin("serve --config d/n1/config.toml --log-format text");
    assert!(second.expect(1).err.ends_with("(ADDRESS_IN_USE)\n"));
    let missing = home.dunlin("serve --config none --log-format json");
    assert_eq!(objects(&missing.expect(2).err)[0]["code"], "INVALID_CONFIG");
    dev.stop();
    let log = objects(&fs::read_to_string(home.path("d/n1/log")).expect("there"));
    let serving = log.iter().find(|line| line["message"] == "serving");
    assert_eq!(serving.expect("it is logged")["node_id"], "1");
}

#[test]
fn a_crash_hides_no_change() {
    let home = Home::new();
    let dev = home.dev_with("d", 3, &["--log-format", "json"]);
    let config = fs::read_to_string(home.path("d/n1/config.toml")).expect("there");
    let config: toml::Table = config.parse().expect("it is TOML");
    // Without its peers, the node cannot finish the change.
    (1..3).for_each(|node| dev.pause(node));
    let http = config["http"]["listen"].as_str().expect("set");
    let mut stream = TcpStream::connect(http).expect("it listens");
    let create = b"PUT /v1/keyspaces/web HTTP/1.1\r\nHost: localhost\r\n\r\n";
    stream.write_all(create).expect("it reads");
    let lines = || {
        let log = fs::read_to_string(home.path("d/n1/log")).expect("there");
        let mut lines = objects(log.rsplit_once('\n').expect("some lines").0);
        lines.retain(|it| it["subject"] == "web");
        lines
    };
    let is_logged = (0..LOOKS / 20).any(|_| {
        home.dunlin("status --timeout 100ms");
        lines().len() >= 2
    });
    dev.kill(0);
    (1..3).for_each(|node| dev.resume(node));
    assert!(is_logged);
    for (line, interface) in lines().iter().zip(["http", "quic"]) {
        assert_eq!(line["target"], "dunlin::audit::attempt");
        assert_eq!(line["interface"], interface);
    }
    dev.stop();
}

#[test]
fn refusals_are_counted_beyond_a_limit_and_hide_no_change() {
    const REFUSALS: u64 = 300;
    const CREATE: &str = "PUT /v1/keyspaces/web?x=1 HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let home = Home::new();
    let dev = home.dev_with("d", 1, &["--log-format", "json"]);
    let config = fs::read_to_string(home.path("d/n1/config.toml")).expect("there");
    let config: toml::Table = config.parse().expect("it is TOML");
    let [http, redis] = ["http", "redis"].map(|it| config[it]["listen"].as_str().expect("set"));
    let ask = |address: &str, request: &str| {
        let mut stream = TcpStream::connect(address).expect("it listens");
        stream.write_all(request.as_bytes()).expect("it reads");
        let line = BufReader::new(stream).lines().next();
        line.expect("it answers").expect("text")
    };
    (0..REFUSALS).for_each(|_| assert!(ask(http, CREATE).contains(" 400 ")));
    assert_eq!(ask(redis, "FLUSHDB\r\n"), "+OK");
    dev.stop();
    let mut log = objects(&fs::read_to_string(home.path("d/n1/log")).expect("there"));
    log.retain(|line| line["by"] == "anonymous");
    assert!(log.len() < REFUSALS as usize, "{}", log.len());
    log.retain(|line| line["target"] == "dunlin::audit");
    let (done, refused): (Vec<_>, Vec<_>) = log.iter().partition(|line| line["code"] == "OK");
    let counts = refused
        .iter()
        .map(|it| it["refusals"].as_u64().unwrap_or(1));
    assert_eq!((done.len(), counts.sum()), (1, REFUSALS));
}
