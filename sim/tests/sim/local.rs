//! Tests of `Local`.

use dunlin_sim::Local;

/// Returns how many threads of nodes this process has. Simulated nodes have none.
fn threads() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").expect("this is Linux");
    let name = |task: std::io::Result<std::fs::DirEntry>| {
        std::fs::read_to_string(task.ok()?.path().join("comm")).ok()
    };
    let names = tasks.filter_map(name);
    names.filter(|name| name.starts_with("dunlin-")).count()
}

#[tokio::test]
async fn a_local_cluster_leaves_nothing_behind() {
    // Other tests start local clusters too, so this one needs a process of its own.
    if std::env::var_os("DUNLIN_TEST_AGAIN").is_none() {
        let mut alone = dunlin_tidy::command(std::env::current_exe().expect("this test"));
        alone.args(["--exact", "local::a_local_cluster_leaves_nothing_behind"]);
        let output = alone
            .env("DUNLIN_TEST_AGAIN", "1")
            .output()
            .expect("it runs");
        let said = String::from_utf8_lossy(&output.stdout);
        return assert!(said.contains(" 1 passed"), "{said}");
    }
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let client = cluster.client().await.expect("it answers");
    client.put("key", "value").await.expect("it is stored");
    assert!(threads() > 0);
    drop(cluster);
    assert_eq!(threads(), 0);
}
