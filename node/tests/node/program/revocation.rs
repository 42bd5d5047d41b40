//! Single client certificates are locked out, and lost contexts come back.

use std::fs;
use std::time::Duration;

use dunlin_client::{ClusterSetting, SettingChange, Status};

use super::Home;
use super::watches::Running;

#[test]
#[ignore = "long"]
fn a_revoked_certificate_stays_out_and_a_lost_context_is_made_again() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("certificate delegate --authority d").expect(0);
    for (name, file) in [("laptop", "laptop"), ("app", "old"), ("app", "new")] {
        home.dunlin(&format!("context create {name} --out {file}.toml"))
            .expect(0);
    }
    let put = |file: &str| home.dunlin(&format!("--context {file}.toml put k 1"));
    let mut watch = Running::start(&home, &["--context", "laptop.toml", "watch", "k"]);
    assert!(watch.said().starts_with("watching"));
    home.dunlin("--context laptop.toml certificate revoke laptop")
        .expect(2);
    home.dunlin("certificate revoke d/n1/cert.pem").expect(2);
    home.dunlin("certificate revoke d/ca.pem").expect(2);
    home.dunlin("certificate revoke certificate:laptop")
        .expect(0);
    home.dunlin("certificate revoke old.toml").expect(0);
    while !watch.said().contains("revoked") {}
    home.dunlin("context create laptop --out again.toml")
        .expect(2);
    home.dunlin("cluster unset tls.revoked").expect(4);
    dev.stop();

    let dev = home.dev(1);
    for file in ["laptop", "old"] {
        assert!(put(file).expect(7).err.contains("revoked"));
    }
    put("new").expect(0);
    home.dunlin("certificate revoke laptop --undo").expect(0);
    put("laptop").expect(0);

    let recover = "context recover --config d/n1/config.toml";
    home.dunlin(recover).expect(0);
    let made = fs::read(home.path("d/n1/context.toml")).expect("it is there");
    home.dunlin(recover).expect(1);
    assert_eq!(fs::read(home.path("d/n1/context.toml")).ok(), Some(made));
    home.dunlin("--context d/n1/context.toml context create admin")
        .expect(0);
    put("admin").expect(0);
    dev.stop();
}

#[test]
fn a_list_of_revocations_that_was_made_from_an_outdated_one_is_refused() {
    let home = Home::new();
    let dev = home.dev(1);
    home.dunlin("certificate revoke a").expect(0);
    home.with_client(async |client| {
        client.refresh_topology().await.expect("known");
        // The client hears nothing while this blocks its thread.
        home.dunlin("certificate revoke b").expect(0);
        let mut undo = SettingChange::new(ClusterSetting::TlsRevoked, None);
        undo.is_forced = true;
        let undone = client.change_setting(&undo, Duration::from_secs(20)).await;
        assert!(undone.is_err_and(|it| it.status() == Status::PreconditionFailed));
    });
    assert!(home.dunlin("cluster show").text().contains("a,b"));
    dev.stop();
}
