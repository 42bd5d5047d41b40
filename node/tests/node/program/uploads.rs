//! Large values whose upload, nodes or disks come to harm.

use std::fs;
use std::io::{BufRead, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};

use super::{Home, LOOKS, bytes};

const MIB: usize = 1 << 20;

impl Home {
    /// Starts to store the value of a key, which the caller sends.
    fn upload(&self, key: &str) -> (Child, ChildStdin) {
        let mut put = self
            .program()
            .args(["put", key, "-", "--timeout", "60s"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it starts");
        let input = put.stdin.take().expect("piped");
        (put, input)
    }

    fn read_large(&self, key: &str) -> Vec<u8> {
        let out = self.path("found");
        self.dunlin(&format!("get {key} --out found --timeout 60s"))
            .expect(0);
        let value = fs::read(&out).expect("written");
        fs::remove_file(out).expect("there");
        value
    }
}

#[test]
#[ignore = "long"]
fn a_value_is_whole_whoever_is_killed_during_its_upload() {
    let home = Home::new();
    let dev = home.dev(3);
    let (old, new) = (bytes(3 * MIB + 1, 1), bytes(24 * MIB, 2));
    let (put, mut input) = home.upload("k");
    input.write_all(&old).expect("taken");
    drop(input);
    assert!(put.wait_with_output().expect("it ends").status.success());

    // The client takes no more than a few MiB beyond those that are stored.
    let (mut put, mut input) = home.upload("k");
    input.write_all(&new[..12 * MIB]).expect("taken");
    put.kill().expect("it runs");
    put.wait().expect("it ends");
    drop(input);
    assert!(home.read_large("k") == old);

    let (put, mut input) = home.upload("k");
    input.write_all(&new[..12 * MIB]).expect("taken");
    dev.kill(1);
    input.write_all(&new[12 * MIB..]).expect("taken");
    assert!(home.read_large("k") == old);
    drop(input);
    let ended = put.wait_with_output().expect("it ends");
    let told = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{told}");
    assert!(home.read_large("k") == new);
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_chunk_that_rots_on_a_disk_is_read_elsewhere_and_repaired() {
    let home = Home::new();
    let dev = home.dev(3);
    let value = bytes(4 * MIB, 3);
    fs::write(home.path("value"), &value).expect("written");
    home.dunlin("put k --file value --level all --timeout 60s")
        .expect(0);
    dev.stop();
    let node = home.path("d/n2");
    let part = &value[2 * MIB + 70_000..][..64];
    let places = find(&node, part);
    assert!(!places.is_empty());
    for (path, at) in places {
        let file = fs::File::options().write(true).open(path).expect("there");
        file.write_all_at(&[!part[0]], at).expect("written");
    }
    assert!(find(&node, part).is_empty());

    let dev = home.dev(3);
    let is_repaired = (0..LOOKS / 10).any(|_| {
        assert!(home.read_large("k") == value);
        !find(&node, part).is_empty()
    });
    assert!(is_repaired);
    dev.stop();
}

/// Returns the places in the files of a folder where these bytes are.
fn find(folder: &Path, part: &[u8]) -> Vec<(PathBuf, u64)> {
    let mut places = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("readable").path();
        if path.is_dir() {
            places.extend(find(&path, part));
            continue;
        }
        let mut content = Vec::new();
        // A running node may have deleted the file.
        if let Ok(mut file) = fs::File::open(&path) {
            file.read_to_end(&mut content).expect("readable");
        }
        let mut rest = &content[..];
        while rest.skip_until(part[0]).expect("in memory") > 0 {
            let at = content.len() - rest.len() - 1;
            if content[at..].starts_with(part) {
                places.push((path.clone(), at as u64));
            }
        }
    }
    places
}

#[test]
fn small_conditional_put_does_not_read_first() {
    let home = Home::new();
    let dev = home.dev(1);
    let reads = || -> Vec<String> {
        let shown = super::metrics::scrape(&home, 0);
        let is_read = |line: &&str| {
            line.starts_with("dunlin_requests_total")
                && line.contains("\"get\"")
                && line.contains("NOT_FOUND")
        };
        shown.lines().filter(is_read).map(str::to_owned).collect()
    };
    std::fs::write(home.path("small"), "v").expect("written");
    std::fs::write(home.path("large"), super::bytes(1 << 20, 1)).expect("written");
    let before = reads();
    home.dunlin("put a v --if-absent").expect(0);
    home.dunlin("put b --file small --if-absent").expect(0);
    assert_eq!(reads(), before);
    home.dunlin("put c --file large --if-absent").expect(0);
    assert_ne!(reads(), before);
    dev.stop();
}
