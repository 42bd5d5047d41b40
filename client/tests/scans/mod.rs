//! Scans whose pages have no keys.

use std::time::Duration;

use dunlin_client::{Client, Error, Options};
use dunlin_protocol::message::{ClientRequest, ReplyBody, ScanCursor, ScanPage};
use dunlin_protocol::{Key, PartitionId, Stamp};

use crate::cluster::{Cluster, Reaction};

fn empty_page(next: Option<usize>) -> Reaction {
    let next = next.map(|number| ScanCursor {
        partition: PartitionId(0),
        after: Some(Key::new(format!("{number:020}")).expect("a key")),
    });
    Reaction::Answer(ReplyBody::Page(ScanPage {
        entries: Vec::new(),
        next,
        seen: Stamp::ZERO,
    }))
}

#[tokio::test]
async fn a_scan_over_deleted_keys_ends_at_its_time_limit_with_a_cursor() {
    let cluster = Cluster::start(1, |number, _, _| empty_page(Some(number)));
    let client = Client::connect(cluster.options()).await.expect("connected");
    let mut pages = client.scan().timeout(Duration::from_millis(500)).pages();
    let ended = tokio::time::timeout(Duration::from_secs(30), pages.next()).await;
    let error = ended.expect("it ends").expect_err("there is no key");
    assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
    let first = pages.cursor().cloned().expect("it has advanced");
    assert_eq!(pages.advance().await, Ok(Some(Vec::new())));
    assert!(pages.cursor().is_some_and(|next| next.after > first.after));
}

#[tokio::test]
async fn a_scan_without_a_limit_of_its_own_continues_while_it_advances() {
    let timeout = Duration::from_secs(1);
    let end = tokio::time::Instant::now() + timeout * 3 / 2;
    let cluster = Cluster::start(1, move |number, _, _| {
        empty_page((tokio::time::Instant::now() < end).then_some(number))
    });
    let options = Options {
        timeout,
        ..cluster.options()
    };
    let client = Client::connect(options).await.expect("connected");
    assert_eq!(client.scan().pages().next().await, Ok(None));
}

#[tokio::test]
async fn an_empty_page_that_has_not_advanced_is_asked_for_again() {
    let cluster = Cluster::start(1, |number, _, _| empty_page((number < 4).then_some(0)));
    let client = Client::connect(cluster.options()).await.expect("connected");
    assert_eq!(client.scan().pages().next().await, Ok(None));
    let is_resumed = |(_, request): &&(_, ClientRequest)| matches!(request, ClientRequest::Scan(scan) if scan.cursor.is_some());
    assert!(cluster.log().iter().filter(is_resumed).count() > 1);
}
