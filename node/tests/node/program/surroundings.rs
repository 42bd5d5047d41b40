//! What the binary meets on a real machine: host names, and files of others.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::process::Stdio;

use dunlin_node::data_directory::own_files;

use super::Home;
use super::metrics::get;

#[test]
fn at_names_the_node_that_is_asked_however_it_is_written() {
    let home = Home::new();
    let dev = home.dev(3);
    let context = fs::read_to_string(home.path("d/context.toml")).expect("there");
    let context: toml::Table = context.parse().expect("it is TOML");
    let address = |field: &str| context[field][2].as_str().expect("an address");
    let at = address("nodes").replace("127.0.0.1", "localhost");
    let status = home.dunlin(&format!("status --at {at}"));
    assert!(
        status.text().contains("as node 3 sees it"),
        "{}",
        status.text()
    );

    // One process has time to connect to all nodes.
    let lines: String = (0..30).map(|key| format!("incr {key}\n")).collect();
    home.pipe(&lines, &format!("shell --at {at}")).expect(0);
    let shown = get(address("http"), "/metrics");
    let counted = shown
        .lines()
        .filter(|line| line.starts_with("dunlin_requests_total{") && line.contains("\"incr\""));
    let counted = counted.map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    assert!(counted.sum::<Option<f64>>() >= Some(30.0), "{shown}");

    dev.kill(2);
    let failed = home
        .dunlin(&format!("get a --at {at} --timeout 300ms"))
        .expect(5);
    assert!(failed.err.contains("UDP"), "{}", failed.err);
    for line in ["get a --at fd00::1", "node set 2 --address fd00::1 --yes"] {
        let refused = home.dunlin(line).expect(2);
        assert!(
            refused.err.contains("[2001:db8::1]:7400"),
            "{}",
            refused.err
        );
    }
    dev.stop();
}

#[test]
fn files_of_others_are_not_counted_not_checked_and_not_deleted() {
    let home = Home::new();
    let strangers = [
        "lost+found/#12",
        "n1/data/lost+found/#12",
        "n1/data/TOPOLOGY~",
        "n1/data/segments/.DS_Store",
        "n1/data/segments/00000000000000AB.seg",
        "n1/data/tables/.DS_Store",
        "website/node.toml",
    ];
    let strangers = strangers.map(|name| home.path("d").join(name));
    for file in &strangers {
        fs::create_dir_all(file.parent().expect("a folder")).expect("created");
        fs::write(file, vec![b'x'; 1 << 20]).expect("written");
    }
    let data = home.path("d/n1/data");
    symlink("nowhere", data.join("segments/link")).expect("made");
    let refused = home.dunlin("verify --data d/n1/data").expect(2);
    assert!(
        refused.err.contains("not the data directory"),
        "{}",
        refused.err
    );

    let dev = home.dev(1);
    home.dunlin("put a 1").expect(0);
    home.dunlin("status").expect(0);
    dev.stop();
    home.dunlin("verify --data d/n1/data").expect(0);
    assert!(strangers.iter().all(|file| file.exists()));
    // Each file that a node makes has to be known as its own, or the disk figure lacks it.
    let folders = ["", "segments", "tables"].map(|name| data.join(name));
    let entries = folders
        .iter()
        .flat_map(|folder| fs::read_dir(folder).expect("there"));
    let files = entries.map(|entry| entry.expect("readable").path());
    let made = files.filter(|file| file.is_file() && !strangers.contains(file));
    let own = own_files(&data).expect("readable");
    assert_eq!(made.collect::<BTreeSet<_>>(), own.into_iter().collect());
}

#[test]
#[ignore = "long"]
fn connections_leave_descriptors_for_the_engine() {
    let home = Home::new();
    home.dev(1).stop();
    let script = "ulimit -n 100; exec \"$0\" serve --stop-with-stdin --config d/n1/config.toml";
    let mut command = home.command("sh");
    command.args(["-c", script, env!("CARGO_BIN_EXE_dunlin")]);
    let mut node = command
        .stdin(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    assert!(
        (0..super::LOOKS).any(|_| home.dunlin("put a 1 --context d/context.toml").code == Some(0))
    );
    let context = dunlin_client::Context::load(home.path("d/context.toml")).expect("valid");
    let address = context.http[0].trim_start_matches("http://");
    let connections: Vec<_> = (0..100)
        .map(|_| TcpStream::connect(address).expect("connects"))
        .collect();
    // The first large value needs a new file.
    home.pipe(&"x".repeat(100_000), "put b --context d/context.toml")
        .expect(0);
    drop((connections, node.stdin.take()));
    assert!(node.wait().expect("it ends").success());
}
