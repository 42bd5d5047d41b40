//! Requests of clients and their answers.

use bytes::Bytes;
use dunlin_node::Input;
use dunlin_node::transport::refusal;
use dunlin_node::transport::tls::{ANY_NODE, ClusterCa, NodeTls};
use dunlin_protocol::message::{ClientReply, ClientRequest, ReplyBody};
use dunlin_protocol::{Epoch, Status};

use super::{Asker, CLUSTER, Node, client, client_reply, not_found, raw_config, run};

#[test]
fn clients_ask_on_many_streams() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let node = Node::start(&ca, CLUSTER, 1, 1);
        let connection = client(&ca, node.address()).await;
        let (mut one, mut two) = (
            Asker::open(&connection).await,
            Asker::open(&connection).await,
        );
        assert_eq!(one.ask(1, &ClientRequest::Status).await, not_found());
        assert_eq!(two.ask(1, &ClientRequest::Status).await, not_found());
        let large = ClientRequest::Topology {
            epoch: Epoch(1 << 20),
        };
        assert_eq!(
            one.ask(2, &large).await,
            ReplyBody::Topology(vec![7; 1 << 20].into())
        );
        // A reply that does not fit into a frame becomes a refusal. The request does not stay
        // unanswered.
        let huge = ClientRequest::Topology {
            epoch: Epoch(5 << 20),
        };
        let ReplyBody::Outcome(refused) = two.ask(2, &huge).await else {
            panic!("an outcome")
        };
        assert_eq!(refused.status, Status::InvalidArgument);
        one.send.finish().expect("open");
        assert!(one.frame().await.is_none(), "the node ends the stream too");
    });
}

#[test]
fn a_client_that_does_not_read_is_not_read_further() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut node = Node::start(&ca, CLUSTER, 1, 1);
        let connection = client(&ca, node.address()).await;
        let mut slow = Asker::open(&connection).await;
        let large = ClientRequest::Topology {
            epoch: Epoch(256 << 10),
        };
        for id in 0..200 {
            slow.write(id, &large).await;
        }
        // When the other client has its answers, the node has taken as many requests of the slow
        // one as it will.
        let other = client(&ca, node.address()).await;
        let mut other = Asker::open(&other).await;
        for id in 0..200 {
            assert_eq!(other.ask(id, &ClientRequest::Status).await, not_found());
        }
        let mut taken = 0;
        while let Ok(input) = node.inputs.try_recv() {
            taken += usize::from(matches!(
                input,
                Input::ClientRequest {
                    request: ClientRequest::Topology { .. },
                    ..
                }
            ));
        }
        assert!(
            (1..120).contains(&taken),
            "{taken} requests of 256 KiB each were answered to nobody"
        );
        // The slow client gets all replies once it reads.
        for id in 0..200 {
            assert_eq!(slow.frame().await.expect("a reply").request_id, id);
        }
    });
}

#[test]
fn an_orderly_end_answers_first() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut node = Node::start(&ca, CLUSTER, 1, 1);
        let connection = client(&ca, node.address()).await;
        let mut asker = Asker::open(&connection).await;
        asker
            .write(7, &ClientRequest::Topology { epoch: Epoch(0) })
            .await;
        let reply_to = loop {
            if let Input::ClientRequest { reply_to, .. } = node.next().await {
                break reply_to;
            }
        };
        node.transport.drain();
        let transport = node.transport.clone();
        let ending = tokio::task::spawn_local(async move {
            node.transport.idle().await;
            node.transport.finish_clients().await;
            node.transport.close(Status::ShuttingDown, "bye").await;
        });
        tokio::task::yield_now().await;
        assert!(!ending.is_finished(), "a request is unanswered");
        transport.reply_client(
            reply_to,
            &client_reply(ReplyBody::Topology(Bytes::from_static(b"late"))),
        );
        let frame = asker.frame().await.expect("the answer");
        assert_eq!(
            ClientReply::read(&frame).expect("a reply").body,
            ReplyBody::Topology(Bytes::from_static(b"late"))
        );
        assert!(asker.frame().await.is_none(), "the stream ends in order");
        assert_eq!(
            refusal(&connection.closed().await).expect("a status").0,
            Status::ShuttingDown
        );
        ending.await.expect("ended");
    });
}

#[test]
fn a_new_ca_also_ends_handshakes_in_progress() {
    run(async {
        let (old, new) = (ClusterCa::create(), ClusterCa::create());
        let (old, new) = (old.expect("made"), new.expect("made"));
        let node = Node::start(&old, CLUSTER, 1, 1);
        let own = old.issue_client("late").expect("issued");
        let config = raw_config(&old, Some(&own), b"dunlin/1");
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into()).expect("bound");
        let connecting = endpoint.connect_with(config, node.address(), ANY_NODE);
        let mut connecting = connecting.expect("valid");
        // The node has answered, but has not seen the client's certificate yet.
        connecting.handshake_data().await.expect("it answers");
        let own = new.issue_node(node.id, &[]).expect("issued");
        let tls = NodeTls::new(node.id, new.cert_pem(), &own).expect("usable");
        node.transport.use_tls(&tls).expect("it is used");
        let closed = connecting.await.expect("connected").closed().await;
        let (status, why) = refusal(&closed).expect("closed by the node with a status");
        assert_eq!(status, Status::Unauthenticated, "{why}");
    });
}
