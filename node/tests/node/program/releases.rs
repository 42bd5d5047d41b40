//! Opens the data of earlier releases. `checks/compat/make_fixture.py` describes the fixtures.

use std::fs;
use std::path::Path;
use std::process::Child;
use std::sync::Arc;

use dunlin_node::config::Config;
use dunlin_node::data_directory::Identity;
use dunlin_node::{ServeError, Server, Standing};
use dunlin_protocol::{KeyspaceId, PartitionId, Version};
use dunlin_storage::{FileDisk, KeyRef, MemoryDisk, load_blob, verify};
use serde_json::Value;

use super::{Home, LOOKS};
use crate::server::Cluster;
use crate::transport::run;

/// Returns a home that has the folder of this release as `d`.
pub(super) fn unpack(release: &str) -> Home {
    let home = Home::new();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../checks/compat/fixtures");
    let archive = fixtures.join(format!("{release}.tar.gz"));
    let unpacked = home.command("tar").arg("-xzf").arg(archive).status();
    assert!(unpacked.expect("tar runs").success());
    home
}

/// The entries of each keyspace, as the release listed them.
fn expected(home: &Home) -> Vec<(String, Vec<Value>)> {
    let text = fs::read(home.path("expected.json")).expect("there");
    let all: serde_json::Map<_, _> = serde_json::from_slice(&text).expect("it is JSON");
    let entries = |scan: &Value| scan["entries"].as_array().expect("entries").clone();
    all.iter()
        .map(|(name, scan)| (name.clone(), entries(scan)))
        .collect()
}

/// Compares keys, values, versions and times of expiry with what the release had.
fn assert_whole(home: &Home) {
    for (keyspace, entries) in expected(home) {
        let scan = format!("scan --json --level all --keyspace {keyspace}");
        let found = home.dunlin(&scan).expect(0).json();
        let found = found["entries"].as_array().expect("entries");
        assert_eq!(found.len(), entries.len());
        for (found, entry) in found.iter().zip(&entries) {
            for field in ["key", "version", "value_len", "expires_at_millis"] {
                assert_eq!(found[field], entry[field], "{}", entry["key"]);
            }
            // A scan does not bring large values.
            if entry["key"] == "large" {
                let len = entry["value_len"].as_u64().expect("a length") as usize;
                let large = home.dunlin("get large").expect(0);
                assert!(large.text().trim_end() == "0123456789".repeat(len / 10));
            } else {
                assert_eq!(found["value"], entry["value"]);
            }
        }
    }
    let lease = home.dunlin("get lease --json").expect(0);
    assert!(lease.text().contains("text/plain"), "{}", lease.text());
}

/// Finishes the upgrade of a cluster whose nodes all run this binary.
fn finish_upgrade(home: &Home, version: u32) {
    let format = || {
        let disk = FileDisk::open_to_read(home.path("d/n2/data"));
        Identity::load(&disk).expect("valid").expect("there").format
    };
    let shown = home.dunlin("upgrade status").expect(0);
    assert_eq!(
        shown.text().matches("can go back").count(),
        3,
        "{}",
        shown.text()
    );
    assert!(
        home.dunlin("upgrade finish")
            .expect(2)
            .err
            .contains("--yes")
    );
    home.dunlin("certificate client reader --read * --authority d --out d")
        .expect(0);
    let context = fs::read_to_string(home.path("d/context.toml")).expect("there");
    fs::write(
        home.path("d/reader.toml"),
        context.replace("\"client", "\"reader"),
    )
    .expect("written");
    home.dunlin("upgrade finish --yes --context d/reader.toml")
        .expect(7);
    assert_eq!(format(), version);
    for _ in 0..2 {
        let finished = home.dunlin("upgrade finish --yes --json").expect(0).json();
        assert_eq!(finished["version"], Identity::FORMAT);
    }
    assert_eq!(format(), Identity::FORMAT);
}

#[test]
fn a_new_cluster_has_the_newest_version() {
    let home = Home::new();
    let dev = home.dev(1);
    let status = home.dunlin("upgrade status --json").expect(0).json();
    assert_eq!(status["version"], Identity::FORMAT);
    dev.stop();
    let disk = FileDisk::open_to_read(home.path("d/n1/data"));
    assert!(Identity::load_upto(&disk, Version::OLDEST).is_err());
}

/// A node that goes back has to read what this binary stores before the finish.
#[test]
fn a_topology_is_stored_as_the_release_of_its_version_did() {
    for release in ["2bbb64f", "01ec013d", "b4f6752c", "0.1.2", "64512fbd"] {
        let home = unpack(release);
        let disk = FileDisk::open_to_read(home.path("d/n1/data"));
        let stored = load_blob(&disk, "TOPOLOGY").expect("valid").expect("there");
        assert!(Standing::decode(&stored).expect("valid").encode() == stored);
    }
}

fn dev_folder_opens(release: &str) {
    let home = unpack(release);
    home.dunlin("verify --data d/n1/data").expect(0);
    let dev = home.dev(3);
    assert_whole(&home);
    // The topology can change, and serial keys continue from where they were.
    home.dunlin("keyspace create later").expect(0);
    assert_eq!(home.dunlin("incr sum").expect(0).text().trim(), "4");
    finish_upgrade(&home, Identity::FIRST_FORMAT);
    dev.stop();
    let dev = home.dev(3);
    assert_eq!(
        home.dunlin("upgrade status --json").expect(0).json()["finished"],
        true
    );
    home.dunlin("cas lock third --if-value second").expect(0);
    home.dunlin("put --keyspace later a 1").expect(0);
    dev.stop();
    home.dunlin("verify --data d/n1/data").expect(0);
}

#[test]
#[ignore = "long"]
fn a_dev_folder_of_70e4cc7_opens() {
    dev_folder_opens("70e4cc7");
}

#[test]
#[ignore = "long"]
fn a_dev_folder_of_2bbb64f_opens() {
    dev_folder_opens("2bbb64f");
}

#[test]
#[ignore = "long"]
fn a_cluster_of_01ec013d_opens_and_its_backup_and_tokens_work() {
    cluster_opens_and_its_backup_and_tokens_work("01ec013d", 2);
}

#[test]
#[ignore = "long"]
fn a_cluster_of_b4f6752c_opens_and_its_backup_and_tokens_work() {
    cluster_opens_and_its_backup_and_tokens_work("b4f6752c", 3);
}

#[test]
#[ignore = "long"]
fn a_cluster_of_0_1_2_opens_and_its_backup_and_tokens_work() {
    cluster_opens_and_its_backup_and_tokens_work("0.1.2", 4);
}

#[test]
#[ignore = "long"]
fn a_cluster_of_64512fbd_opens_and_its_backup_and_tokens_work() {
    cluster_opens_and_its_backup_and_tokens_work("64512fbd", 4);
}

fn cluster_opens_and_its_backup_and_tokens_work(release: &str, version: u32) {
    let home = unpack(release);
    home.dunlin("verify --data d/n1/data").expect(0);
    let dev = home.dev(3);
    assert_whole(&home);
    let read = |name| fs::read_to_string(home.path(name)).expect("there");
    let (watch, session) = (read("watch"), read("session"));
    let use_tokens = || {
        fs::write(home.path("session"), &session).expect("written");
        let found = home.dunlin("get late --level session --session session");
        assert_eq!(found.expect(0).text(), "missed");
        let line = format!("watch --prefix late --json --count 1 --resume {watch}");
        let events = home.dunlin(&line).expect(0);
        assert!(events.text().contains("missed"), "{}", events.text());
    };
    let count = |keyspace: &str| {
        let counted = home.dunlin(&format!("scan --count --keyspace {keyspace}"));
        counted
            .expect(0)
            .text()
            .trim()
            .parse::<u64>()
            .expect("a number")
    };
    let restore = |into: &str| {
        home.dunlin(&format!(
            "restore backup --keyspace default --as {into} --yes"
        ))
        .expect(0);
        count(into)
    };
    use_tokens();
    assert_eq!(restore("before"), count("default") - 1);
    for (since, line, kept) in [
        (3, "node auto-remove", "30d"),
        (3, "keyspace show carts", "local-quorum"),
        (3, "token list", "lake"),
        (4, "cluster show", "s3.example"),
        (4, "map get cart/1 pens --keyspace shop", "3"),
        (
            4,
            "restore backup --keyspace shop --as copy --yes",
            "2 keys",
        ),
        (4, "set contains tags red --keyspace copy", "true"),
    ] {
        if version >= since {
            let shown = home.dunlin(line).expect(0);
            assert!(shown.text().contains(kept), "{}", shown.text());
        }
    }
    if version < Identity::FORMAT {
        finish_upgrade(&home, version);
    }
    use_tokens();
    home.dunlin("backup create backup").expect(0);
    home.dunlin("backup verify backup").expect(0);
    assert_eq!(restore("after"), count("default"));
    assert_whole(&home);
    dev.stop();
}

/// Takes the steps of the guide, with the configurations and certificates as they are.
#[test]
fn nodes_of_70e4cc7_start_and_their_ca_certifies_clients() {
    let home = unpack("70e4cc7");
    let free = [(); 3].map(|()| std::net::UdpSocket::bind("127.0.0.1:0").expect("bound"));
    for file in ["context", "n1/config", "n2/config", "n3/config"] {
        let file = home.path(&format!("d/{file}.toml"));
        let mut text = fs::read_to_string(&file).expect("there");
        for (port, socket) in (27410..).zip(&free) {
            let address = socket.local_addr().expect("bound").to_string();
            text = text.replace(&format!("127.0.0.1:{port}"), &address);
        }
        fs::write(file, text).expect("written");
    }
    drop(free);
    let nodes: Vec<Child> = (0..3).map(|node| home.restart(node)).collect();
    let refused = home.dunlin("status --context d/context.toml").expect(2);
    assert!(
        refused.err.contains("dunlin certificate client"),
        "{}",
        refused.err
    );
    home.dunlin("certificate client --authority d --out d")
        .expect(0);
    let context = fs::read_to_string(home.path("d/context.toml")).expect("there");
    let context = format!("cert = \"client.pem\"\nkey = \"client-key.pem\"\n{context}");
    fs::write(home.path("d/context.toml"), context).expect("written");
    let ask = |line: &str| home.dunlin(&format!("{line} --context d/context.toml"));
    assert!((0..LOOKS / 10).any(|_| ask("status").code == Some(0)));
    assert_eq!(ask("get lock").expect(0).text().trim(), "second");
    ask("certificate delegate --authority d").expect(0);
    for mut node in nodes {
        // This closes its stdin, which stops it.
        assert!(node.wait().expect("it ends").success());
    }
}

#[test]
fn a_node_of_70e4cc7_without_listen_listens_where_it_did() {
    let home = unpack("70e4cc7");
    let file = home.path("d/n1/config.toml");
    let text = fs::read_to_string(&file).expect("there");
    let text = text.replace("listen = \"127.0.0.1:27410\"", "");
    fs::write(&file, text.replace("127.0.0.1:27410", "db1.example:7400")).expect("written");
    let config = Config::load(&file, None).expect("valid").remove(0);
    assert_eq!(config.listen.to_string(), "0.0.0.0:7400");
}

#[test]
fn a_newer_directory_is_refused_as_such() {
    let home = unpack("70e4cc7");
    let disk = FileDisk::open(home.path("d/n1/data")).expect("opened");
    let identity = Identity::load(&disk).expect("valid").expect("there");
    let format = Identity::FORMAT + 1;
    Identity { format, ..identity }
        .store(&disk)
        .expect("stored");
    drop(disk);
    // A newer release may have changed every other file.
    fs::write(home.path("d/n1/data/MANIFEST"), "unheard of").expect("written");
    let file = home.path("d/n1/config.toml");
    let text = fs::read_to_string(&file).expect("there");
    let text = text.replace("listen = \"127.0.0.1:27410\"", "listen = \"127.0.0.1:0\"");
    fs::write(file, text).expect("written");
    let served = home.serve_until_it_ends("d/n1/config.toml");
    for ran in [served, home.dunlin("verify --data d/n1/data")] {
        let said = ran.expect(1).err;
        assert!(
            said.contains("newer release") && said.contains("VERSION_MISMATCH"),
            "{said}"
        );
    }
}

/// Copies a folder of the machine to a disk in memory.
fn copy_to(disk: &MemoryDisk, folder: &Path, prefix: &str) {
    for entry in fs::read_dir(folder).expect("there") {
        let entry = entry.expect("readable");
        let name = format!("{prefix}{}", entry.file_name().display());
        if entry.path().is_dir() {
            copy_to(disk, &entry.path(), &format!("{name}/"))
        } else {
            disk.insert(&name, &fs::read(entry.path()).expect("readable"))
        }
    }
}

#[test]
#[ignore = "long"]
fn a_crash_at_any_step_of_the_first_start_loses_nothing() {
    let home = unpack("70e4cc7");
    let mut config = Config::load(&home.path("d/n2/config.toml"), None).expect("valid");
    // The engine then has to write a table at once.
    config[0].storage.memtable_bytes = 1 << 10;
    let entries = expected(&home).remove(0).1;
    let mut cluster = Cluster::new(2);
    let mut open = |disk: &Arc<MemoryDisk>| -> Result<Server, ServeError> {
        cluster.disks[1] = disk.clone();
        cluster.bind_anywhere(1);
        cluster.open(1, &config[0])
    };
    // Opens the node, and lets its engine write its files in the present formats.
    let migrate = |server: Server| {
        let engine = server.probe().engine().expect("it is open");
        while matches!(engine.maintain(1 << 20), Ok(true)) {}
        engine.close().is_ok()
    };
    let held = |server: &Server| {
        let (probe, keyspace) = (server.probe(), KeyspaceId::DEFAULT);
        let (engine, topology) = probe.engine().zip(probe.topology()).expect("it is open");
        assert!(engine.suspect_partitions().is_empty());
        let record = |entry: &Value| {
            let key = entry["key"].as_str().expect("a key").as_bytes();
            let partition: PartitionId = topology.partition_of(keyspace, key);
            let keyspace = probe.stored(keyspace, partition).expect("it is open");
            let (found, stored) = engine
                .get(KeyRef {
                    partition,
                    keyspace,
                    key,
                })
                .expect("readable");
            let head = found.register.record.expect("it is there").head;
            assert_eq!(entry["version"], head.version.to_string());
            (head, stored)
        };
        entries.iter().map(record).collect::<Vec<_>>()
    };
    let fixture = || {
        let disk = Arc::new(MemoryDisk::new());
        copy_to(&disk, &home.path("d/n2/data"), "");
        disk
    };
    run(async {
        let whole = held(&open(&fixture()).expect("it opens"));
        for step in 0.. {
            let disk = fixture();
            disk.stop_at(disk.operations() + step);
            let is_done = open(&disk).is_ok_and(migrate) && !disk.is_stopped();
            disk.crash(step);
            let server = open(&disk).unwrap_or_else(|error| panic!("step {step}: {error}"));
            assert!(held(&server) == whole, "step {step}");
            if is_done {
                assert_ne!(disk.contents("MANIFEST"), fixture().contents("MANIFEST"));
                assert_eq!(verify(&*disk).expect("readable").damaged, []);
                break;
            }
        }
    });
}
