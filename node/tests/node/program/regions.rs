//! A cluster of three regions: its keyspaces and levels, a region that is alone, and one that is
//! lost.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Home, LOOKS, Ran};

/// The indexes of the nodes of each region.
const EU: [usize; 2] = [0, 3];
const US: [usize; 2] = [1, 4];
const AP: [usize; 2] = [2, 5];

#[expect(clippy::disallowed_methods, reason = "it waits for other processes")]
fn rest() {
    std::thread::sleep(Duration::from_millis(100));
}

impl Ran {
    #[track_caller]
    fn says(&self, part: &str) {
        let all = format!("{}{}", self.text(), self.err);
        assert!(all.contains(part), "no `{part}` in: {all}");
    }
}

impl Home {
    /// Repeats a command until `is_wanted` accepts how it ends.
    #[track_caller]
    fn until(&self, line: &str, is_wanted: impl Fn(&Ran) -> bool) -> Ran {
        for _ in 0..LOOKS / 10 {
            let ran = self.dunlin(line);
            if is_wanted(&ran) {
                return ran;
            }
            rest();
        }
        let ran = self.dunlin(line);
        panic!("{line}: {}{}", ran.text(), ran.err);
    }

    /// Waits until `dunlin region list` in eu shows so many nodes of ap, eu and us alive.
    #[track_caller]
    fn await_regions(&self, wanted: [usize; 3]) -> Value {
        let line = format!("region list --json --at {}", self.address("nodes", EU[0]));
        let is_wanted = |ran: &Ran| {
            let alive = |at: usize| ran.json()["regions"][at]["alive"].as_array().map(Vec::len);
            [0, 1, 2].map(alive) == wanted.map(Some)
        };
        self.until(&line, is_wanted).json()
    }

    fn address(&self, kind: &str, node: usize) -> String {
        let context = fs::read_to_string(self.path("d/context.toml")).expect("there");
        let context: toml::Table = context.parse().expect("it is TOML");
        context[kind][node].as_str().expect("an address").to_owned()
    }

    /// Sends a request to a node, and returns the whole answer. `headers` end with a line break.
    fn http(&self, node: usize, request: &str, headers: &str, body: &str) -> String {
        let Ok(mut stream) = TcpStream::connect(self.address("http", node)) else {
            return "nobody listens".to_owned();
        };
        let head = format!(
            "Host: localhost\r\nConnection: close\r\nContent-Length: {}",
            body.len()
        );
        write!(
            stream,
            "{request} HTTP/1.1\r\n{head}\r\n{headers}\r\n{body}"
        )
        .expect("it reads");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).expect("it answers");
        answer
    }
}

#[track_caller]
fn assert_has(answer: &str, parts: &[&str]) {
    assert!(
        parts.iter().all(|it| answer.contains(it)),
        "{parts:?} in {answer}"
    );
}

fn create_keyspaces(home: &Home) {
    let all = "--replicas eu=2,us=2,ap=2";
    home.dunlin(&format!("keyspace create money {all}"))
        .expect(0);
    home.dunlin(&format!("keyspace create carts {all} --serial off"))
        .expect(0);
    let settings = r#"{"regions": {"eu": 1, "ap": 2}, "serial": "ap"}"#;
    let kind = "Content-Type: application/json\r\n";
    assert_has(
        &home.http(0, "PUT /v1/keyspaces/ledger", kind, settings),
        &[" 204 "],
    );
    let listed = home.http(0, "GET /v1/keyspaces", "", "");
    assert_has(&listed, &[r#""regions":{"ap":2,"eu":1},"serial":"ap""#]);
    home.dunlin("keyspace list")
        .expect(0)
        .says("ap=2,eu=2,us=2");
    for (line, part) in [
        ("create x --replicas eu=2,mars=2", "\"mars\" has no node"),
        ("create x --serial none", "`off` or a region (ap, eu, us)"),
        ("create x --serial eu", "--replicas eu=3"),
        ("alter money --serial off", "when a keyspace is created"),
    ] {
        home.dunlin(&format!("keyspace {line}"))
            .expect(2)
            .says(part);
    }
    // A new node gets only the keyspaces that name its region, or none. A witness gets nothing.
    let plan = home
        .dunlin("ring plan join --region sa --weight 0 --json")
        .expect(0);
    assert_eq!(plan.json()["copied_replicas"], 0);
    plan.says("this creates the region");
    let plan = home.dunlin("ring plan leave 3").expect(0);
    plan.says("`money` wants 2 replicas in the region \"ap\", which has 1 node");
}

fn use_levels(home: &Home) {
    let run = |line: &str| home.dunlin(line);
    let regions = |line: &str| {
        let told = run(&format!("{line} --receipt --json")).expect(0).json();
        let regions = told["receipt"]["regions"]
            .as_array()
            .expect("regions")
            .iter();
        let mut names: Vec<_> = regions.filter_map(|it| it["region"].as_str()).collect();
        names.sort_unstable();
        names.join(",")
    };
    assert_eq!(
        regions("put a 1 --keyspace carts --level EACH_QUORUM"),
        "ap,eu,us"
    );
    assert_eq!(
        regions("get a --keyspace carts --level LOCAL_QUORUM --region us"),
        "us"
    );
    let mut command = home.program();
    command.args("get a --keyspace carts --level local-one --receipt".split(' '));
    let ran = Ran::from(
        command
            .env("DUNLIN_REGION", "ap")
            .output()
            .expect("it runs"),
    );
    ran.expect(0).says("1 from ap in ");
    run("get a --region mars").expect(2).says("\"eu\"");

    run("put a 1 --keyspace money --level local-quorum")
        .expect(2)
        .says("--serial off");
    run("incr a --keyspace carts")
        .expect(2)
        .says("--serial global");
    run("put a 1 --keyspace ledger --level local-quorum --region ap").expect(0);
    run("incr a --keyspace ledger --region us").expect(0);
    run("put a 1 --keyspace money --session s").expect(0);
    let line = "get a --keyspace money --level session --session s --region us";
    assert_eq!(run(line).expect(0).text(), "1");
    assert!(
        fs::read(home.path("s")).expect("kept").len() > 40,
        "it has a key"
    );
    fs::write(home.path("notes"), "mine").expect("written");
    run("get a --session notes")
        .expect(2)
        .says("no valid session token");
    let line = "get a --keyspace money --level bounded=1m --receipt --json";
    home.until(line, |ran| ran.json()["receipt"]["age_millis"].is_u64());
    let script = "put b 1 --level session\nget b --level session --region ap\n";
    home.dunlin(
        "bench mixed --keyspace carts --level local-quorum --keys 4 --clients 1 --seconds 1",
    )
    .expect(0)
    .says("level local-quorum");
    home.pipe(script, "shell --keyspace carts --region us")
        .expect(0);

    let read = "GET /v1/kv/carts/a?consistency=local-quorum&receipt";
    let answer = home.http(US[0], read, "", "");
    assert_has(
        &answer,
        &[
            "level=\"local-quorum\"",
            "regions=(\"us\";replicas=2;micros=",
        ],
    );
    let answer = home.http(US[0], "PUT /v1/kv/carts/a", "If-None-Match: *\r\n", "2");
    assert_has(&answer, &[" 400 ", "INVALID_LEVEL"]);
    run("region remove ap").expect(4).says("dunlin node leave");
}

/// Only eu runs. `token` is a header.
fn serve_alone(home: &Home, token: &str) {
    let run = |line: &str| home.dunlin(&format!("{line} --region eu"));
    let local = "--keyspace carts --level local-quorum";
    let line = format!("put alone 1 {local} --region eu");
    home.until(&line, |ran| ran.code == Some(0));
    assert_eq!(
        run("get a --keyspace money --level local-one")
            .expect(0)
            .text(),
        "1"
    );
    run("put a 2 --keyspace money").expect(5);
    fs::write(home.path("file"), super::bytes(600_000, 1)).expect("written");
    run("cp file dunlin://carts/f/file --level local-quorum").expect(0);
    run("cp -r dunlin://carts/f/ out --level local-quorum").expect(0);
    assert!(fs::read(home.path("out/file")).expect("copied") == super::bytes(600_000, 1));
    run(&format!("delete --prefix f/ --yes {local}"))
        .expect(0)
        .says("1 key");
    let item = r#"{"op": "get", "key": "alone"}"#;
    home.pipe(item, &format!("batch {local} --region eu"))
        .expect(0);

    let write = || {
        home.http(
            EU[0],
            "PUT /v1/kv/carts/web?consistency=session",
            token,
            "1",
        )
    };
    for _ in (0..LOOKS / 10).take_while(|_| !write().contains(" 204 ")) {
        rest();
    }
    let answer = write();
    let session = answer
        .lines()
        .find(|it| it.starts_with("x-dunlin-session: "));
    let headers = format!(
        "{token}{}\r\n",
        session.unwrap_or_else(|| panic!("{answer}"))
    );
    let answer = home.http(
        EU[0],
        "GET /v1/kv/carts/web?consistency=session",
        &headers,
        "",
    );
    assert_has(&answer, &[" 200 "]);
    assert_has(&home.http(EU[0], "GET /readyz", "", ""), &[" 200 "]);
    assert_has(
        &home.http(EU[0], "GET /v1/kv/money/a", token, ""),
        &[" 503 "],
    );
}

fn remove_ap(home: &Home) {
    let told = home
        .until("region remove ap --json", |ran| ran.code == Some(0))
        .json();
    let losses = told["keyspaces"].as_array().expect("keyspaces").iter();
    let losses: Vec<_> = losses
        .map(|it| json!([it["keyspace"], it["loss"]]))
        .collect();
    let expected = [
        ["money", "below-quorum"],
        ["carts", "local"],
        ["ledger", "home"],
    ];
    assert_eq!(json!(losses[2..]), json!(expected));
    home.await_regions([0, 2, 2]);
    home.dunlin("node leave 3 --yes")
        .expect(5)
        .says("dunlin region remove");
    let remove = "region remove ap --accept-loss --yes";
    home.dunlin(remove)
        .expect(0)
        .says("It gets `--serial global`");
    home.dunlin(remove).expect(0);
    home.dunlin("node wait").expect(0);
    home.dunlin(remove)
        .expect(0)
        .says("nothing has to be removed");
    let shown = home.dunlin("keyspace show ledger --json").expect(0).json();
    assert_eq!(
        json!([shown["regions"], shown["serial"]]),
        json!([{"eu": 1}, "global"])
    );
    assert_eq!(
        home.dunlin("incr a --keyspace ledger").expect(0).text(),
        "3\n"
    );
    let line = "get alone --keyspace carts --level each-quorum --region us";
    assert_eq!(home.dunlin(line).expect(0).text(), "1");
    home.dunlin("region list").expect(0).says("Add a witness");
}

#[test]
#[ignore = "long"]
fn a_keyspace_survives_only_what_its_default_levels_do() {
    let home = Home::new();
    let _dev = home.dev_with("d", 6, &["--regions", "eu,us"]);
    let (none, one) = ("no node failure at the default level", "any node;");
    for (line, survives, warns) in [
        ("create a --merging", none, true),
        ("alter a --replicas eu=3,us=3 --wait", "any node at", false),
        ("create b", one, false),
        ("alter b --write-level all", none, false),
        ("alter b --write-level quorum", one, false),
        ("alter b --read-level local-one", none, true),
    ] {
        let ran = home.dunlin(&format!("keyspace {line}")).expect(0);
        assert_eq!(
            ran.err.contains("if one node is down"),
            warns,
            "{line}: {}",
            ran.err
        );
        let name = line.split(' ').nth(1).expect("a name");
        let shown = home.dunlin(&format!("keyspace show {name} --json")).json();
        let shown = shown["survives"].as_str().expect("text");
        assert!(shown.starts_with(survives), "{line}: {shown}");
    }
    let kind = "Content-Type: application/json\r\n";
    let answer = home.http(0, "PUT /v1/keyspaces/e", kind, r#"{"merging": true}"#);
    assert_has(
        &answer,
        &[" 204 ", "dunlin-warning: `e` defaults to local-quorum"],
    );
}

#[test]
#[ignore = "long"]
fn regions_serve_their_levels_alone_and_continue_without_a_lost_one() {
    let home = Home::new();
    let dev = home.dev_with("d", 6, &["--regions", "eu,us,ap"]);
    create_keyspaces(&home);
    let token = home.dunlin("token create web --write *").expect(0);
    let token = format!("Authorization: Bearer {}\r\n", token.text().trim());
    use_levels(&home);
    assert_eq!(home.await_regions([2, 2, 2])["warnings"], json!([]));

    // All nodes fail, and only eu starts again. It now asks for tokens.
    for node in [AP, US, EU].concat() {
        dev.kill(node);
    }
    let file = home.path("d/n1/config.toml");
    let config = fs::read_to_string(&file).expect("there");
    let closed = config.replace("open_to_everybody = true", "open_to_everybody = false");
    assert_ne!(closed, config);
    fs::write(file, closed).expect("written");
    let mut nodes = Vec::from(EU.map(|node| home.restart(node)));
    let listed = home.await_regions([0, 2, 0]);
    assert_has(&listed["warnings"].to_string(), &["cannot be changed now"]);
    serve_alone(&home, &token);
    home.dunlin("region remove ap")
        .expect(5)
        .says("dunlin recover");

    nodes.extend(US.map(|node| home.restart(node)));
    home.await_regions([0, 2, 2]);
    remove_ap(&home);
    home.dunlin("token revoke web").expect(0);
    // An unknown token makes the node read the tokens again.
    for token in ["Authorization: Bearer dunlin.none.0\r\n", &token] {
        assert_has(
            &home.http(EU[0], "GET /v1/kv/money/a", token, ""),
            &[" 401 "],
        );
    }
    for mut node in nodes {
        drop(node.stdin.take());
        assert!(node.wait().expect("it ends").success());
    }
}

#[test]
#[ignore = "long"]
fn a_forgotten_region_never_silently_creates_an_unnamed_one() {
    let home = Home::new();
    let dev = home.dev_with("d", 1, &["--regions", "eu"]);
    let planned = home.dunlin("ring plan join --json").expect(0).json();
    assert!(
        !planned["notes"].to_string().contains("region"),
        "{planned}"
    );
    let mut sockets = Vec::new();
    for (invite, at, region) in [("invite", 1, "eu"), ("invite --region us", 2, "us")] {
        // The node never runs, so the test keeps its port.
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").expect("there is a port");
        let address = socket.local_addr().expect("bound");
        sockets.push(socket);
        let token = home.invite(invite);
        let join = format!("node join {token} --address {address}");
        home.dunlin(&join).expect(0);
        let members = home.await_status(|members| members.len() == at + 1);
        assert_eq!(members[at]["region"], region);
    }
    home.dunlin("node invite --yes").expect(0).says("--region");
    home.dunlin("ring plan join").expect(0).says("--region");
    home.dunlin("ring plan join --region=").expect(0);
    home.dunlin("ring plan replace 3").expect(0);
    dev.stop();
}
