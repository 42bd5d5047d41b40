//! A node whose volume is not mounted, or only in part, refuses to start and spoils nothing.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dunlin_node::ServeError;
use dunlin_protocol::{Level, Status};
use dunlin_storage::MemoryDisk;

use crate::program::Home;
use crate::server::{Cluster, Running, ask, put, value};
use crate::transport::run;

#[test]
fn a_partly_mounted_directory_is_left_as_it_is() {
    run(async {
        let mut cluster = Cluster::new(1);
        let (mut config, whole) = (cluster.config(0), cluster.disks[0].clone());
        config.storage.memtable_bytes = 1 << 10;
        let server = cluster.open(0, &config).expect("opened");
        let engine = server.probe().engine().expect("it runs");
        let node = Running::of(server);
        let mut asker = cluster.asker(0).await;
        for key in (0_u32..).take_while(|_| engine.stats().tables == 0) {
            ask(&mut asker, &put(&key.to_string(), "1", Level::Quorum)).await;
        }
        node.stop().await;
        let contents = |disk: &MemoryDisk| {
            let names = disk.names().into_iter();
            names.map(|it| (disk.contents(&it), it)).collect::<Vec<_>>()
        };
        let parts: [fn(&str) -> bool; 5] = [
            |name| !name.starts_with("segments/"),
            |name| !name.starts_with("tables/"),
            |name| name.contains('/'),
            |name| !name.contains('/') && name != "MANIFEST",
            |name| name != "IDENTITY",
        ];
        for (case, is_mounted) in parts.into_iter().enumerate() {
            let disk = Arc::new(MemoryDisk::new());
            for name in whole.names().iter().filter(|it| is_mounted(it)) {
                disk.insert(name, &whole.contents(name).expect("there"));
            }
            let before = contents(&disk);
            cluster.disks[0] = disk.clone();
            cluster.bind_anywhere(0);
            let refusal = cluster.open(0, &config).err().map(|it| it.status());
            assert_eq!(refusal, Some(Status::Corruption), "case {case}");
            assert!(contents(&disk) == before, "case {case} changes files");
        }
    });
}

#[test]
fn founders_that_lose_their_volumes_one_by_one_do_not_bootstrap() {
    run(async {
        let mut cluster = Cluster::new(2);
        let (first, second) = (cluster.start(0).await, cluster.start(1).await);
        for node in 0..2 {
            value(&mut cluster.asker(node).await, "a", Level::All).await;
        }
        second.stop().await;
        cluster.disks[1] = Arc::new(MemoryDisk::new());
        assert!(cluster.start(1).await.ended().await.is_err());
        first.stop().await;
        // Nobody is left to refuse it again.
        cluster.bind_anywhere(1);
        let refusal = cluster.open(1, &cluster.config(1)).err();
        assert!(matches!(refusal, Some(ServeError::Disowned { .. })));
    });
}

#[test]
fn a_founder_stores_no_pledge_while_it_waits_for_a_call() {
    run(async {
        let mut cluster = Cluster::new(1);
        let mut config = cluster.config(0);
        config.bootstrap.delay = Duration::from_secs(3_600);
        let node = cluster.start_with(0, &config).await;
        cluster.asker(0).await;
        node.stop().await;
        assert_eq!(cluster.disks[0].contents("TOPOLOGY"), None);
        config.bootstrap.delay = Duration::from_millis(1);
        let node = cluster.start_with(0, &config).await;
        assert_eq!(
            value(&mut cluster.asker(0).await, "a", Level::All).await,
            None
        );
        node.stop().await;
    });
}

fn marker(home: &Home) -> Option<PathBuf> {
    let files = fs::read_dir(home.path("d/n1")).expect("a folder");
    let mut files = files.map(|it| it.expect("readable").path());
    files.find(|it| it.extension().is_some_and(|it| it == "bootstrapped"))
}

#[test]
#[ignore = "long"]
fn a_marker_tells_a_missing_volume_from_a_deleted_directory() {
    let home = Home::new();
    let serve = |line, code| {
        let dev = home.dev(1);
        home.dunlin(line).expect(code);
        dev.stop();
    };
    let refuses = |cause: &str| {
        let ran =
            home.dunlin("serve --config d/n1/config.toml --listen 127.0.0.1:0 --stop-with-stdin");
        let said = ran.expect(1).err;
        assert!(
            said.contains(cause) && said.contains("is mounted"),
            "{said}"
        );
    };
    let rename = |from, to| fs::rename(home.path(from), home.path(to)).expect("ours");
    let data = "d/n1/data";
    serve("put a 1", 0);
    rename(data, "volume");
    fs::create_dir(home.path(data)).expect("ours");
    refuses(".bootstrapped");
    let checked = home.dunlin("serve --check --config d/n1/config.toml");
    assert!(
        checked.text().contains(".bootstrapped"),
        "{}",
        checked.text()
    );
    assert_eq!(fs::read_dir(home.path(data)).expect("ours").count(), 0);

    fs::remove_file(marker(&home).expect("written")).expect("ours");
    let file = home.path("d/n1/config.toml");
    let text = fs::read_to_string(&file).expect("there");
    fs::write(
        &file,
        text.replace("[cluster]", "[cluster]\nbootstrap = false"),
    )
    .expect("ours");
    refuses("cluster.bootstrap");
    fs::write(&file, text).expect("ours");
    serve("get a", 3);

    // The marker of the second bootstrap does not lock the first one out, but the reverse holds.
    rename(data, "second");
    rename("volume", data);
    serve("get a", 0);
    rename(data, "volume");
    rename("second", data);
    refuses(".bootstrapped");

    fs::remove_dir_all(home.path(data)).expect("ours");
    serve("get a", 3);
}
