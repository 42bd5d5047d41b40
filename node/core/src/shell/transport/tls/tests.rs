use dunlin_protocol::Millis;
use rustls::NamedGroup;

use super::*;
use crate::shell::wall_clock::system_time;

#[test]
fn a_ca_is_stored_and_loaded_and_its_nodes_fit() {
    let made = ClusterCa::create().expect("made");
    let loaded = ClusterCa::load(made.cert_pem(), &made.key_pem()).expect("loaded");
    let cert = loaded
        .issue_node(
            NodeId(7),
            &["db1.example".to_owned(), "10.0.0.1".to_owned()],
        )
        .expect("issued");
    NodeTls::new(NodeId(7), made.cert_pem(), &cert).expect("fits");
}

#[test]
fn only_a_simulation_does_without_the_strongest_key_exchange() {
    let has_p384 = || (provider().kx_groups.iter()).any(|it| it.name() == NamedGroup::secp384r1);
    let simulation = CheapHandshakes::begin();
    assert!(!has_p384());
    assert!(std::thread::spawn(has_p384).join().expect("it ends"));
    drop(simulation);
    assert!(has_p384());
}

#[test]
fn what_does_not_fit_is_refused() {
    let ca = ClusterCa::create().expect("made");
    let other = ClusterCa::create().expect("made");
    let cert = ca.issue_node(NodeId(7), &[]).expect("issued");
    let stolen = CertifiedKey {
        key_pem: other.issue_node(NodeId(7), &[]).expect("issued").key_pem,
        ..cert.clone()
    };
    let new =
        |node, ca: &ClusterCa, cert: &CertifiedKey| NodeTls::new(NodeId(node), ca.cert_pem(), cert);
    assert!(matches!(new(8, &ca, &cert), Err(TlsError::NotOurs { .. })));
    assert!(matches!(
        new(7, &other, &cert),
        Err(TlsError::NotOurs { .. })
    ));
    assert!(matches!(new(7, &ca, &stolen), Err(TlsError::Unusable(_))));
    assert!(matches!(
        new(7, &ca, &ca.issue_client("app").expect("issued")),
        Err(TlsError::NotOurs { .. })
    ));
    let empty = CertifiedKey {
        cert_pem: String::new(),
        ..cert.clone()
    };
    assert!(matches!(new(7, &ca, &empty), Err(TlsError::NoCertificate)));
    assert!(matches!(
        NodeTls::new(NodeId(7), "", &cert),
        Err(TlsError::NoCa)
    ));
    let garbage = CertifiedKey {
        key_pem: "no key".to_owned(),
        ..cert
    };
    assert!(matches!(
        new(7, &ca, &garbage),
        Err(TlsError::Pem {
            what: "private key",
            ..
        })
    ));
    assert!(matches!(
        ClusterCa::load("garbage", &ca.key_pem()),
        Err(TlsError::NoCa)
    ));
    assert!(matches!(
        ClusterCa::load(other.cert_pem(), &ca.key_pem()),
        Err(TlsError::CaKey)
    ));
    let (key, mut params) = (
        rcgen::KeyPair::generate().expect("made"),
        rcgen::CertificateParams::default(),
    );
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let foreign = params.self_signed(&key).expect("made").pem();
    assert!(matches!(
        ClusterCa::load(&foreign, &key.serialize_pem()),
        Err(TlsError::ForeignCa)
    ));
}

#[test]
fn the_expiry_is_read_in_both_forms_of_dates() {
    let expiry = |year| {
        let mut params = rcgen::CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(year, 7, 31);
        let key = rcgen::KeyPair::generate().expect("made");
        Expiry::of_pem(&params.self_signed(&key).expect("made").pem()).expect("read")
    };
    assert_eq!(expiry(2049).to_string(), "2049-07-31");
    assert_eq!(expiry(2050).to_string(), "2050-07-31");
    assert!(expiry(2049) < expiry(2050));
    assert!(Expiry::of_der(b"garbage").is_err());
}

#[test]
fn certificates_expire_in_time_and_not_after_their_ca() {
    const DAY: u64 = 86_400_000;
    let expiry = |ca: &ClusterCa| {
        let cert = ca.issue_node(NodeId(7), &[]).expect("issued");
        NodeTls::new(NodeId(7), ca.cert_pem(), &cert)
            .expect("fits")
            .expiry()
    };
    let (ca, now) = (ClusterCa::create().expect("made"), system_time());
    let days = |ca: &ClusterCa| (expiry(ca).at().0 + DAY / 2 - now.0) / DAY;
    assert_eq!(days(&ca), u64::from(CERTIFICATE_DAYS));
    assert_eq!(days(&ca.issuing_for(40)), 40);
    let short = ClusterCa::create_for(20).expect("made");
    assert_eq!(days(&short), 20);

    // An invitation expires by another clock, which may be far behind.
    let early = Millis((now.0 - 2 * DAY) / 1_000 * 1_000);
    let invited = short.issue_invitation(early).expect("issued");
    let found = Expiry::of_pem(&invited.cert_pem).expect("readable");
    assert_eq!(found.at(), early);

    let end = expiry(&short);
    for (days_before, words) in [
        (31, None),
        (30, Some("in 30 days")),
        (1, Some("in 1 day")),
        (0, Some("expired on")),
    ] {
        let warning = end.warning(Millis(end.at().0 - days_before * DAY));
        assert!(
            warning
                .as_deref()
                .map_or(words.is_none(), |said| said.contains(words.unwrap_or("?"))),
            "{warning:?}"
        );
    }
    assert!(
        end.warning(Millis(end.at().0 - 1))
            .is_some_and(|said| said.ends_with("within a day"))
    );
}

#[test]
fn a_file_with_two_cas_trusts_both() {
    let (old, new) = (
        ClusterCa::create().expect("made"),
        ClusterCa::create().expect("made"),
    );
    let both = [old.cert_pem(), new.cert_pem()].concat();
    for ca in [&old, &new] {
        NodeTls::new(
            NodeId(7),
            &both,
            &ca.issue_node(NodeId(7), &[]).expect("issued"),
        )
        .expect("fits");
    }
}

#[test]
fn what_the_issuer_certifies_fits_and_is_renewed_in_time() {
    const DAY: u64 = 86_400_000;
    let (root, now) = (ClusterCa::create().expect("made"), system_time());
    let issuer = root.delegate().expect("made");
    let issuer = ClusterCa::load_delegate(issuer.cert_pem(), &issuer.key_pem()).expect("loaded");
    let hosts = ["db1.example".to_owned(), "10.0.0.1".to_owned()];
    let made = issuer.issue_node(NodeId(7), &hosts).expect("issued");
    NodeTls::new(NodeId(7), root.cert_pem(), &made).expect("fits");
    assert!(root.vouches_for(&made.cert_pem));
    let mut found = hosts_of(&made.cert_pem).expect("readable");
    found.retain(|host| !["localhost", "127.0.0.1", "::1"].contains(&&**host));
    found.sort_unstable();
    assert_eq!(found, ["10.0.0.1", "db1.example"]);

    let by_hand = root.issue_node(NodeId(7), &[]).expect("issued");
    for chain in [&made.cert_pem, &by_hand.cert_pem] {
        for (days, is_due) in [(1, false), (240, false), (246, true), (364, true)] {
            let due = issuer.should_renew(chain, Millis(now.0 + days * DAY));
            assert_eq!(due.expect("readable"), is_due, "{days}");
        }
    }
    // Nothing lasts longer than the CA.
    let short = ClusterCa::create_for(20).expect("made");
    let made = short.delegate().expect("made");
    let last = made.issue_node(NodeId(7), &[]).expect("issued");
    let due = made.should_renew(&last.cert_pem, Millis(now.0 + 19 * DAY));
    assert!(!due.expect("readable"));

    let stolen = ["0000000000000002.node.dunlin".to_owned()];
    let refused = issuer.issue_node(NodeId(7), &stolen);
    assert!(matches!(refused, Err(TlsError::ReservedName(_))));
    let refused = issuer.certify_node(NodeId(7), &[], &[4; 64]);
    assert!(matches!(refused, Err(TlsError::PublicKey)));
}

#[test]
fn a_renewed_certificate_is_valid_as_early_as_its_issuer() {
    const DAY: u64 = 86_400_000;
    let ca = ClusterCa::create().expect("made");
    let name = fields::of_first(ca.cert_pem()).expect("read").name;
    let issuer_since = |year| {
        let mut params = rcgen::CertificateParams::default();
        (params.distinguished_name).push(rcgen::DnType::CommonName, &name);
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        let key = rcgen::KeyPair::from_pem(&ca.key_pem()).expect("a key");
        let cert = params.self_signed(&key).expect("signed");
        ClusterCa::load_delegate(&cert.pem(), &ca.key_pem()).expect("loaded")
    };
    let issuer = issuer_since(2001);
    assert!(issuer.has_begun() && !issuer_since(3001).has_begun());
    let made = issuer.issue_node(NodeId(7), &[]).expect("issued").cert_pem;
    let begin = fields::of_first(&made).expect("read").begin;
    assert_eq!(begin.year(), 2001);
    for (days, is_due) in [(0, false), (240, false), (246, true)] {
        let due = issuer.should_renew(&made, Millis(system_time().0 + days * DAY));
        assert_eq!(due.expect("readable"), is_due, "{days}");
    }
}

#[test]
fn certificates_of_another_ca_are_renewed_unless_made_by_hand() {
    let [old, new] = [(); 2].map(|()| ClusterCa::create().expect("made"));
    let [old_issuer, new_issuer] = [&old, &new].map(|ca| ca.delegate().expect("made"));
    let due = |issuer: &ClusterCa, by: &ClusterCa| {
        let made = by.issue_node(NodeId(7), &[]).expect("issued");
        let due = issuer.should_renew(&made.cert_pem, system_time());
        due.expect("readable")
    };
    // A node issued this one, and its clock may be ahead of the operator's.
    assert!(due(&new_issuer, &old_issuer));
    assert!(!due(&old_issuer, &new));
}

#[test]
fn the_key_of_a_certificate_is_found_among_others() {
    let ca = ClusterCa::create().expect("made");
    let issue = || ca.issue_node(NodeId(7), &[]).expect("issued");
    let (old, new) = (issue(), issue());
    let both = [&*new.key_pem, &old.key_pem].concat();
    for made in [&old, &new] {
        assert_eq!(fitting_key(&made.cert_pem, &both), made.key_pem);
    }
    assert_eq!(fitting_key(&issue().cert_pem, &both), both);
    assert_eq!(fitting_key("", "garbage"), "garbage");
}

#[test]
fn hosts_are_named_as_clients_check_them() {
    let ca = ClusterCa::create().expect("made");
    let issue = |hosts: &[&str]| {
        let hosts: Vec<_> = hosts.iter().map(|host| (*host).to_owned()).collect();
        ca.issue_node(NodeId(1), &hosts)
    };
    let made = issue(&[
        "[fd00::1]",
        "[fd00::2]:7480",
        "fd00::3",
        " db1:7480",
        "db2.example.",
    ]);
    let found = hosts_of(&made.expect("issued").cert_pem).expect("readable");
    let expected = "127.0.0.1 ::1 db1 db2.example fd00::1 fd00::2 fd00::3 localhost";
    assert_eq!(found.join(" "), expected);
    for ending in [".", ":1", " "] {
        let other = format!("{}{ending}", node_name(NodeId(2)));
        assert!(matches!(issue(&[&other]), Err(TlsError::ReservedName(_))));
    }
}
