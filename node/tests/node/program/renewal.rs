//! The cluster renews the certificates of its nodes.

use std::fs;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair};
use serde_json::Value;

use dunlin_node::transport::tls::{ANY_NODE, node_name};
use dunlin_protocol::NodeId;

use super::{Dev, Home, LOOKS};

impl Home {
    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect(name)
    }

    /// Wakes all nodes until the files of these have other certificates than `old`.
    fn await_renewal(&self, dev: &Dev, old: &[(usize, String)]) {
        let is_new = |(node, old): &(usize, String)| self.certificate(*node) != *old;
        self.await_status(|_| {
            (0..dev.nodes.len()).for_each(|node| dev.hang_up(node));
            old.iter().all(is_new)
        });
    }

    fn certificate(&self, node: usize) -> String {
        self.read(&format!("d/n{node}/cert.pem"))
    }
}

fn ends(member: &Value) -> u64 {
    let end = member["certificate_ends_at_millis"].as_u64();
    end.expect("the node answers")
}

#[test]
#[ignore = "long"]
fn certificates_are_renewed_before_they_expire_and_under_a_new_ca() {
    let home = Home::new();
    let dev = home.dev(3);
    home.dunlin("certificate delegate --authority d").expect(0);

    // The certificate of node 1 is old, but has more than the 30 days left of which users are
    // warned.
    let authority = KeyPair::from_pem(&home.read("d/ca-key.pem")).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(&home.read("d/ca.pem"), &authority).expect("its own");
    let names = [node_name(NodeId(1)), ANY_NODE.to_owned(), "db1".to_owned()];
    let mut params = CertificateParams::new(names).expect("names");
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];
    let now = home.await_status(|members| members.len() == 3);
    let day = rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_millis(ends(&now[1]));
    params.not_before = rcgen::date_time_ymd(2000, 1, 1);
    params.not_after = day - std::time::Duration::from_secs(100 * 86_400);
    let key = KeyPair::generate().expect("made");
    let old = params.signed_by(&key, &issuer).expect("signed").pem();
    fs::write(home.path("d/n1/key.pem"), key.serialize_pem()).expect("written");
    fs::write(home.path("d/n1/cert.pem"), &old).expect("written");
    let others = home.certificate(2);
    home.await_renewal(&dev, &[(1, old)]);
    home.await_status(|members| members.iter().all(|m| ends(m) >= ends(&now[1])));
    assert_eq!(home.certificate(2), others, "it is not old");
    let hosts = dunlin_node::transport::tls::hosts_of(&home.certificate(1));
    assert!(hosts.expect("readable").contains(&"db1".to_owned()));

    // The new issuer has to be later than these nodes' certificates.
    #[expect(
        clippy::disallowed_methods,
        reason = "certificates know only whole seconds"
    )]
    std::thread::sleep(std::time::Duration::from_secs(1));
    // The shortcut in docs/security.md, "Replacing the CA".
    home.dunlin("certificate authority --out new").expect(0);
    let both = home.read("d/ca.pem") + &home.read("new/ca.pem");
    fs::write(home.path("d/ca.pem"), both).expect("written");
    let old: Vec<_> = (1..=3).map(|node| (node, home.certificate(node))).collect();
    home.dunlin("certificate delegate --authority new")
        .expect(0);
    home.await_renewal(&dev, &old);
    home.dunlin("certificate client --authority new --out new")
        .expect(0);
    for (from, to) in [
        ("new/client.pem", "d/client.pem"),
        ("new/client-key.pem", "d/client-key.pem"),
        ("new/ca.pem", "d/ca.pem"),
    ] {
        fs::copy(home.path(from), home.path(to)).expect("copied");
    }
    (0..3).for_each(|node| dev.hang_up(node));
    home.await_status(|members| members.iter().all(|m| m["ready"] == true));
    home.dunlin("put a 1 --level all").expect(0);

    // An invitation expires by the cluster's clock. This one is for a member, not for a new node.
    let told = home.dunlin("node renew 2 --expires 1s --json").expect(0);
    let told = told.json();
    let token = told["token"].as_str().expect("a token");
    let ended = loop {
        let refused = home.dunlin(&format!("node join {token} --address 127.0.0.1:1"));
        if refused.code != Some(2) {
            break refused.expect(7);
        }
    };
    assert!(ended.err.contains("INVITATION_ENDED"), "{}", ended.err);

    // A node that was off gets its certificate by an invitation.
    dev.kill(1);
    let told = home.dunlin("node renew 2 --json").expect(0).json();
    let token = told["token"].as_str().expect("a token");
    let join = |what: &str| home.dunlin(&format!("node join {token} {what}"));
    let refused = join("--address 127.0.0.1:1").expect(2);
    assert!(refused.err.contains("--config"), "{}", refused.err);
    let old = home.certificate(2);
    join("--config d/n2/config.toml").expect(0);
    assert_ne!(home.certificate(2), old);
    let mut node = home.restart(1);
    home.await_status(|members| members.iter().all(|m| m["ready"] == true));
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());
    dev.stop();
}

/// The steps of docs/clocks.md.
#[test]
fn a_cluster_whose_certificates_expired_while_it_was_off_starts_again() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("put a 1").expect(0);
    dev.stop();
    let authority = KeyPair::from_pem(&home.read("d/ca-key.pem")).expect("a key");
    let issuer = Issuer::from_ca_cert_pem(&home.read("d/ca.pem"), &authority).expect("its own");
    let mut params = CertificateParams::new([node_name(NodeId(1))]).expect("a name");
    params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let key = KeyPair::from_pem(&home.read("d/n1/key.pem")).expect("a key");
    let expired = params.signed_by(&key, &issuer).expect("signed").pem();
    fs::write(home.path("d/n1/cert.pem"), expired).expect("written");
    let refused = home.serve_until_it_ends("d/n1/config.toml").err;
    assert!(refused.contains("certificate node 1 --out"), "{refused}");

    for whose in ["node 1", "client"] {
        let line = format!("certificate {whose} --out new --authority d");
        home.dunlin(&line).expect(0);
    }
    for (from, to) in [
        ("new/node-1.pem", "d/n1/cert.pem"),
        ("new/node-1-key.pem", "d/n1/key.pem"),
        ("new/client.pem", "d/client.pem"),
        ("new/client-key.pem", "d/client-key.pem"),
    ] {
        fs::copy(home.path(from), home.path(to)).expect("copied");
    }
    let mut node = home.restart(0);
    let ask = |line| home.dunlin(&format!("{line} --context d/context.toml --timeout 30s"));
    let found = (0..LOOKS)
        .map(|_| ask("get a"))
        .find(|it| it.code == Some(0));
    assert_eq!(found.expect("it serves").text().trim(), "1");
    let accepted = ask("clock accept --json").expect(0).json();
    assert_eq!(accepted["members"][0]["clock_ahead_millis"], 0);
    drop(node.stdin.take());
    assert!(node.wait().expect("it ends").success());
}

#[test]
#[ignore = "long"]
fn a_certificate_follows_its_node_to_a_new_address() {
    let home = Home::new();
    let dev = home.dev(2);
    home.dunlin("certificate delegate --authority d").expect(0);
    home.dunlin("node set 2 --address 127.0.0.9:7400 --yes")
        .expect(0);
    let hosts = || dunlin_node::transport::tls::hosts_of(&home.certificate(2)).expect("readable");
    super::settings::until(|| hosts().contains(&"127.0.0.9".to_owned()));
    dev.stop();
}
