//! Which certificates and names a node accepts.

use std::fs;
use std::rc::Rc;

use dunlin_node::config::TlsSection;
use dunlin_node::follow_certificates;
use dunlin_node::transport::refusal;
use dunlin_node::transport::tls::{CertifiedKey, ClusterCa, Expiry};
use dunlin_protocol::message::Hello;
use dunlin_protocol::{Level, NodeId, Status};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::{Notify, mpsc};

use crate::server::{Cluster, ask, put};
use crate::transport::{
    Asker, CLUSTER, Node, client, dial_raw, life, raw_connection, run, say_hello,
};

#[test]
fn nobody_gets_in_without_a_certificate() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let node = Node::start(&ca, CLUSTER, 1, 1);
        for protocol in [&b"dunlin/1"[..], b"dunlin-peer/1"] {
            let outsider = raw_connection(&ca, None, protocol, node.address()).await;
            let closed = outsider.closed().await;
            // The TLS alert `certificate_required`.
            let quinn::ConnectionError::ConnectionClosed(closed) = closed else {
                panic!("{closed}")
            };
            assert_eq!(u64::from(closed.error_code), 0x100 + 116, "{closed}");
        }
    });
}

#[test]
fn a_node_that_the_topology_does_not_know_is_refused() {
    run(async {
        let mut cluster = Cluster::new(1);
        let node = cluster.start(0).await;
        assert_eq!(
            ask(&mut cluster.asker(0).await, &put("a", "1", Level::Quorum))
                .await
                .status,
            Status::Ok
        );
        let id = cluster.config(0).founders.cluster();
        let cert = cluster.ca.issue_node(NodeId(9), &[]).expect("issued");
        let stranger = dial_raw(&cluster.ca, &cert, cluster.addresses[0]).await;
        let hello = Hello::new(Some(id), Some((NodeId(9), life(1))));
        let (status, sentence) = say_hello(&stranger, hello, 2).await;
        assert_eq!(
            (status, &*sentence),
            (
                Status::Unauthenticated,
                "node 9 is not a member of this cluster"
            )
        );
        node.stop().await;
    });
}

#[test]
fn replaced_certificates_serve_new_connections_without_a_restart() {
    run(async {
        let folder = tempfile::tempdir().expect("a folder");
        let file = |name: &str| folder.path().join(name);
        let tls = TlsSection {
            ca: file("ca.pem"),
            cert: file("cert.pem"),
            key: file("key.pem"),
        };
        let cluster = Cluster::new(1);
        let ca = &cluster.ca;
        let node = Node::start(ca, CLUSTER, 1, 1);
        let issue = || ca.issue_node(NodeId(1), &[]).expect("issued");
        let install = |own: &CertifiedKey| {
            fs::write(file("cert.pem"), &own.cert_pem).expect("written");
            fs::write(file("key.pem"), &own.key_pem).expect("written");
        };
        let is_shown = async |own: &CertifiedKey| {
            let identity = client(ca, node.address())
                .await
                .peer_identity()
                .expect("a certificate");
            let chain = identity
                .downcast::<Vec<CertificateDer<'static>>>()
                .expect("a chain");
            chain[0]
                == CertificateDer::from_pem_slice(own.cert_pem.as_bytes()).expect("a certificate")
        };

        let (first, second) = (issue(), issue());
        fs::write(file("ca.pem"), ca.cert_pem()).expect("written");
        install(&first);
        let (config, transport) = (
            dunlin_node::config::Config {
                tls,
                ..cluster.config(0)
            },
            node.transport.clone(),
        );
        let expiry = Expiry::of_pem(&first.cert_pem).expect("a certificate");
        let (looked, mut looks) = mpsc::unbounded_channel();
        let again = Rc::new(Notify::new());
        let wake = again.clone();
        let following = tokio::task::spawn_local(async move {
            let wake = async || {
                looked.send(()).expect("listened to");
                wake.notified().await;
            };
            follow_certificates(&config, &transport, expiry, wake).await
        });
        looks.recv().await.expect("it goes on");
        assert!(is_shown(&first).await);
        let mut look = async || {
            again.notify_one();
            looks.recv().await.expect("it goes on");
        };

        install(&second);
        look().await;
        assert!(is_shown(&second).await);
        // With another node's certificate, an empty file or no file, the last good certificate
        // stays in use.
        for broken in [
            Some(ca.issue_node(NodeId(2), &[]).expect("issued").cert_pem),
            Some(String::new()),
            None,
        ] {
            match broken {
                Some(text) => fs::write(file("cert.pem"), text).expect("written"),
                None => fs::remove_file(file("cert.pem")).expect("removed"),
            }
            look().await;
            assert!(is_shown(&second).await);
        }
        install(&first);
        look().await;
        assert!(is_shown(&first).await);

        // A new CA shuts out the clients of the old one, also those that are connected.
        let known = client(ca, node.address()).await;
        let _stream = Asker::open(&known).await;
        let other = ClusterCa::create().expect("made");
        let both = [other.cert_pem(), ca.cert_pem()].concat();
        fs::write(file("ca.pem"), both).expect("written");
        install(&other.issue_node(NodeId(1), &[]).expect("issued"));
        look().await;
        let _another = Asker::open(&known).await;
        fs::write(file("ca.pem"), other.cert_pem()).expect("written");
        look().await;
        let (status, _) = refusal(&known.closed().await).expect("closed with a status");
        assert_eq!(status, Status::Unauthenticated);
        following.abort();
    });
}
