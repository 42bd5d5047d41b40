//! Changes of the topology whose answers are late, lost or stale.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_client::{Client, Status};
use dunlin_protocol::message::ClientRequest;
use dunlin_protocol::{Change, Epoch, KeyspaceId, NodeId};

use crate::cluster::{Cluster, Reaction};
use crate::outcome;

/// The first node has the change, and may still make it.
#[tokio::test]
#[ignore = "long"]
async fn a_change_without_an_answer_is_in_doubt() {
    for is_refused_later in [false, true] {
        let is_taken = AtomicBool::new(false);
        let cluster = Cluster::start(2, move |_, _, _| {
            if is_taken.swap(true, Ordering::Relaxed) && is_refused_later {
                outcome(Status::Unavailable)
            } else {
                Reaction::Silence
            }
        });
        let client = Client::connect(cluster.options()).await.expect("connected");
        let change = Change::DropKeyspace(KeyspaceId(2));
        let changed = client.change_members(change, Duration::from_secs(3)).await;
        let error = changed.expect_err("nobody has made it");
        assert!(error.is_indefinite(), "{error}");
    }
}

#[tokio::test]
async fn a_name_that_is_taken_is_refused_at_once() {
    let cluster = Cluster::start(1, |_, _, _| outcome(Status::PreconditionFailed));
    let client = Client::connect(cluster.options()).await.expect("connected");
    let error = client
        .create_keyspace("logs", &[])
        .await
        .expect_err("taken");
    assert_eq!(error.status(), Status::PreconditionFailed);
    assert_eq!(cluster.log().len(), 1);
}

/// The first node lets a newcomer leave, and its answer is lost. The second knows no such member.
#[tokio::test]
async fn a_refusal_says_nothing_about_an_earlier_attempt_at_a_change() {
    let cluster = Cluster::start(2, |number, _, _| match number {
        0 => Reaction::Drop,
        _ => outcome(Status::InvalidArgument),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    let changed = client.change_members(Change::Leave(NodeId(2)), Duration::from_secs(3));
    let error = changed.await.expect_err("no node has confirmed it");
    assert!(error.is_indefinite(), "{error}");
}

/// The first node creates the keyspace, and its answer is lost. Somebody else drops it again.
#[tokio::test]
async fn a_change_that_may_have_been_made_is_not_made_in_a_later_epoch() {
    let cluster = Cluster::start(2, |number, _, request| match request {
        _ if number == 0 => Reaction::Drop,
        ClientRequest::Change {
            epoch: Some(epoch), ..
        } if epoch.0 == 1 => outcome(Status::StaleEpoch),
        _ => outcome(Status::Ok),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    cluster.next_epoch();
    let (name, settings) = ("logs".into(), Vec::new());
    let change = Change::CreateKeyspace { name, settings };
    let changed = client.change_members(change, Duration::from_secs(3)).await;
    assert!(changed.is_err_and(|error| error.is_indefinite()));
}

#[tokio::test]
async fn a_change_is_sent_again_in_the_newest_epoch() {
    let cluster = Cluster::start(2, |_, _, request| match request {
        ClientRequest::Change { epoch, .. } if *epoch == Some(Epoch(2)) => outcome(Status::Ok),
        _ => outcome(Status::StaleEpoch),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    cluster.next_epoch();
    let changed = client.change_members(Change::Leave(NodeId(2)), Duration::from_secs(30));
    assert_eq!(changed.await, Ok(()));
}

#[tokio::test]
async fn a_sick_last_contact_still_names_the_new_members() {
    let cluster = Cluster::start(1, |_, _, _| outcome(Status::NotReady));
    let client = Client::connect(cluster.options()).await.expect("connected");
    cluster.next_epoch();
    let changed = client.change_members(Change::Leave(NodeId(2)), Duration::from_secs(2));
    assert_eq!(
        changed.await.map_err(|it| it.status()),
        Err(Status::NotReady)
    );
    assert_eq!(client.topology().epoch, Epoch(2));
}
