//! Clients cannot exhaust a node. There are limits on what a client does not finish, does not read
//! or does not need, and one client's limits do not affect the others.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use bytes::Bytes;
use dunlin_node::Input;
use dunlin_node::transport::tls::{ANY_NODE, ClusterCa};
use dunlin_node::transport::{TransportSettings, refusal};
use dunlin_protocol::frame::HEADER_LEN;
use dunlin_protocol::message::{
    ClientRequest, Hello, PageEntry, PeerReply, PeerReplyBody, PeerRequest, ReplicaPage,
};
use dunlin_protocol::register::View;
use dunlin_protocol::{Epoch, Key, Millis, NodeId, Outgoing, PartitionId, Status};
use quinn::{Connection, ConnectionError, Endpoint};

use crate::transport::{
    Asker, CLUSTER, Node, client, dial_raw, life, not_found, pair, raw_config, run, topology,
};

const MIB: usize = 1 << 20;

fn settings() -> TransportSettings {
    TransportSettings {
        idle_timeout: Duration::from_secs(30),
        ..Default::default()
    }
}

fn start(ca: &ClusterCa, settings: TransportSettings) -> Node {
    let cert = ca.issue_node(NodeId(1), &[]).expect("issued");
    Node::start_with(
        ca,
        &cert,
        CLUSTER,
        1,
        1,
        ([127, 0, 0, 1], 0).into(),
        settings,
    )
}

/// Connects a client from another address of the loopback network.
async fn client_from(ca: &ClusterCa, from: [u8; 4], to: SocketAddr) -> Connection {
    let config = raw_config(
        ca,
        Some(&ca.issue_client("test").expect("issued")),
        b"dunlin/1",
    );
    let endpoint = Endpoint::client((from, 0).into()).expect("bound");
    endpoint
        .connect_with(config, to, ANY_NODE)
        .expect("valid")
        .await
        .expect("connected")
}

/// Waits until the node closes the connection, and checks the status.
async fn is_closed_with(connection: &Connection, status: Status) {
    let reason = connection.closed().await;
    // On a busy machine, the packet with the status may be lost.
    if !matches!(reason, ConnectionError::Reset) {
        assert_eq!(
            refusal(&reason).map(|(status, _)| status),
            Some(status),
            "{reason}"
        );
    }
}

/// Sends a request that the node never answers.
async fn keep_busy(connection: &Connection) -> Asker {
    let mut asker = Asker::open(connection).await;
    asker
        .write(1, &ClientRequest::Topology { epoch: Epoch(0) })
        .await;
    asker
}

async fn until_asked(node: &mut Node, count: usize) {
    let mut asked = 0;
    while asked < count {
        asked += usize::from(matches!(node.next().await, Input::ClientRequest { .. }));
    }
}

#[test]
#[ignore = "long"]
fn frames_that_are_never_finished_take_bounded_memory_for_a_bounded_time() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let limits = TransportSettings {
            connection_memory: 8 * MIB,
            patience: Duration::from_secs(2),
            ..settings()
        };
        let node = start(&ca, limits);
        let attacker = client(&ca, node.address()).await;
        let mut askers = Vec::new();
        for _ in 0..8 {
            askers.push(Asker::open(&attacker).await);
        }
        for mut asker in askers {
            tokio::task::spawn_local(async move {
                let mut frame = vec![0; HEADER_LEN + 4 * MIB - 1];
                frame[..4].copy_from_slice(&(4u32 << 20).to_le_bytes());
                // This fails when the node has closed the connection.
                let _ = asker.send.write_all(&frame).await;
                std::future::pending::<()>().await;
            });
        }
        is_closed_with(&attacker, Status::Timeout).await;
        let sent = attacker.stats().udp_tx.bytes as usize;
        assert!(sent < 10 * MIB, "{sent} bytes were taken");
    });
}

#[test]
#[ignore = "long"]
fn replies_that_nobody_reads_take_bounded_memory_for_a_bounded_time() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let limits = TransportSettings {
            connection_memory: 8 * MIB,
            patience: Duration::from_secs(2),
            ..settings()
        };
        let mut node = start(&ca, limits);
        let attacker = client(&ca, node.address()).await;
        let mut askers = Vec::new();
        for _ in 0..8 {
            let mut asker = Asker::open(&attacker).await;
            for id in 0..100 {
                asker
                    .write(
                        id,
                        &ClientRequest::Topology {
                            epoch: Epoch(MIB as u64),
                        },
                    )
                    .await;
            }
            askers.push(asker);
        }
        is_closed_with(&attacker, Status::Overloaded).await;
        let mut answered = 0;
        while let Ok(input) = node.inputs.try_recv() {
            answered += usize::from(matches!(input, Input::ClientRequest { .. }));
        }
        // Some MiB are in the buffers of both ends.
        assert!(
            (8..60).contains(&answered),
            "{answered} of 800 requests for a MiB were answered to nobody"
        );
    });
}

#[test]
fn an_idle_client_makes_way_and_a_busy_one_does_not() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut node = start(
            &ca,
            TransportSettings {
                max_clients: 3,
                ..settings()
            },
        );
        let (idle, busy) = (
            client(&ca, node.address()).await,
            client(&ca, node.address()).await,
        );
        let mut first = Asker::open(&idle).await;
        assert_eq!(first.ask(1, &ClientRequest::Status).await, not_found());
        let _busy = keep_busy(&busy).await;
        let silent = client(&ca, node.address()).await;
        until_asked(&mut node, 2).await;
        assert_eq!(first.ask(2, &ClientRequest::Status).await, not_found());

        // The client that never sent a request is the first to be disconnected. The idle one that
        // did is the second.
        let third = client(&ca, node.address()).await;
        let _third = keep_busy(&third).await;
        is_closed_with(&silent, Status::Ok).await;
        let fourth = client(&ca, node.address()).await;
        let _fourth = keep_busy(&fourth).await;
        is_closed_with(&idle, Status::Ok).await;
        until_asked(&mut node, 3).await;
        let fifth = client(&ca, node.address()).await;
        is_closed_with(&fifth, Status::Overloaded).await;
        assert!(
            busy.close_reason().is_none()
                && third.close_reason().is_none()
                && fourth.close_reason().is_none()
        );
    });
}

#[test]
fn one_address_does_not_take_all_places() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut node = start(
            &ca,
            TransportSettings {
                max_clients_per_address: 2,
                ..settings()
            },
        );
        let mut crowd = Vec::new();
        for _ in 0..2 {
            let connection = client(&ca, node.address()).await;
            crowd.push((keep_busy(&connection).await, connection));
        }
        until_asked(&mut node, 2).await;
        is_closed_with(&client(&ca, node.address()).await, Status::Overloaded).await;
        let other = client_from(&ca, [127, 0, 0, 2], node.address()).await;
        assert_eq!(
            Asker::open(&other)
                .await
                .ask(1, &ClientRequest::Status)
                .await,
            not_found()
        );
    });
}

#[test]
fn handshakes_that_are_never_finished_keep_nobody_out() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let node = start(
            &ca,
            TransportSettings {
                max_handshakes: 4,
                ..settings()
            },
        );
        // First packets of real clients, forwarded by a socket that never reads the answers.
        let trap = tokio::net::UdpSocket::bind(("127.0.0.1", 0))
            .await
            .expect("bound");
        let somebody = UdpSocket::bind(("127.0.0.2", 0)).expect("bound");
        let clients = Endpoint::client(([127, 0, 0, 1], 0).into()).expect("bound");
        let config = raw_config(
            &ca,
            Some(&ca.issue_client("test").expect("issued")),
            b"dunlin/1",
        );
        let mut attempts = Vec::new();
        for _ in 0..50 {
            let to = trap.local_addr().expect("bound");
            attempts.push(
                clients
                    .connect_with(config.clone(), to, ANY_NODE)
                    .expect("valid"),
            );
            let mut packet = [0; 2_048];
            let (len, _) = trap.recv_from(&mut packet).await.expect("received");
            somebody
                .send_to(&packet[..len], node.address())
                .expect("sent");
        }
        let honest = client(&ca, node.address()).await;
        assert_eq!(
            Asker::open(&honest)
                .await
                .ask(1, &ClientRequest::Status)
                .await,
            not_found()
        );
    });
}

fn page(bytes: usize) -> PeerReply {
    let keys = std::iter::repeat_n(Bytes::from(vec![7; 4_096]), bytes / 4_096);
    let entries = keys.map(|key| PageEntry {
        partition: PartitionId(0),
        key: Key::new(key).expect("a key"),
        view: View::absent(),
    });
    let body = PeerReplyBody::Page(ReplicaPage {
        digest: None,
        entries: entries.collect(),
        done: true,
    });
    PeerReply {
        now: Millis(5),
        epoch: Epoch(1),
        body,
    }
}

#[test]
fn a_peer_that_reads_is_not_closed_for_the_size_of_its_answers() {
    run(async {
        let (mut a, mut b, _) = pair().await;
        assert!(a.transport.request(b.id, 1, &PeerRequest::Ping));
        let reply_to = loop {
            if let Input::PeerRequest { reply_to, .. } = b.next().await {
                break reply_to;
            }
        };
        // All replies come at once, as they do when the log becomes durable.
        let page = page(MIB);
        for _ in 0..100 {
            b.transport.reply_peer(reply_to, &page);
        }
        let (mut whole, mut refused) = (0, 0);
        while whole + refused < 100 {
            match a.next().await {
                Input::PeerReply {
                    reply:
                        PeerReply {
                            body: PeerReplyBody::Page(_),
                            ..
                        },
                    ..
                } => whole += 1,
                Input::PeerReply {
                    reply:
                        PeerReply {
                            body: PeerReplyBody::Refused { status, .. },
                            ..
                        },
                    ..
                } => {
                    assert_eq!(status, Status::Overloaded);
                    refused += 1;
                }
                Input::PeerLost { .. } => panic!("closed after {whole} pages"),
                _ => {}
            }
        }
        assert!((60..70).contains(&whole), "{whole} MiB waited");
        assert_eq!(
            a.ask(b.id, 2, &PeerRequest::Ping).await,
            PeerReplyBody::Pong
        );
    });
}

#[test]
fn a_peer_that_does_not_read_is_closed() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut node = start(
            &ca,
            TransportSettings {
                patience: Duration::from_secs(1),
                ..settings()
            },
        );
        let peer = dial_raw(
            &ca,
            &ca.issue_node(NodeId(5), &[]).expect("issued"),
            node.address(),
        )
        .await;
        let mut hello = Outgoing::default();
        Hello::new(Some(CLUSTER), Some((NodeId(5), life(1))))
            .write(&mut hello, 0)
            .expect("small");
        let mut streams = Vec::new();
        for _ in 0..2 {
            let (mut send, recv) = peer.open_bi().await.expect("open");
            send.write_all(&hello.to_vec()).await.expect("written");
            streams.push((send, recv));
        }
        node.connected(NodeId(5), 1).await;
        while node.transport.request(NodeId(5), 1, &topology(MIB)) {}
        is_closed_with(&peer, Status::Overloaded).await;
    });
}

/// A request that waits for memory also keeps its connection busy.
#[test]
fn a_client_that_waits_for_memory_is_not_idle() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        // One address has capacity for six idle clients, and for one request with its reply.
        let address = MIB + 6 * 158_464 + 60_000;
        let limits = TransportSettings {
            client_memory: 2 * address,
            ..settings()
        };
        let mut node = start(&ca, limits);
        let mut idle = Vec::new();
        for _ in 0..4 {
            idle.push(client(&ca, node.address()).await);
        }
        let first = client(&ca, node.address()).await;
        let _first = keep_busy(&first).await;
        until_asked(&mut node, 1).await;
        let second = client(&ca, node.address()).await;
        let _second = keep_busy(&second).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
        for _ in 0..6 {
            idle.push(client(&ca, node.address()).await);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let closed = tokio::time::timeout(Duration::from_secs(1), second.closed()).await;
        assert!(closed.is_err(), "with a request under way: {closed:?}");
    });
}
