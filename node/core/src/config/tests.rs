//! Tests of reading and checking configurations.

use std::path::Path;

use dunlin_protocol::{NodeId, Status};
use dunlin_storage::Options;

use super::*;

const MINIMAL: &str = r#"
id = 2
data = "n2"
listen = "0.0.0.0:7401"

[cluster]
name = "dev"
founders = [
{ id = 1, address = "127.0.0.1:7400" },
{ id = 2, address = "db2.example:7401", zone = "b", weight = 128 },
]

[tls]
ca = "ca.pem"
cert = "n2/cert.pem"
key = "/etc/dunlin/key.pem"
"#;

/// Returns the configuration of the first node.
fn parse(text: &str) -> Result<Config, ConfigError> {
    parse_all(text).map(|mut nodes| nodes.remove(0))
}

fn parse_all(text: &str) -> Result<Vec<Config>, ConfigError> {
    Config::parse(text, Path::new("/srv/dunlin/node.toml"), None)
}

/// The configuration of three nodes.
fn several() -> String {
    MINIMAL
        .replace(
            "id = 2\ndata = \"n2\"",
            "id = [2, 7, 5]\ndata = \"{id}/data\"",
        )
        .replace("n2/cert.pem", "{id}/cert.pem")
        .replace("/etc/dunlin/key.pem", "/etc/dunlin/{id}.pem")
}

#[test]
fn front_ends_cannot_share_a_port() {
    for (first, one, other, is_shared) in [
        ("s3", "127.0.0.1:1", "127.0.0.1:1", true),
        ("s3", "127.0.0.1:1", "0.0.0.0:1", true),
        ("http", "[::]:1", "127.0.0.1:1", true),
        ("s3", "0.0.0.0:1", "[::1]:1", false),
        ("s3", "127.0.0.1:1", "127.0.0.2:1", false),
        ("s3", "0.0.0.0:1", "0.0.0.0:2", false),
        ("s3", "127.0.0.1:0", "127.0.0.1:0", false),
    ] {
        let text = format!("{MINIMAL}[{first}]\nlisten = '{one}'\n[redis]\nlisten = '{other}'");
        let error = parse(&text).err().map(|it| it.to_string());
        let names_both = error.map(|it| it.contains(&format!("{first}.listen and redis.listen")));
        assert_eq!(names_both, is_shared.then_some(true), "{one} {other}");
    }
}

#[test]
fn several_nodes_have_their_own_ports_and_files_and_share_memory() {
    let shared = "[storage]\nmemtable_bytes = 30000\ncache_bytes = 300000\n\
        [network]\nclient_memory_bytes = 100000000\nconnection_memory_bytes = 20000000";
    let nodes = parse_all(&format!("{}{shared}", several())).expect("valid");
    let ids: Vec<_> = nodes.iter().map(|node| node.id.0).collect();
    assert_eq!(ids, [2, 7, 5]);
    let ports: Vec<_> = nodes.iter().map(|node| node.listen.port()).collect();
    assert_eq!(ports, [7401, 7402, 7403]);
    let second = &nodes[1];
    assert_eq!(second.data, Path::new("/srv/dunlin/7/data"));
    assert_eq!(second.tls.cert, Path::new("/srv/dunlin/7/cert.pem"));
    assert_eq!(second.tls.key, Path::new("/etc/dunlin/7.pem"));
    assert_eq!(second.tls.ca, nodes[0].tls.ca);
    assert_eq!(second.storage.memtable_bytes, 10_000);
    assert_eq!(second.storage.cache_bytes, 100_000);
    // That is the least that a node needs.
    assert_eq!(second.network.client_memory, 64 << 20);
    assert_eq!(second.network.connection_memory, 16 << 20);

    // A machine with one node takes over what eight nodes used.
    let large =
        "[storage]\nmemtable_bytes = 8000000000\n[network]\nconnection_memory_bytes = 2000000000";
    let one = parse(&format!("{MINIMAL}{large}")).expect("valid");
    assert_eq!(one.storage.memtable_bytes, Options::MAX_MEMTABLE_BYTES);
    assert_eq!(one.network.connection_memory, 256 << 20);

    let usual = parse_all(&several()).expect("valid");
    let (shared, alone) = (usual[2].storage, parse(MINIMAL).expect("valid").storage);
    assert_eq!(shared.memtable_bytes, alone.memtable_bytes);
    assert!(shared.cache_bytes <= (alone.cache_bytes / 3).max(96 << 20));
    let memory = TransportSettings::default().client_memory;
    assert_eq!(usual[2].network.client_memory, memory);
}

#[test]
fn what_is_left_out_has_its_default() {
    let config = parse(MINIMAL).expect("valid");
    assert_eq!(config.id, NodeId(2));
    assert_eq!(config.data, Path::new("/srv/dunlin/n2"));
    assert_eq!(config.tls.key, Path::new("/etc/dunlin/key.pem"));
    assert_eq!(
        (config.replication, config.founders.partitioning.count()),
        (3, 4096)
    );
    assert_eq!(config.founders.members[1].weight, 128);
    // The binary raises its limit of descriptors.
    assert_eq!(
        config.storage,
        Options {
            open_files: 4096,
            cache_bytes: ((machine_memory().expect("known") - (1 << 30)) / 2).max(96 << 20),
            shards: config.storage.shards.max(32),
            fills_cache: true,
            compresses: true,
            ..Options::default()
        }
    );
    assert_eq!(config.scrub, ScrubSettings::default());
    assert_eq!(
        config.network.keep_alive,
        TransportSettings::default().keep_alive
    );
}

#[test]
fn a_node_listens_on_loopback_unless_told_otherwise() {
    let first = MINIMAL
        .replace("id = 2\ndata", "id = 1\ndata")
        .replace("listen = \"0.0.0.0:7401\"", "");
    let local = parse(&first).expect("valid");
    assert_eq!(
        (local.listen, local.unreachable_address()),
        (([127, 0, 0, 1], 7400).into(), None)
    );
    assert_eq!(
        parse(&first.replace("127.0.0.1", "localhost"))
            .expect("valid")
            .listen,
        local.listen
    );
    let far = MINIMAL.replace("0.0.0.0", "127.0.0.1");
    assert_eq!(
        parse(&far).expect("valid").unreachable_address(),
        Some("db2.example:7401")
    );
    assert_eq!(parse(MINIMAL).expect("valid").unreachable_address(), None);
}

#[test]
fn a_node_that_joined_later_says_where_it_listens() {
    let joined = parse(&MINIMAL.replace("id = 2\ndata", "id = 4\ndata")).expect("valid");
    assert_eq!((joined.id, joined.listen.port()), (NodeId(4), 7401));
    assert_eq!(joined.unreachable_address(), None);
}

#[test]
fn http_is_closed_unless_the_file_says_otherwise() {
    let http = |more: &str| {
        let text = format!("{MINIMAL}[http]\nlisten = \"0.0.0.0:7480\"\n{more}");
        let http = parse(&text).expect("valid").http.expect("it is there");
        (http.tls, http.open_to_everybody)
    };
    assert_eq!(http(""), (true, false));
    assert_eq!(http("tls = false"), (false, false));
    assert_eq!(http("open_to_everybody = true"), (true, true));
}

#[test]
fn a_written_file_is_read_again() {
    let file: ConfigFile = toml::from_str(MINIMAL).expect("valid");
    let text = toml::to_string(&file).expect("writable");
    assert_eq!(toml::from_str::<ConfigFile>(&text).expect("valid"), file);
}

#[test]
fn every_error_names_the_file_and_what_is_wrong() {
    let with = |from: &str, to: &str| {
        assert!(MINIMAL.contains(from), "{from}");
        MINIMAL.replace(from, to)
    };
    let cases = [
        (
            with("id = 2\ndata", "id = 3\ndata").replace("listen = \"0.0.0.0:7401\"", ""),
            "id 3 is not in cluster.founders",
        ),
        (with("0.0.0.0:7401", "nowhere"), "listen"),
        (with("id = 2\ndata", "id = \"a\"\ndata"), "a list of ids"),
        (with("id = 2\ndata", "id = []\ndata"), "at least one node"),
        (several().replace("7, 5", "7, 7"), "each one once"),
        (
            several().replace("{id}/data", "data"),
            "data must contain {id}",
        ),
        (several().replace("{id}/cert", "cert"), "tls.cert must"),
        (several().replace("{id}.pem", "key.pem"), "tls.key must"),
        (
            several().replace("0.0.0.0:7401", "0.0.0.0:65534"),
            "the port of the last node is 65536",
        ),
        (
            with("listen = \"0.0.0.0:7401\"", ""),
            "listen = \"0.0.0.0:7401\"",
        ),
        (with("data = \"n2\"", "data = \"n2\"\ncolour = 1"), "colour"),
        (
            with("name = \"dev\"", "name = \"dev\"\npartition_bits = 3"),
            "cluster.partition_bits",
        ),
        (
            with("name = \"dev\"", "name = \"dev\"\nreplication = 0"),
            "cluster.replication is 0",
        ),
        (
            with("name = \"dev\"", "name = \"\""),
            "cluster: a cluster's name",
        ),
        (with("id = 1,", "id = 2,"), "named twice"),
        (with("127.0.0.1:7400", "127.0.0.1"), "not host:port"),
        (
            format!("{MINIMAL}[network]\nmax_mtu = 9000"),
            "network.max_mtu is 9000",
        ),
        (
            format!("{MINIMAL}[network]\nkeep_alive_millis = 2000"),
            "network.keep_alive_millis is 2000",
        ),
        (
            format!("{MINIMAL}[values]\nmax_bytes = 1"),
            "values.max_bytes is 1",
        ),
        (
            format!("{MINIMAL}[values]\nreplaced_grace_seconds = 9"),
            "values.replaced_grace_seconds is 9",
        ),
        (
            format!("{MINIMAL}[storage]\nsync = \"sometimes\""),
            "sometimes",
        ),
        (
            format!("{MINIMAL}[storage]\nsegment_bytes = 1"),
            "storage.segment_bytes is 1",
        ),
        (
            format!("{MINIMAL}[storage]\nmemtable_bytes = 1023"),
            "storage.memtable_bytes is 1023",
        ),
        (
            format!("{MINIMAL}[storage]\ncache_bytes = 0"),
            "storage.cache_bytes is 0",
        ),
        (
            format!("{MINIMAL}[storage]\ninline_bytes = 1025"),
            "storage.inline_bytes is 1025",
        ),
        (
            format!("{MINIMAL}[storage]\ngarbage_percent = 0"),
            "storage.garbage_percent is 0",
        ),
        (
            format!("{MINIMAL}[storage]\npending_limit_bytes = 1"),
            "storage.pending_limit_bytes is 1",
        ),
        (
            format!("{MINIMAL}[storage]\ndisk_reserve_bytes = 1"),
            "storage.disk_reserve_bytes is 1",
        ),
        (
            format!("{MINIMAL}[storage]\ndisk_reserve_bytes = -1"),
            "disk_reserve_bytes",
        ),
        (
            format!("{MINIMAL}[storage]\nscrub_period = \"7x\""),
            "`7x` is neither a duration",
        ),
        (
            format!("{MINIMAL}[storage]\nscrub_period = \"0d\""),
            "`0d` is neither a duration",
        ),
        (
            format!("{MINIMAL}[storage]\nscrub_period = \"59s\""),
            "storage.scrub_period, in seconds, is 59",
        ),
        (
            format!("{MINIMAL}[storage]\nscrub_least_rate = 0"),
            "storage.scrub_least_rate is 0",
        ),
        (
            format!("{MINIMAL}[storage]\nscrub_most_rate = 9"),
            "storage.scrub_most_rate is 9",
        ),
        (format!("{MINIMAL}[storage]\nsegments = 1"), "segments"),
        (format!("{MINIMAL}[http]"), "listen"),
        (
            format!("{MINIMAL}[http]\nlisten = \"0.0.0.0:7480\"\nopen = true"),
            "open_to_everybody",
        ),
        (
            format!("{MINIMAL}[http]\nlisten = \"[::1]:7480\"\nmemory_bytes = 1"),
            "http.memory_bytes is 1",
        ),
        (String::new(), "id"),
        ("= = =".to_owned(), "line 1"),
    ];
    for (text, expected) in cases {
        let error = parse(&text).expect_err(expected);
        assert_eq!(error.status(), Status::InvalidConfig);
        let message = error.to_string();
        assert!(message.starts_with("/srv/dunlin/node.toml: "), "{message}");
        assert!(message.contains(expected), "{message}");
        assert_eq!(
            message.trim_end(),
            message,
            "something may follow on the same line"
        );
    }
    let error = Config::load(Path::new("/no/such/file"), None).expect_err("not there");
    assert!(matches!(error.problem, ConfigProblem::Read(_)));
}

#[test]
fn settings_take_units_and_words_in_any_case() {
    let settings = [
        ("[storage]\nsegment_bytes", "67108864", "'64MiB'"),
        ("cache_bytes", "1000000000", "'1 GB'"),
        ("stage_bytes", "1000000", "1e6"),
        ("open_files", "4096", "'4,096'"),
        ("sync", "'interval'", "'Interval'"),
        ("sync_interval_millis", "1500", "'1.5s'"),
        ("scrub_period", "'36h'", "'1 day 12h'"),
        ("scrub_most_rate", "33554432", "'32MiB/s'"),
        ("[network]\nclient_memory_bytes", "1610612736", "'1.5Gi'"),
        ("shutdown_millis", "0", "'0s'"),
        ("[values]\nmax_bytes", "1073741824", "'1GiB'"),
        ("replaced_grace_seconds", "5400", "'1h30m'"),
        ("[http]\nlisten", "'127.0.0.1:1'", "'127.0.0.1:1'"),
        ("tls", "false", "'False'"),
        ("memory_bytes", "67108864", "'64MiB'"),
    ];
    let read = |lines: String| toml::from_str::<ConfigFile>(&format!("{MINIMAL}{lines}"));
    let clean = settings.map(|(name, clean, _)| format!("{name} = {clean}\n"));
    let typed = settings.map(|(name, _, typed)| format!("{name} = {typed}\n"));
    let typed = read(typed.concat()).expect("valid");
    assert_eq!(typed, read(clean.concat()).expect("valid"));
    // A joining node of any version gets plain numbers.
    let written = toml::to_string(&typed).expect("text");
    assert!(written.contains("segment_bytes = 67108864"), "{written}");

    for (line, cause) in [
        ("[storage]\ncache_bytes = '1,5GB'", "comma"),
        ("[storage]\ncache_bytes = 64MiB", "quote"),
        (
            "[values]\nreplaced_grace_seconds = '10.5s'",
            "whole seconds",
        ),
    ] {
        let error = parse(&format!("{MINIMAL}{line}"))
            .expect_err(line)
            .to_string();
        let setting = line.lines().last().expect("a line");
        for part in ["node.toml", setting, cause] {
            assert!(error.contains(part), "{error}");
        }
    }
}
