//! Data files that are copied, damaged, or checked while the node runs.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::process::{Signal, kill_process};

use crate::program::{Home, bytes, pid};

#[test]
#[ignore = "long"]
fn a_copy_made_while_the_node_ran_is_refused() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("put a early --level all").expect(0);
    kill_process(pid(dev.nodes[2]), Signal::STOP).expect("it ran");
    copy_folder(&home.path("d/n3/data"), &home.path("copy"));
    kill_process(pid(dev.nodes[2]), Signal::CONT).expect("it ran");
    // The clock's mark rises about once a second. After a few times, both peers have heard of it.
    let clock = || fs::read(home.path("d/n3/data/CLOCK")).expect("there");
    for i in 0..8 {
        let before = clock();
        while clock() == before {
            home.dunlin(&format!("put a {i}")).expect(0);
        }
    }
    dev.stop();

    fs::rename(home.path("d/n3/data"), home.path("newest")).expect("moved");
    fs::rename(home.path("copy"), home.path("d/n3/data")).expect("moved");
    let mut others = ["d/n1/config.toml", "d/n2/config.toml"].map(|config| {
        let mut command = home.program();
        command
            .args(["serve", "--config", config])
            .stderr(Stdio::null())
            .spawn()
            .expect("it starts")
    });
    for _ in 0..2 {
        let refused = home.serve_until_it_ends("d/n3/config.toml").expect(1);
        assert!(
            refused.err.contains("s may be missing") && refused.err.contains("Put back"),
            "{}",
            refused.err
        );
        assert!(refused.err.ends_with("(OLD_COPY)\n"), "{}", refused.err);
    }
    for node in &mut others {
        kill_process(pid(node.id()), Signal::TERM).expect("it ran");
        assert!(node.wait().expect("it ends").success());
    }
}

fn copy_folder(from: &Path, to: &Path) {
    fs::create_dir(to).expect("made");
    for entry in fs::read_dir(from).expect("a folder") {
        let path = entry.expect("readable").path();
        let to = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_folder(&path, &to)
        } else {
            assert!(fs::copy(&path, &to).is_ok(), "{}", path.display())
        }
    }
}

/// A value that a test finds in the files.
const MARKED: &str = "a-value-that-is-found-in-the-segment";

impl Home {
    /// The first segment of a node in the folder `d`, given by its number.
    fn segment(&self, node: usize) -> PathBuf {
        self.path(&format!("d/n{node}/data/segments/0000000000000000.seg"))
    }

    /// Writes two keys, stops the cluster, and flips a bit of the first one on these nodes.
    fn damage(&self, nodes: &[usize]) {
        let dev = self.dev(3);
        let line = format!("put damaged {MARKED} --level all");
        self.dunlin(&line).expect(0);
        self.dunlin("put whole 1 --level all").expect(0);
        dev.stop();
        for node in nodes {
            let segment = self.segment(*node);
            let mut content = fs::read(&segment).expect("there");
            let mut windows = content.windows(MARKED.len());
            let at = windows.position(|w| w == MARKED.as_bytes());
            content[at.expect("written there")] ^= 1;
            fs::write(&segment, content).expect("written");
        }
    }

    /// Waits until no node has damaged partitions. Then reads a key from all of them.
    fn await_healing(&self) {
        self.await_status(|members| members.iter().all(|m| m["suspect_partitions"] == 0));
        let found = self.dunlin("get whole --level all").expect(0);
        assert_eq!(found.text(), "1");
    }
}

#[test]
#[ignore = "long"]
fn damaged_partition_heals_from_the_other_nodes() {
    let home = Home::new();
    home.damage(&[1]);
    let dev = home.dev(3);
    assert_eq!(home.dunlin("get damaged").expect(0).text(), MARKED);
    home.dunlin("cas damaged 2 --if-absent").expect(4);
    let log = fs::read_to_string(home.path("d/n1/log")).expect("there");
    assert!(log.contains("0000000000000000.seg at "), "{log}");
    home.await_healing();
    let found = home.dunlin("get damaged --level all").expect(0);
    assert_eq!(found.text(), MARKED);
    dev.stop();
}

/// The log was closed in order. So if it is cut off, that is damage and not a torn write of a
/// crash.
#[test]
#[ignore = "long"]
fn node_with_a_short_segment_heals() {
    let home = Home::new();
    home.damage(&[]);
    let segment = fs::File::options().write(true).open(home.segment(1));
    segment.and_then(|f| f.set_len(200)).expect("cut");
    let dev = home.dev(3);
    assert_eq!(home.dunlin("get whole").expect(0).text(), "1");
    home.await_healing();
    dev.stop();
}

/// Nobody could give the nodes what they forget.
#[test]
#[ignore = "long"]
fn partition_that_is_damaged_on_two_nodes_stays_suspect() {
    let home = Home::new();
    home.damage(&[1, 2]);
    let dev = home.dev(3);
    let members = home.await_status(|_| true);
    let suspect: Vec<_> = members
        .iter()
        .map(|m| m["suspect_partitions"].as_u64())
        .collect();
    assert_eq!(suspect, [1, 1, 0].map(Some));
    let told = home.dunlin("status").expect(5);
    let is_told = |node| {
        let line = format!("\nnode {node} is suspect: 1 of its");
        told.text().contains("  suspect  ") && told.text().contains(&line)
    };
    assert!(is_told(1) && is_told(2), "{}", told.text());
    assert!(
        told.err.contains("2 of 3 nodes are not ready"),
        "{}",
        told.err
    );
    let refused = home.dunlin("get damaged").expect(5);
    assert!(refused.err.contains("(SUSPECT)"), "{}", refused.err);
    assert_eq!(home.dunlin("get whole --level all").expect(0).text(), "1");
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_running_nodes_data_is_checked() {
    let home = Home::new();
    let dev = home.dev(3);
    let value = "a-value-that-is-found-in-the-segment";
    home.dunlin(&format!("put damaged {value} --level all"))
        .expect(0);
    fs::write(home.path("large"), bytes(100 << 10, 9)).expect("written");
    // Verify the files again and again while the node writes to them.
    let is_done = AtomicBool::new(false);
    let checks = std::thread::scope(|scope| {
        let (home, is_done) = (&home, &is_done);
        let checker = scope.spawn(move || {
            let mut checks = 0;
            while !is_done.load(Ordering::Acquire) || checks == 0 {
                let told = home
                    .dunlin("verify --data d/n1/data --json")
                    .expect(0)
                    .json();
                assert_eq!(
                    (&told["code"], &told["damage_count"]),
                    (&"OK".into(), &0.into()),
                    "{told}"
                );
                assert!(
                    told["items"].as_u64() > Some(0) && told["files"].as_u64() > Some(0),
                    "{told}"
                );
                checks += 1;
            }
            checks
        });
        for i in 0..30 {
            home.dunlin(&format!("put k{} --file large", i % 7))
                .expect(0);
        }
        is_done.store(true, Ordering::Release);
        checker.join().expect("no panic")
    });
    assert!(checks > 0);
    let position = |content: &[u8]| {
        content
            .windows(value.len())
            .position(|w| w == value.as_bytes())
    };
    let segments = fs::read_dir(home.path("d/n1/data/segments"))
        .expect("a folder")
        .map(|entry| entry.expect("readable").path());
    let holds = |path: &PathBuf| position(&fs::read(path).expect("there")).is_some();
    // This is the first segment, except in a cluster that started twice because its ports were
    // taken.
    let file = segments.into_iter().find(holds).expect("written to one");
    let segment = format!(
        "segments/{}",
        file.file_name().and_then(OsStr::to_str).expect("a name")
    );
    let mut content = fs::read(&file).expect("there");
    let at = position(&content).expect("written there");
    content[at] ^= 1;
    let open = fs::File::options().write(true).open(&file).expect("opens");
    std::os::unix::fs::FileExt::write_all_at(&open, &content[at..=at], at as u64).expect("written");
    let told = home
        .dunlin("verify --data d/n1/data --json")
        .expect(8)
        .json();
    let damage = &told["damaged"][0];
    assert_eq!(
        (&told["code"], &told["damage_count"]),
        (&"CORRUPTION".into(), &1.into()),
        "{told}"
    );
    assert_eq!(
        (&damage["file"], &damage["kind"]),
        (&segment.clone().into(), &"checksum".into())
    );
    assert!(
        damage["offset"].as_u64() < Some(at as u64) && damage["expected"] != damage["found"],
        "{told}"
    );
    let shown = home.dunlin("verify --data d/n1/data").expect(8);
    let lines: Vec<_> = shown.text().lines().collect();
    assert!(
        lines.len() == 3 && lines[0].starts_with("FILE") && lines[1].starts_with(&segment),
        "{lines:?}"
    );
    assert!(shown.err.contains("1 place is damaged"), "{}", shown.err);
    // The other nodes' files are undamaged, and the cluster continues. Folders that are not data
    // directories are refused.
    home.dunlin("verify --data d/n2/data").expect(0);
    home.dunlin("put k 1 --level all").expect(0);
    for folder in ["d", "d/n1", "nowhere"] {
        home.dunlin(&format!("verify --data {folder}")).expect(2);
    }
    // With the original byte, there is no damage.
    std::os::unix::fs::FileExt::write_all_at(&open, &[content[at] ^ 1], at as u64)
        .expect("written");
    dev.stop();
    home.dunlin("verify --data d/n1/data").expect(0);
    let topology = home.path("d/n1/data/TOPOLOGY");
    let mut content = fs::read(&topology).expect("there");
    content[20] ^= 1;
    fs::write(&topology, content).expect("written");
    assert!(
        home.dunlin("verify --data d/n1/data")
            .expect(8)
            .text()
            .contains("TOPOLOGY")
    );
}
