//! Tests of the Redis interface. `.ci/redis` adds real clients, and a comparison with Valkey.

mod atomic;
mod collections;
mod commands;
mod faults;
mod groups;
mod hashes;
mod limits;
mod listener;
mod order;
mod scripts;

use dunlin_client::Client;
use dunlin_redis::{Caller, Config, Service};
use dunlin_sim::{Cluster, Net};

/// Runs a test on a simulated cluster.
fn simulate(
    nodes: usize,
    test: impl AsyncFn(Net, Client) -> dunlin_sim::Result + Copy + Send + Sync + 'static,
) {
    Cluster::new(nodes)
        .steady()
        .seeds(0..1)
        .run(async move |net| {
            let client = net.client().await?;
            test(net, client).await
        });
}

fn connect(client: &Client, adjust: fn(&mut Config)) -> Caller {
    let mut config = Config::default();
    adjust(&mut config);
    Service::new(config).connect(client)
}

async fn ask(caller: &mut Caller, line: &str) -> String {
    caller
        .pipeline(line)
        .await
        .expect("the connection is open")
        .remove(0)
}

/// Checks lines such as `GET a => 1`, one by one. A reply that ends with `..` is a prefix.
async fn check(caller: &mut Caller, table: &str) {
    for line in table.trim().lines() {
        check_at_once(caller, line).await;
    }
}

/// Like [`check`], in one pipeline.
async fn check_at_once(caller: &mut Caller, table: &str) {
    let rows = table
        .trim()
        .lines()
        .map(|it| it.trim().split_once(" => ").expect("a row"));
    let (commands, expected): (Vec<_>, Vec<_>) = rows.unzip();
    let replies = caller
        .pipeline(&commands.join("\n"))
        .await
        .expect("the connection is open");
    for ((command, expected), reply) in commands.iter().zip(expected).zip(replies) {
        let fits = expected
            .strip_suffix("..")
            .map_or(reply == expected, |it| reply.starts_with(it));
        assert!(fits, "{command:.200} => {reply:.300}, not {expected:.200}");
    }
}

/// Returns a request as clients send it.
fn array(words: &[&str]) -> Vec<u8> {
    let bulks = words.iter().map(|it| format!("${}\r\n{it}\r\n", it.len()));
    format!("*{}\r\n{}", words.len(), String::from_iter(bulks)).into_bytes()
}
