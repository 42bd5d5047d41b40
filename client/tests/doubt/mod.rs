//! Tests of writes whose outcome is in doubt, and of changes that rest on them.

use std::future::IntoFuture;
use std::time::Duration;

use dunlin_client::{Client, IntoBytes, Json, Options, Settled, Status};
use dunlin_protocol::message::ReplyBody;
use dunlin_protocol::{Action, Content, Millis, Outcome, Stamp, Version};

use super::cluster::{Cluster, Reaction};
use super::{operation, outcome};

/// A cluster that loses the answers to writes, and gives this one to outcome queries.
fn forgetful(status: Status) -> Cluster {
    Cluster::start(1, move |_, _, request| match operation(request).action {
        Action::Outcome => outcome(status),
        _ => outcome(Status::Timeout),
    })
}

#[tokio::test]
async fn a_write_in_doubt_is_settled_in_one_of_three_ways() {
    for status in [Status::Ok, Status::NotApplied, Status::OutcomeUnknown] {
        let cluster = forgetful(status);
        let client = Client::connect(cluster.options()).await.expect("connected");
        let write = client.put("k", "v").timeout(Duration::from_millis(200));
        let settled = write.settle().await;
        let log = cluster.log();
        let (first, query) = (operation(&log[0].1), operation(&log[log.len() - 1].1));
        assert_eq!(
            (query.op_id, &query.action),
            (first.op_id, &Action::Outcome)
        );
        match (status, settled) {
            (Status::Ok, Settled::Applied(written)) => assert_eq!(written.op_id, first.op_id),
            (Status::NotApplied, Settled::NotApplied(reason)) => {
                assert_eq!(reason.status(), Status::NotApplied);
            }
            (Status::OutcomeUnknown, Settled::Unknowable(doubt)) => {
                assert_eq!(doubt.status, Status::OutcomeUnknown);
                // Nobody asks again for what nobody can tell.
                let again = client.settle(doubt.clone()).await;
                assert_eq!(again, Settled::Unknowable(doubt));
                assert_eq!(cluster.log().len(), log.len());
            }
            (status, settled) => panic!("{status}: {settled:?}"),
        }
    }
}

#[tokio::test]
async fn settling_ends_though_nobody_answers() {
    let cluster = Cluster::start(1, |_, _, _| Reaction::Silence);
    let options = Options {
        settle_timeout: Duration::from_millis(300),
        ..cluster.options()
    };
    let client = Client::connect(options).await.expect("connected");
    let write = client.increment("n", 1).timeout(Duration::from_millis(200));
    let Settled::Unknowable(doubt) = write.settle().await else {
        panic!("nobody answered")
    };
    // It may still be found out later.
    assert!(doubt.status == Status::Timeout && !doubt.op_id.is_zero());
    // Only the query changed nothing.
    assert!(!doubt.to_string().contains("Nothing"), "{doubt}");
}

#[tokio::test]
async fn a_refused_write_is_settled_at_once() {
    let cluster = Cluster::start(2, |_, _, _| outcome(Status::DiskFull));
    let client = Client::connect(cluster.options()).await.expect("connected");
    let Settled::NotApplied(reason) = client.put("k", "v").settle().await else {
        panic!("the disk is full")
    };
    assert!(reason.status() == Status::DiskFull && cluster.log().len() == 1);
}

#[tokio::test]
async fn a_write_that_was_not_applied_is_not_said_to_be_in_doubt() {
    let cluster = Cluster::start(1, |_, _, request| match operation(request).action {
        Action::Outcome => outcome(Status::NotApplied),
        _ => outcome(Status::DiskFull),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    // The write may have been sent before, because it has an id of its own.
    let write = client.put("k", "v").op_id(client.draw_op_id());
    let settled = write.timeout(Duration::from_millis(200)).settle().await;
    let Settled::NotApplied(reason) = settled else {
        panic!("{settled:?}")
    };
    assert!(!reason.to_string().contains("may have been"), "{reason}");
}

#[tokio::test]
async fn a_busy_client_does_not_deny_what_it_sent_before() {
    let cluster = Cluster::start(1, |_, _, _| Reaction::Silence);
    let options = Options {
        max_bytes_in_flight: 1,
        ..cluster.options()
    };
    let client = Client::connect(options).await.expect("connected");
    let write = client.put("k", "v").op_id(client.draw_op_id());
    let write = write.timeout(Duration::from_millis(100));
    let error = write.clone().await.expect_err("no answer");
    assert!(error.is_indefinite(), "{error}");
    let other = tokio::spawn(client.get("other").into_future());
    tokio::task::yield_now().await;
    let error = write.await.expect_err("the other request takes the room");
    assert!(error.to_string().contains("too many requests"), "{error}");
    assert!(error.is_indefinite(), "{error}");
    other.abort();
}

#[tokio::test]
async fn every_time_limit_is_fine() {
    let cluster = Cluster::start(1, |_, _, request| match operation(request).action {
        Action::Outcome => outcome(Status::NotApplied),
        Action::Read { .. } => outcome(Status::NotFound),
        Action::Write { .. } => outcome(Status::Timeout),
    });
    let options = Options {
        timeout: Duration::MAX,
        settle_timeout: Duration::MAX,
        ..cluster.options()
    };
    let client = Client::connect(options).await.expect("connected");
    let write = client.put("k", "v").timeout(Duration::from_millis(200));
    assert!(matches!(write.settle().await, Settled::NotApplied(_)));
    let kept = client.update("k", |none: Option<i64>| none).await;
    assert_eq!(kept.expect("read").value, None);
}

#[tokio::test]
#[expect(clippy::disallowed_types, reason = "users have hash maps")]
async fn an_equal_value_is_not_written_though_its_bytes_differ() {
    type Map = std::collections::HashMap<u32, u32>;
    let map: Map = (0..20).map(|i| (i, i)).collect();
    let json = Json(&map).into_bytes().expect("JSON");
    let cluster = Cluster::start(1, move |_, _, _| {
        Reaction::Answer(ReplyBody::Outcome(Outcome {
            content: Some(Content::value(json.clone())),
            ..Outcome::of(Status::Ok)
        }))
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    let kept = client.update("k", |map: Option<Json<Map>>| map).await;
    let kept = kept.expect("read");
    assert_eq!((kept.value, kept.written), (Some(Json(map)), None));
    assert_eq!(cluster.log().len(), 1, "nothing is written");
}

#[tokio::test]
async fn an_update_backs_off_at_nodes_without_turns() {
    let cluster = Cluster::of_version(Version::OLDEST, 1, |_, _, request| {
        let status = match operation(request).action {
            Action::Write { .. } => Status::PreconditionFailed,
            _ => Status::Ok,
        };
        Reaction::Answer(ReplyBody::Outcome(Outcome {
            version: Stamp::new(Millis(1), 0, 0),
            content: Some(Content::value("theirs")),
            ..Outcome::of(status)
        }))
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    let update = client.update("k", |_: Option<String>| Some("mine".to_owned()));
    let lost = update.timeout(Duration::from_millis(500)).await;
    lost.expect_err("others are always faster");
    // A slow machine only lowers the number.
    let requests = cluster.log().len();
    assert!(requests < 40, "{requests}");
}
