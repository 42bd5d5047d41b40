//! `dunlin init --out`, and what follows it. `packaging/hosts/` tests the service.

use std::fs;
use std::net::{TcpListener, UdpSocket};
use std::process::Stdio;

use super::Home;

/// Returns a loopback address of this process's own, so that its ports are free.
fn host(number: u8) -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{high}.{low}.{number}")
}

#[test]
fn init_refuses_wrong_options_and_foreign_files() {
    let home = Home::new();
    let init = "init --out n --address 127.0.0.1";
    for (options, part) in [
        ("--invite db2,db2:7400", "twice"),
        ("--invite db2;ls", "HOST:PORT"),
        ("--zones a,b", "--zones"),
        ("--region off", "--region"),
        ("--partition-bits 40", "partition"),
    ] {
        let refused = home.dunlin(&format!("{init} {options}")).expect(2);
        assert!(refused.err.contains(part), "{}", refused.err);
    }
    fs::create_dir_all(home.path("n/data")).expect("created");
    for name in ["node.toml", "init.toml", "key.pem", "data/TOPOLOGY"] {
        let file = home.path("n").join(name);
        fs::write(&file, "theirs").expect("written");
        assert!(home.dunlin(init).expect(1).err.contains("files of a node"));
        assert_eq!(fs::read_to_string(&file).expect(name), "theirs");
        fs::remove_file(file).expect("removed");
    }
}

#[test]
#[ignore = "long"]
fn init_resumes_and_a_second_region_gets_no_data_unasked() {
    let home = Home::new();
    let [first, second, third, witness] = [201, 202, 203, 204].map(host);
    // Other tests may listen on all addresses.
    let is_free = |port: &u16| {
        UdpSocket::bind((&*first, *port)).is_ok() && TcpListener::bind((&*first, port + 80)).is_ok()
    };
    let port = (9_400..9_900).find(is_free).expect("a port");
    let init = format!("init --out n --partition-bits 6 --address {first}:{port} --json");
    // Options can change until there is data.
    let taken = UdpSocket::bind((&*first, port)).expect("free");
    assert_ne!(home.dunlin(&format!("{init} --region typo")).code, Some(0));
    drop(taken);
    // A process that is killed may leave a temporary file.
    fs::write(home.path("n/authority/.ca.pem.tmp"), "").expect("written");
    let told = home.dunlin(&format!("{init} --invite {second}:{port}"));
    let told = told.expect(0).json();
    home.dunlin(&format!("{init} --region typo")).expect(1);
    let config = fs::read_to_string(home.path("n/node.toml")).expect("there");
    assert!(config.contains("bootstrap = false"), "{config}");
    fs::remove_dir_all(home.path("n/authority")).expect("removed");

    let mut serve = home.program();
    serve.args(["serve", "--stop-with-stdin", "--config", "n/node.toml"]);
    let node = serve.stdin(Stdio::piped()).stderr(Stdio::null()).spawn();
    let mut node = node.expect("it starts");
    let with = |context: &str, line: &str| {
        home.dunlin(&format!("{line} --context {context}.toml --timeout 60s"))
    };
    with("n/context", "put a 1").expect(0);
    with("n/context", "keyspace create inherits").expect(0);
    with("n/context", "keyspace create plain --replicas 3").expect(0);
    with("n/context", "context create app --read default").expect(0);
    with("n/context", "context create app").expect(1);
    assert_eq!(with("app", "get a").expect(0).text().trim(), "1");
    with("app", "put a 2").expect(7);
    with("app", "context create more").expect(7);

    let again = format!("init --out again --address {second}:{port} --invite {first}:{port}");
    assert!(home.dunlin(&again).expect(1).err.contains("node replace"));

    let invite = format!("node invite {third} --region us --witness {witness} --yes --json");
    with("n/context", &format!("{invite} --witness-region main")).expect(2);
    for (option, pinned) in [(" --spread", "[]"), ("", r#"["plain"]"#), ("", "[]")] {
        let told = with("n/context", &format!("{invite}{option}"))
            .expect(0)
            .json();
        assert_eq!(told["pinned"].to_string(), pinned);
        assert_eq!(told["invitations"][1]["address"], format!("{witness}:7400"));
    }
    let join = told["invitations"][0]["join"].as_str().expect("a command");
    home.dunlin(&join.replace("dunlin node join --serve", "node join"))
        .expect(0);
    with("node-2/context", "get a").expect(0);
    assert!(node.wait().expect("it ends").success());
}
