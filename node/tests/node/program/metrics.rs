//! The metrics, and what `ops/` makes of them.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

use super::Home;

/// Reads the metrics of a node of a dev cluster, given by its index.
pub(super) fn scrape(home: &Home, node: usize) -> String {
    let context = fs::read_to_string(home.path("d/context.toml")).expect("there");
    let context: toml::Table = context.parse().expect("it is TOML");
    get(
        context["http"][node].as_str().expect("an address"),
        "/metrics",
    )
}

/// Returns what the HTTP interface at this address shows.
pub(super) fn get(address: &str, path: &str) -> String {
    let mut stream = TcpStream::connect(address).expect("it listens");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("it reads");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("it answers");
    let (head, body) = response.split_once("\r\n\r\n").expect("a body");
    assert!(head.starts_with("HTTP/1.1 200 "), "{head}");
    body.to_owned()
}

/// The names of our metrics in a text.
fn names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let is_metric = |word: &&str| word.starts_with("dunlin_") || word.starts_with("process_");
    words.filter(is_metric).collect()
}

#[test]
fn every_metric_of_the_dashboard_and_of_the_alerts_is_served() {
    let home = Home::new();
    let dev = home.dev(3);
    for line in ["put a 1", "get a", "cas a 2 --if-value 1", "incr n", "scan"] {
        home.dunlin(line).expect(0);
    }
    home.dunlin("backup schedule saved --keep 1d").expect(0);
    let shown = scrape(&home, 0);
    // Nobody knows which of the nodes got the requests.
    let all = [scrape(&home, 1), scrape(&home, 2)].concat() + &shown;
    let samples = all.lines().filter(|line| !line.starts_with('#'));
    let served: BTreeSet<_> = samples
        .filter_map(|line| line.split(['{', ' ']).next())
        .collect();
    let ops = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops");
    for file in ["dashboard.json", "alerts.yml"] {
        let text = fs::read_to_string(ops.join(file)).expect("there");
        let used = names(&text);
        assert!(used.len() > 5, "{file}: {used:?}");
        let missing: Vec<_> = used.difference(&served).collect();
        assert!(missing.is_empty(), "{file} uses {missing:?}, of {served:?}");
    }
    for part in [
        "dunlin_health{node=\"1\",state=\"ready\"} 1",
        "dunlin_log_dropped_lines_total 0",
        "dunlin_peer_up{node=\"1\",peer=\"2\"} 1",
        "dunlin_keys{node=\"1\",keyspace=\"default\"} ",
        "dunlin_thread_cpu_seconds_total{node=\"1\",thread=\"node\"} ",
    ] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    dev.stop();
}

#[test]
fn a_keyspace_counts_as_missing_until_its_first_backup() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("keyspace create other").expect(0);
    let missing = || {
        let text = scrape(&home, 0);
        let prefix = "dunlin_backup_missing{node=\"1\",keyspace=";
        let lines = text.lines().filter_map(|it| it.strip_prefix(prefix));
        Vec::from_iter(lines).join(", ")
    };
    assert_eq!(missing(), r#""default"} 1.0, "other"} 1.0"#);
    home.dunlin("backup create saved --keyspace default")
        .expect(0);
    assert_eq!(missing(), r#""default"} 0.0, "other"} 1.0"#);
    dev.stop();
}
