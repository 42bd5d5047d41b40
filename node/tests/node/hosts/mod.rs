//! Clusters on several hosts, which follow the guides in `docs/` and lose their connections.

pub(crate) mod guide;
mod names;
mod network;

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use dunlin_client::{Client, Level, OpId, Settled};
use tokio::runtime::Builder;

use self::guide::{blocks, commands};
use self::network::{Network, is_inside};
use crate::ledger::{Entry, Ledger, Task, Told};

/// Number of increments of each key. Each takes two bits of the sum.
const DIGITS: u64 = 30;

/// What clients did and were told, for each key.
#[derive(Default)]
struct Book {
    ledgers: Mutex<Vec<Ledger>>,
    moment: AtomicU64,
    digits: AtomicU64,
    is_over: AtomicBool,
}

impl Book {
    fn moment(&self) -> u64 {
        self.moment.fetch_add(1, Ordering::AcqRel)
    }

    /// Notes that an operation begins. Returns its place.
    fn begin(&self, key: usize, task: Task) -> usize {
        let mut ledgers = self.ledgers.lock().expect("nobody panics with it");
        if ledgers.len() <= key {
            ledgers.resize_with(key + 1, Ledger::default);
        }
        let entries = &mut ledgers[key].0;
        let invoked = self.moment();
        entries.push(Entry {
            task,
            op_id: OpId::ZERO,
            invoked,
            told: None,
        });
        entries.len() - 1
    }

    fn end(&self, key: usize, entry: usize, told: Told) {
        let mut ledgers = self.ledgers.lock().expect("nobody panics with it");
        ledgers[key].0[entry].told = Some((self.moment(), told));
    }

    /// Increments keys and reads them, until it is over.
    async fn write(&self, client: &Client) {
        while !self.is_over.load(Ordering::Acquire) {
            let digit = self.digits.fetch_add(1, Ordering::AcqRel);
            let (key, by) = ((digit / DIGITS) as usize, 1 << (2 * (digit % DIGITS)));
            let entry = self.begin(key, Task::Add { by, only_at: None });
            match client.increment(format!("sum-{key}"), by).settle().await {
                Settled::Applied(written) => {
                    self.end(key, entry, written.number.map_or(Told::Applied, Told::Sum));
                }
                Settled::NotApplied(_) => self.end(key, entry, Told::Never),
                Settled::Unknowable(_) => {}
            }
            self.read(client, key).await;
        }
    }

    async fn read(&self, client: &Client, key: usize) {
        let entry = self.begin(key, Task::Read);
        let read = client.get(format!("sum-{key}")).consistency(Level::Serial);
        if let Ok(sum) = read.number().await {
            self.end(key, entry, Told::Sum(sum.unwrap_or(0)));
        }
    }

    /// Reads everything once more, and checks what clients were told.
    async fn check(&self, client: &Client) {
        let keys = self.ledgers.lock().expect("nobody panics with it").len();
        assert!(keys > 3, "the clients did little");
        for key in 0..keys {
            self.read(client, key).await;
        }
        for ledger in self.ledgers.lock().expect("nobody panics with it").iter() {
            let last = ledger.0.last().expect("just read");
            assert!(last.told.is_some(), "a read fails in a healthy cluster");
            ledger
                .check()
                .unwrap_or_else(|why| panic!("{why}\n{ledger:#x?}"));
        }
    }
}

fn with_client<T>(network: &Network, work: impl AsyncFnOnce(Client) -> T) -> T {
    let runtime = Builder::new_current_thread().enable_all().build();
    let context = network.home(0).join("context.toml");
    runtime
        .expect("a runtime")
        .block_on(async { work(Client::from_context(context).await.expect("connected")).await })
}

/// Returns a script that repeats a command until it succeeds.
fn patiently(command: &str) -> String {
    format!("timeout 120 sh -c 'until {command}; do :; done'")
}

/// Follows docs/reference/manual-setup.md to a cluster on three hosts.
fn found(network: &mut Network) {
    found_with(network, "");
}

/// The same, with more settings under `[cluster]`.
fn found_with(network: &mut Network, settings: &str) {
    let [files, _, serve] = &blocks("docs/reference/manual-setup.md", "Three hosts")[..] else {
        panic!("the guide has three blocks");
    };
    // These hosts lack the package. `.ci/deb` takes the way with it.
    let files = files.replace("/var/lib/dunlin/", "");
    network.sh(
        0,
        &files.replace("[cluster]\n", &format!("[cluster]\n{settings}")),
    );
    for host in 1..=3 {
        network.sh(
            host,
            &format!("cp ../host-0/ca.pem ../host-0/node-{host}* ."),
        );
        let serve = serve.trim().replace("node-1", &format!("node-{host}"));
        network.start(host, &serve);
    }
    network.sh(0, &patiently("dunlin --context context.toml put a 1"));
}

/// Lets a host join as the guide says, by the command with which another one invites it.
fn add(network: &mut Network, host: usize, by: usize, invite: &str) {
    let told = network.sh(by, &format!("{invite} --yes"));
    let join = told
        .lines()
        .find_map(|line| line.trim().strip_prefix("dunlin node join"));
    let join = join.expect("the command for the new machine");
    let join = join.replace("HOST", &format!("10.0.0.{host}"));
    let told = network.sh(host, &format!("dunlin node join{join}"));
    let serve = told
        .lines()
        .map(str::trim)
        .find(|line| line.starts_with("dunlin serve"));
    network.start(host, serve.expect("the command that starts the node"));
}

#[test]
#[ignore = "needs outside programs"]
fn hosts_come_and_go_while_links_fail() {
    if !is_inside("hosts::hosts_come_and_go_while_links_fail") {
        return;
    }
    let mut network = Network::new(5);
    found(&mut network);
    let guide = blocks("docs/operations.md", "Adding, replacing and removing nodes");
    let invite = commands(&guide[0]).remove(0);
    let (replace, leave) = (guide[2].trim(), guide[3].trim());
    let book = Book::default();
    std::thread::scope(|scope| {
        let home = network.home(0);
        for _ in 0..2 {
            let (book, context) = (&book, home.join("context.toml"));
            scope.spawn(move || {
                let runtime = Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(async {
                    let client = Client::from_context(context).await.expect("connected");
                    book.write(&client).await;
                });
            });
        }
        let over = Over(&book.is_over);
        let wait = "dunlin --context context.toml node wait";
        // Two hosts hear each other in one direction only while the fourth joins.
        network.cut(1, 2);
        add(&mut network, 4, 0, &invite);
        network.sh(0, wait);
        network.restore(1, 2);
        // The second host burns, and the fifth takes its place. The first is cut off for a while.
        network.kill(2);
        add(&mut network, 5, 0, &format!("{replace} --force"));
        network.unplug(1, true);
        network.sh(
            0,
            "for i in 1 2 3 4 5; do dunlin --context context.toml status || true; done",
        );
        network.unplug(1, false);
        network.sh(0, wait);
        network.sh(0, &format!("{leave} --yes"));
        network.await_end(3);
        drop(over);
    });
    with_client(&network, async |client| book.check(&client).await);
}

#[test]
#[ignore = "needs outside programs"]
fn first_try_becomes_a_cluster_of_three_hosts() {
    if !is_inside("hosts::first_try_becomes_a_cluster_of_three_hosts") {
        return;
    }
    let mut network = Network::new(3);
    let guide = blocks("docs/deployment.md", "From a first try to three hosts");
    let [dev, invite, leave, serve] = &guide[..] else {
        panic!("the guide has four blocks");
    };
    let put = &patiently("dunlin put a 1");
    // The first try.
    network.start(1, "dunlin dev --data cluster");
    network.sh(1, put);
    network.stop(1);
    network.start(1, dev.trim());
    network.sh(1, put);
    for (host, invite) in (2..).zip(invite.lines()) {
        add(&mut network, host, 1, invite);
    }
    for leave in leave.lines() {
        network.sh(1, &format!("{leave} --yes"));
    }
    network.stop(1);
    network.start(1, serve.trim());
    let dunlin = "dunlin --context cluster/context.toml";
    let read = patiently(&format!("{dunlin} get a --level all"));
    assert_eq!(network.sh(1, &read).trim(), "1");
    // It fails until the restarted node is ready.
    let status = network.sh(1, &patiently(&format!("{dunlin} status --json")));
    for host in 1..=3 {
        assert!(
            status.contains(&format!("\"10.0.0.{host}:7400\"")),
            "{status}"
        );
    }
}

#[test]
#[ignore = "needs outside programs"]
fn cluster_gets_a_second_region_and_a_witness() {
    if !is_inside("hosts::cluster_gets_a_second_region_and_a_witness") {
        return;
    }
    let mut network = Network::new(7);
    found_with(&mut network, "partition_bits = 6\n");
    let [label, invite, place] = &blocks("docs/reference/manual-setup.md", "A second region")[..]
    else {
        panic!("the guide has three blocks");
    };
    let (export, _) = label.split_once('\n').expect("it names the context first");
    network.sh(0, label);
    for (host, invite) in (4..).zip(invite.lines()) {
        add(&mut network, host, 0, &format!("{export}; {invite}"));
    }
    let told = network.sh(0, &format!("{export}; {place}"));
    assert!(!told.contains("members and keyspaces cannot"), "{told}");
    // The witness gets a replica of `system`, and of nothing else.
    let listed = patiently("dunlin region list | grep -x \"ca-central-1 .*  system 1\"");
    network.sh(0, &format!("{export}; {listed}"));
    network.sh(0, &format!("{export}; dunlin node wait"));
    // The witness lets the second region change the topology without the first one.
    (1..=3).for_each(|host| network.unplug(host, true));
    let dunlin = "dunlin --context context.toml --at 10.0.0.4:7400";
    for command in [
        "put a 1 --keyspace profiles --level local-quorum",
        "keyspace alter profiles --ttl 1d",
    ] {
        network.sh(0, &patiently(&format!("{dunlin} {command}")));
    }
}

/// Ends the work of the clients, also if the test fails.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}
