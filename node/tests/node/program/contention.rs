//! Many clients that want the same key, while a node is killed.

use std::cell::Cell;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::process::Child;
use std::rc::Rc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dunlin_client::{Client, Level, OpId, Settled};
use dunlin_node::system_time;
use dunlin_protocol::KeyspaceId;
use tokio::task::{JoinSet, yield_now};

use super::Home;
use super::library::connect;
use crate::transport::run;

const KEY: &str = "/v1/kv/default/one";
const CLIENTS: usize = 1_000;

/// Sends a request, and returns the status and the body.
fn send(address: &str, method: &str, path: &str, rest: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(address)?;
    let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n");
    stream.write_all(format!("{head}{rest}").as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let status = answer.split(' ').nth(1).and_then(|code| code.parse().ok());
    let (_, body) = answer.split_once("\r\n\r\n").unwrap_or_default();
    let status = status.ok_or_else(|| io::Error::other("the node ended before it answered"))?;
    Ok((status, body.to_owned()))
}

/// Creates the key through the first node that answers. Sends the request again under the same id
/// until there is a definite answer. Returns whether it was told that it succeeded, or `None` if
/// nobody can know any more.
fn create(nodes: &[String], number: usize) -> Option<bool> {
    let id = OpId::new(system_time(), 0, number as u64 + 1);
    let value = number.to_string();
    let headers = format!("If-None-Match: *\r\nIdempotency-Key: {id}\r\n");
    let put = format!("{headers}Content-Length: {}\r\n\r\n{value}", value.len());
    for address in nodes.iter().cycle().skip(number) {
        match send(address, "PUT", KEY, &put) {
            Ok((201, _)) => return Some(true),
            Ok((409 | 412, _)) => return Some(false),
            Ok((504, problem)) if problem.contains("OUTCOME_UNKNOWN") => return None,
            Ok((503 | 504, _)) | Err(_) => {}
            Ok((status, body)) => panic!("{status}: {body}"),
        }
    }
    unreachable!("two nodes go on")
}

#[test]
#[ignore = "long"]
fn of_a_thousand_creates_one_succeeds_although_a_node_is_killed() {
    let home = Home::new();
    let dev = home.dev(3);
    let context = std::fs::read_to_string(home.path("d/context.toml")).expect("it is there");
    let context: toml::Table = context.parse().expect("it is valid");
    let nodes = context["http"].as_array().expect("a list");
    let nodes: Vec<String> = nodes
        .iter()
        .map(|address| address.as_str().expect("text").to_owned())
        .collect();
    let ended = AtomicUsize::new(0);
    let told: Vec<Option<bool>> = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| {
                let (nodes, ended) = (&nodes, &ended);
                scope.spawn(move || {
                    let told = create(nodes, number);
                    ended.fetch_add(1, Ordering::Relaxed);
                    told
                })
            })
            .collect();
        while ended.load(Ordering::Relaxed) < CLIENTS / 10 {
            std::thread::yield_now();
        }
        dev.kill(0);
        let told = clients
            .into_iter()
            .map(|client| client.join().expect("it ends"));
        told.collect()
    });
    let (status, value) = send(&nodes[1], "GET", KEY, "\r\n").expect("it answers");
    assert_eq!(status, 200, "{value}");
    let winners = told.iter().filter(|told| **told == Some(true)).count();
    assert_eq!(winners, 1);
    for (number, told) in told.into_iter().enumerate() {
        let is_created = number.to_string() == value;
        assert!(
            told.is_none_or(|told| told == is_created),
            "{number} was told {told:?}"
        );
    }
    dev.stop();
}

/// What became of the increments of all clients.
#[derive(Default)]
struct Tally {
    applied: Cell<i64>,
    unknown: Cell<i64>,
    is_over: Cell<bool>,
}

impl Tally {
    async fn count_up(&self, client: &Client) {
        while !self.is_over.get() {
            match client.increment("n", 1).settle().await {
                Settled::Applied(_) => self.applied.update(|n| n + 1),
                Settled::NotApplied(_) => {}
                Settled::Unknowable(_) => self.unknown.update(|n| n + 1),
            }
        }
    }

    /// Waits until this many more increments were applied.
    async fn grow(&self, by: i64) {
        let wanted = self.applied.get() + by;
        while self.applied.get() < wanted {
            yield_now().await;
        }
    }
}

/// Waits until all nodes are ready and reach each other.
async fn await_all(client: &Client) {
    for member in &client.topology().members {
        let is_ready = || async {
            let status = client.status_of(member.id, Duration::from_secs(1)).await;
            status.is_ok_and(|seen| seen.members.iter().all(|member| member.alive))
        };
        while !is_ready().await {
            yield_now().await;
        }
    }
}

#[test]
#[ignore = "long"]
fn increments_count_once_although_their_proposer_is_killed() {
    const CLIENTS: i64 = 64;
    const KILLS: usize = 3;
    let home = Home::new();
    let dev = home.dev(3);
    run(async {
        let client = connect(&home).await;
        let topology = client.topology();
        let partition = topology.partitioning.partition(KeyspaceId::DEFAULT, b"n");
        let replicas = topology.holders(KeyspaceId::DEFAULT, partition);
        let proposer = replicas
            .and_then(|mut all| all.next())
            .expect("replicas")
            .id;
        let proposer = usize::try_from(proposer.0).expect("a small number") - 1;

        let tally = Rc::new(Tally::default());
        let mut clients = JoinSet::new();
        for _ in 0..CLIENTS {
            let (client, tally) = (client.clone(), tally.clone());
            clients.spawn_local(async move { tally.count_up(&client).await });
        }
        let mut restarted: Option<Child> = None;
        for _ in 0..KILLS {
            tally.grow(10 * CLIENTS).await;
            match &mut restarted {
                None => dev.kill(proposer),
                Some(node) => {
                    node.kill().expect("it ran");
                    node.wait().expect("it ends");
                }
            }
            // Another node takes over.
            tally.grow(10 * CLIENTS).await;
            restarted = Some(home.restart(proposer));
            await_all(&client).await;
        }
        tally.is_over.set(true);
        while let Some(ended) = clients.join_next().await {
            ended.expect("no panic");
        }
        let (applied, unknown) = (tally.applied.get(), tally.unknown.get());
        let sum = client.get("n").consistency(Level::Serial).number().await;
        let sum = sum.expect("read").expect("a number");
        assert!(
            (applied..=applied + unknown).contains(&sum),
            "{sum}, but {applied} were applied, and {unknown} are unknown"
        );
        client.close().await;
    });
    dev.stop();
}
