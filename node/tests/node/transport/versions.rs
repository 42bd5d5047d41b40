//! Connections of different versions.

use bytes::BytesMut;
use dunlin_node::Input;
use dunlin_node::transport::refusal;
use dunlin_node::transport::tls::ClusterCa;
use dunlin_protocol::frame::{Frame, read_frame};
use dunlin_protocol::message::{
    ClientReply, ClientRequest, Hello, PeerReply, PeerReplyBody, PeerRequest, ReplyBody, Upgrade,
    Welcome,
};
use dunlin_protocol::{NodeId, Outgoing, Status, Version};
use quinn::{Connection, RecvStream, SendStream};

use super::{CLUSTER, Node, client, dial_raw, life, not_found, run, say_hello};

/// One stream, after its hello.
struct Lane(SendStream, RecvStream, BytesMut);

fn hello(node: Option<u64>, newest: Version) -> Hello {
    let versions = (Version::OLDEST, newest);
    let hello = Hello::new(Some(CLUSTER), node.map(|node| (NodeId(node), life(1))));
    Hello { versions, ..hello }
}

fn encoded<E: std::fmt::Debug>(write: impl FnOnce(&mut Outgoing) -> Result<(), E>) -> Vec<u8> {
    let mut out = Outgoing::default();
    write(&mut out).expect("small");
    out.to_vec()
}

impl Lane {
    async fn open(connection: &Connection, hello: &Hello) -> Self {
        let (send, recv) = connection.open_bi().await.expect("open");
        let mut lane = Self(send, recv, BytesMut::new());
        let welcome = lane.ask(&encoded(|out| hello.write(out, 0))).await;
        let welcome = Welcome::read(&welcome).expect("a welcome");
        assert_eq!(welcome.version, hello.versions.1);
        lane
    }

    async fn ask(&mut self, frame: &[u8]) -> Frame {
        self.0.write_all(frame).await.expect("written");
        loop {
            if let Some(reply) = read_frame(&mut self.2).expect("well-formed") {
                assert_eq!(reply.request_id.to_le_bytes(), frame[4..12]);
                return reply;
            }
            let chunk = self.1.read_chunk(1 << 20, true).await.expect("open");
            self.2.extend_from_slice(&chunk.expect("not ended").bytes);
        }
    }
}

/// A request of a kind that no version has, with a body.
fn unknown() -> Vec<u8> {
    let mut frame = encoded(|out| ClientRequest::Drain(true).write(out, 7));
    frame[12] = 0xfe;
    frame
}

#[test]
fn a_request_that_the_version_lacks_is_refused_alone() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let node = Node::start(&ca, CLUSTER, 1, 1);
        let newer = encoded(|out| ClientRequest::Upgrade(Upgrade::Show).write(out, 8));
        for (version, request) in [(Version::NEWEST, unknown()), (Version::OLDEST, newer)] {
            let connection = client(&ca, node.address()).await;
            let mut lane = Lane::open(&connection, &hello(None, version)).await;
            let body = ClientReply::read(&lane.ask(&request).await)
                .expect("a reply")
                .body;
            assert!(matches!(body, ReplyBody::Outcome(o) if o.status == Status::VersionMismatch));
            let next = lane
                .ask(&encoded(|out| ClientRequest::Status.write(out, 9)))
                .await;
            assert_eq!(ClientReply::read(&next).expect("a reply").body, not_found());
        }

        let cert = ca.issue_node(NodeId(5), &[]).expect("issued");
        let connection = dial_raw(&ca, &cert, node.address()).await;
        let mut small = Lane::open(&connection, &hello(Some(5), Version::NEWEST)).await;
        let _bulk = Lane::open(&connection, &hello(Some(5), Version::NEWEST)).await;
        let body = PeerReply::read(&small.ask(&unknown()).await)
            .expect("a reply")
            .body;
        assert!(matches!(
            body,
            PeerReplyBody::Refused {
                status: Status::VersionMismatch,
                ..
            }
        ));
        let next = small
            .ask(&encoded(|out| PeerRequest::Ping.write(out, 9)))
            .await;
        assert_eq!(
            PeerReply::read(&next).expect("a reply").body,
            PeerReplyBody::Pong
        );
    });
}

#[test]
fn a_higher_version_locks_out_old_peers_and_no_client() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut node = Node::start(&ca, CLUSTER, 1, 1);
        let (cert, old) = (
            ca.issue_node(NodeId(5), &[]).expect("issued"),
            hello(Some(5), Version::OLDEST),
        );
        let connection = dial_raw(&ca, &cert, node.address()).await;
        let _lanes = (
            Lane::open(&connection, &old).await,
            Lane::open(&connection, &old).await,
        );
        node.connected(NodeId(5), 1).await;

        node.transport.require(Version::NEWEST);
        let closed = refusal(&connection.closed().await).expect("a status");
        while !matches!(node.next().await, Input::PeerLost { .. }) {}
        let again = dial_raw(&ca, &cert, node.address()).await;
        for (status, why) in [closed, say_hello(&again, old, 2).await] {
            assert_eq!(status, Status::VersionMismatch);
            assert!(
                why.contains("node 5") && why.contains("newer release"),
                "{why}"
            );
        }
        let connection = client(&ca, node.address()).await;
        Lane::open(&connection, &hello(None, Version::OLDEST)).await;
    });
}
