//! A client in the process of node 1, which it reaches without QUIC.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use dunlin_client::{Client, Credentials, Door, Doors, Guest, Options};
use dunlin_node::transport::tls::NodeTls;
use dunlin_node::transport::{Local, Membership, Receiver, Socket, Transport, TransportSettings};
use dunlin_node::{Input, Meter};
use dunlin_protocol::message::{ClientReply, Life, ReplyBody, Welcome};
use dunlin_protocol::{
    ClusterId, Epoch, Level, Millis, NodeId, Outcome, Right, Rights, Status, Topology, Version,
};
use tokio::task::{JoinSet, yield_now};

use crate::program::bytes;
use crate::server::{Cluster, Running, ask, put};
use crate::transport::{client_reply, life, run};

const OWN: NodeId = NodeId(1);
/// Only keeps a broken test from hanging.
const LONG: Duration = Duration::from_secs(30);

/// Three nodes that accept writes. Nobody serves the door of the first one yet.
struct Process {
    cluster: Cluster,
    id: ClusterId,
    nodes: Vec<Running>,
    transport: Transport,
    meter: Meter,
    doors: Doors,
}

impl Process {
    async fn start() -> (Self, Door) {
        let mut cluster = Cluster::new(3);
        let own = cluster.open(0, &cluster.config(0)).expect("opened");
        let (id, transport, meter) = (own.cluster(), own.transport(), own.meter());
        let nodes = vec![
            Running::of(own),
            cluster.start(1).await,
            cluster.start(2).await,
        ];
        for index in 0..3 {
            let mut asker = cluster.asker(index).await;
            ask(&mut asker, &put("ready", "", Level::Quorum)).await;
        }
        let mut doors = Doors::default();
        let door = doors.add(OWN);
        let process = Self {
            cluster,
            id,
            nodes,
            transport,
            meter,
            doors,
        };
        (process, door)
    }

    /// Connects a client that has a link to node 1, and got its topology from this node.
    async fn client(&self, contacted: usize) -> Client {
        let own = self.cluster.ca.issue_client("http").expect("issued");
        let credentials = Credentials {
            ca_pem: self.cluster.ca.cert_pem().to_owned(),
            cert_pem: own.cert_pem,
            key_pem: own.key_pem,
        };
        let options = Options {
            timeout: LONG,
            seed: Some(1),
            ..Options::new([self.cluster.addresses[contacted].to_string()], credentials)
        };
        let client = Client::connect_beside(options, self.doors.clone()).await;
        let client = client.expect("connected");
        while client.certificate_of(OWN).is_none() {
            // Any answer will do, also the refusal of a stand-in.
            drop(client.get("ready").await);
        }
        client
    }

    /// Returns how many operations of this name node 1 has carried out.
    async fn coordinated(&self, name: &str) -> u64 {
        let (node, _) = self.meter.read().await.running.expect("it answers");
        let kinds = node.counters.requests.iter();
        let counts = kinds.filter(|(kind, _)| kind.operation == name);
        let statuses = counts.flat_map(|(_, counts)| &counts.statuses);
        statuses
            .filter(|it| it.0 == Status::Ok)
            .map(|it| it.1)
            .sum()
    }
}

/// Returns a key whose serial operations go to this node.
fn key_of(node: NodeId, topology: &Topology) -> String {
    let keyspace = dunlin_protocol::KeyspaceId::DEFAULT;
    let is_first = |key: &String| {
        let holders = topology.holders(keyspace, topology.partition_of(keyspace, key.as_bytes()));
        holders.into_iter().flatten().next().map(|it| it.id) == Some(node)
    };
    let mut keys = (0..1_000).map(|number| format!("n{number}"));
    keys.find(is_first).expect("each node has some")
}

#[test]
fn the_own_node_coordinates_until_it_is_drained() {
    run(async {
        let (process, door) = Process::start().await;
        process.transport.open_door(door, Rights::all());
        let client = process.client(0).await;
        let large = bytes(3 << 20, 1);
        client.put("large", large.clone()).await.expect("stored");
        let found = client.get("large").await.expect("read").expect("there");
        assert!(found.value == large);
        assert!(process.coordinated("put_chunk").await >= 3);
        for number in 0..40 {
            client.put("k", number).await.expect("stored");
            assert_eq!(client.get("k").number().await, Ok(Some(number)));
        }
        // Without a preference, it would be a third.
        assert!(process.coordinated("get").await >= 30);
        let serial = key_of(NodeId(2), &client.topology());
        client.status_of(NodeId(2), LONG).await.expect("connected");
        client.increment(serial, 1).await.expect("counted");
        assert_eq!(process.coordinated("incr").await, 0);

        client.drain(OWN, true, LONG).await.expect("drained");
        let before = process.coordinated("put").await;
        for number in 0..10 {
            client.put("k", number).await.expect("another node stores");
        }
        assert_eq!(process.coordinated("put").await, before);
    });
}

#[test]
fn writes_count_once_while_the_own_node_stops_and_is_started_elsewhere() {
    run(async {
        let (mut process, door) = Process::start().await;
        process.transport.open_door(door, Rights::all());
        let client = process.client(0).await;
        let key = key_of(OWN, &client.topology());
        let mut counting = client.write_many((0..300).map(|_| client.increment(&key, 1)));
        counting.next().await.expect("one").expect("counted");
        let own = process.nodes.remove(0);
        let counting = async {
            while let Some(counted) = counting.next().await {
                counted.expect("no write fails");
            }
        };
        tokio::join!(own.stop(), counting);
        let sum = client.get(&key).consistency(Level::Serial).number().await;
        assert_eq!(sum, Ok(Some(300)));
        assert_eq!(process.transport.metrics().client_bytes, 0);

        // The door is gone, so the client dials the node.
        let mut cluster = process.cluster;
        drop(process.transport);
        let _own = cluster.start(0).await;
        client.status_of(OWN, LONG).await.expect("it answers");
    });
}

#[test]
fn a_link_has_the_rights_of_its_door() {
    run(async {
        let (process, door) = Process::start().await;
        let rights = Rights::default().with("default", Right::Read);
        process.transport.open_door(door, rights);
        let client = process.client(0).await;
        client.get("ready").await.expect("it may read");
        let refused = client.drain(OWN, true, LONG).await.expect_err("no admin");
        assert_eq!(refused.status(), Status::Forbidden);
    });
}

#[test]
#[ignore = "long"]
fn a_stalled_node_is_passed_over_and_loses_its_link() {
    run(async {
        let (process, mut door) = Process::start().await;
        let welcome = Welcome {
            version: Version::NEWEST,
            cluster: process.id,
            node: OWN,
            life: life(1),
            epoch: Epoch(1),
            now: Millis(1),
            max_value_len: 1 << 30,
        };
        let admitting = async { door.next().await?.admit(welcome, Vec::new()) };
        let (client, guest) = tokio::join!(process.client(1), admitting);
        let guest: Guest = guest.expect("the client knocks");
        let key = key_of(OWN, &client.topology());
        let counted = client
            .increment(&key, 1)
            .await
            .expect("another node counts");
        assert_eq!(counted.number, Some(1));

        // When the node wakes up, it is spared what the others have done.
        let mut calls = Vec::new();
        tokio::select! {
            biased;
            () = guest.take(0, &mut calls) => {}
            () = yield_now() => {}
        }
        assert!(!format!("{calls:?}").contains("Increment"), "{calls:?}");
        guest.closed().await;
        assert_eq!(client.certificate_of(OWN), None);
    });
}

/// Counts the requests of clients. It refuses each after `delay`, and without one answers none.
struct Busy {
    transport: Transport,
    delay: Option<Duration>,
    requests: Cell<usize>,
    /// Number of welcomes, each of which tells the time.
    welcomes: Cell<usize>,
}

impl Busy {
    /// Serves the door of the first node in its place.
    fn start(
        (process, door): (&Process, Door),
        settings: TransportSettings,
        delay: Option<Duration>,
    ) -> Rc<Self> {
        let ca = &process.cluster.ca;
        let own = ca.issue_node(OWN, &[]).expect("issued");
        let tls = NodeTls::new(OWN, ca.cert_pem(), &own).expect("usable");
        let local = Local {
            cluster: process.id,
            node: OWN,
            life: life(1),
            max_value_len: 1 << 30,
        };
        let socket = Socket::bind(([127, 0, 0, 1], 0).into()).expect("bound");
        let busy = Rc::new(Self {
            transport: Transport::open(socket, &tls, local, settings).expect("open"),
            delay,
            requests: Cell::new(0),
            welcomes: Cell::new(0),
        });
        busy.transport.start(&(busy.clone() as Rc<dyn Receiver>));
        busy.transport.open_door(door, Rights::all());
        busy
    }
}

impl Receiver for Busy {
    fn receive(&self, input: Input) {
        self.requests.update(|count| count + 1);
        if let (Some(delay), Input::ClientRequest { reply_to, .. }) = (self.delay, input) {
            #[allow(clippy::disallowed_methods, reason = "a busy node blocks its thread")]
            std::thread::sleep(delay);
            let refusal = client_reply(ReplyBody::Outcome(Outcome::of(Status::Forbidden)));
            let epoch = self.epoch();
            (self.transport).reply_client(reply_to, &ClientReply { epoch, ..refusal });
        }
    }

    fn epoch(&self) -> Epoch {
        Epoch(1)
    }

    fn time(&self) -> Millis {
        self.welcomes.update(|count| count + 1);
        Millis(1)
    }

    fn membership(&self, _: NodeId) -> Membership {
        Membership::Member
    }

    fn judge(&self, _: NodeId, _: &Life) -> Result<(), String> {
        Ok(())
    }
}

#[test]
fn an_overloaded_node_takes_no_more_than_its_memory_allows() {
    const MEMORY: usize = 16 << 20;
    run(async {
        let (process, door) = Process::start().await;
        let settings = TransportSettings {
            connection_memory: MEMORY,
            ..Default::default()
        };
        let busy = Busy::start((&process, door), settings, None);
        let transport = &busy.transport;

        let client = process.client(1).await;
        let mut writes = JoinSet::new();
        for number in 0..60 {
            let client = client.clone();
            writes.spawn_local(async move { client.put(format!("k{number}"), number).await });
        }
        for written in writes.join_all().await {
            written.expect("another node stores");
        }
        // Each request counts with 1 MiB for a reply, until the first one is known.
        assert_eq!(busy.requests.get(), 15);
        let metrics = transport.metrics();
        assert!(metrics.clients == 1 && metrics.client_bytes <= MEMORY);

        client.close().await;
        transport.idle().await;
        assert_eq!(transport.metrics().client_bytes, 0);
    });
}

#[test]
#[ignore = "long"]
fn a_node_with_a_backlog_keeps_its_link() {
    run(async {
        let (process, door) = Process::start().await;
        // The backlog lasts longer than a node may stall.
        let (requests, delay) = (3_500, Some(Duration::from_millis(2)));
        let busy = Busy::start((&process, door), TransportSettings::default(), delay);
        let client = process.client(1).await;
        let mut asked = JoinSet::new();
        for _ in 0..requests {
            let client = client.clone();
            asked.spawn_local(async move { client.drain(OWN, true, LONG).await.map(drop) });
        }
        for answer in asked.join_all().await {
            assert_eq!(answer.map_err(|it| it.status()), Err(Status::Forbidden));
        }
        assert_eq!(busy.welcomes.get(), 1);
    });
}
