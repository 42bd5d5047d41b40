//! Connections end with the certificates that they began with.

use std::time::Duration;

use dunlin_node::transport::tls::{ANY_NODE, CertifiedKey, ClusterCa, NodeTls, node_name};
use dunlin_node::transport::{TransportSettings, refusal};
use dunlin_node::{Input, system_time};
use dunlin_protocol::message::{ClientRequest, PeerReplyBody, PeerRequest};
use dunlin_protocol::{NodeId, Status};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};

use super::{Asker, CLUSTER, Node, client, not_found, raw_connection, run};

/// Issues a certificate that expires in a few seconds.
fn short_lived(ca: &ClusterCa, names: &[String]) -> CertifiedKey {
    let authority = KeyPair::from_pem(&ca.key_pem()).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(ca.cert_pem(), &authority).expect("an authority");
    let mut params = CertificateParams::new(names).expect("names");
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let end = Duration::from_millis(system_time().0 + 3_000);
    params.not_after = rcgen::date_time_ymd(1970, 1, 1) + end;
    let key = KeyPair::generate().expect("made");
    CertifiedKey {
        cert_pem: params.signed_by(&key, &issuer).expect("signed").pem(),
        key_pem: key.serialize_pem(),
    }
}

#[test]
#[ignore = "long"]
fn a_client_loses_its_connection_when_its_certificate_expires() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let node = Node::start(&ca, CLUSTER, 1, 1);
        let lasting = client(&ca, node.address()).await;
        let own = short_lived(&ca, &[]);
        let ending = raw_connection(&ca, Some(&own), b"dunlin/1", node.address()).await;
        let mut asker = Asker::open(&ending).await;
        assert_eq!(asker.ask(1, &ClientRequest::Status).await, not_found());
        let (status, why) = refusal(&ending.closed().await).expect("the node closes it");
        assert!(
            status == Status::Unauthenticated && why.contains("expired"),
            "{why}"
        );
        let mut asker = Asker::open(&lasting).await;
        assert_eq!(asker.ask(1, &ClientRequest::Status).await, not_found());
    });
}

#[test]
#[ignore = "long"]
fn a_peer_shows_its_new_certificate_when_the_old_one_expires() {
    run(async {
        let ca = ClusterCa::create().expect("made");
        let mut a = Node::start(&ca, CLUSTER, 1, 1);
        let id = NodeId(2);
        let old = short_lived(&ca, &[node_name(id), ANY_NODE.to_owned()]);
        let settings = TransportSettings {
            idle_timeout: Duration::from_secs(30),
            ..Default::default()
        };
        let b = Node::start_with(
            &ca,
            &old,
            CLUSTER,
            2,
            1,
            ([127, 0, 0, 1], 0).into(),
            settings,
        );
        a.wants(&[&b]);
        a.connected(id, 1).await;
        let new = ca.issue_node(id, &[]).expect("issued");
        let new = NodeTls::new(id, ca.cert_pem(), &new).expect("usable");
        b.transport.use_tls(&new).expect("usable");
        while !matches!(a.next().await, Input::PeerLost { .. }) {}
        a.connected(id, 1).await;
        assert_eq!(a.ask(id, 1, &PeerRequest::Ping).await, PeerReplyBody::Pong);
    });
}

#[test]
fn a_peer_loses_its_connection_when_its_ca_is_removed() {
    for is_dialled in [true, false] {
        run(async {
            let (old, new) = (ClusterCa::create(), ClusterCa::create());
            let (old, new) = (old.expect("made"), new.expect("made"));
            let both = [old.cert_pem(), new.cert_pem()].concat();
            let renew = |node: &Node, ca: &ClusterCa, trusted: &str| {
                let own = ca.issue_node(node.id, &[]).expect("issued");
                let tls = NodeTls::new(node.id, trusted, &own).expect("usable");
                node.transport.use_tls(&tls).expect("usable");
            };
            let [mut a, b] = [1, 2].map(|id| Node::start(&old, CLUSTER, id, 1));
            if is_dialled {
                b.wants(&[&a]);
            } else {
                a.wants(&[&b]);
            }
            a.connected(b.id, 1).await;
            renew(&a, &new, &both);
            renew(&b, &old, &both);
            let pong = PeerReplyBody::Pong;
            assert_eq!(a.ask(b.id, 1, &PeerRequest::Ping).await, pong);

            renew(&a, &new, new.cert_pem());
            assert!(b.transport.request(a.id, 2, &PeerRequest::Ping));
            let next = a.next().await;
            assert!(matches!(next, Input::PeerLost { .. }), "it is still heard");
            renew(&b, &new, &both);
            a.connected(b.id, 1).await;
            assert_eq!(a.ask(b.id, 3, &PeerRequest::Ping).await, pong);
        });
    }
}
