//! The client library against a cluster of real processes, as an application would use it.

use std::time::Duration;

use bytes::Bytes;
use dunlin_client::{Client, Error, Json, Key, Level, Options, Settled, Stamp, Status};

use super::Home;
use crate::transport::run;

pub(super) async fn connect(home: &Home) -> Client {
    let context = home.path("d/context.toml");
    Client::from_context(context).await.expect("connected")
}

#[test]
fn an_application_works_with_typed_values_and_many_keys() {
    let home = Home::new();
    let dev = home.dev(3);
    run(async {
        let client = connect(&home).await;
        let (text, bytes) = (String::from("text"), Bytes::from_static(b"bytes"));
        client.put(&text, &text).await.expect("written");
        client.put(&bytes, &bytes).await.expect("written");
        client
            .put(text.as_bytes(), "by its bytes")
            .await
            .expect("written");
        client.put([0, 1], vec![0xff]).await.expect("written");
        client
            .put(Key::new("n").expect("a key"), 5)
            .await
            .expect("written");
        assert_eq!(
            client.get(&text).text().await,
            Ok(Some("by its bytes".to_owned()))
        );
        assert_eq!(
            client
                .get(&bytes)
                .await
                .expect("read")
                .expect("found")
                .value,
            bytes
        );
        assert_eq!(
            client.increment("n", -7).await.expect("added").number,
            Some(-2)
        );
        assert_eq!(client.get("n").number().await, Ok(Some(-2)));
        client.put("json", Json(("a", 1))).await.expect("written");
        assert_eq!(
            client.get("json").json().await,
            Ok(Some(("a".to_owned(), 1)))
        );

        let results = client
            .write_many([
                client.put("many:1", 1),
                client.put("n", "not replaced").if_absent(),
                client.increment("many:2", 2),
                client.delete("json"),
            ])
            .await;
        let failed: Vec<_> = results.iter().map(Result::is_err).collect();
        assert_eq!(failed, [false, true, false, false]);
        let found = client
            .get_many(["many:2", "none", "many:1"])
            .consistency(Level::Serial)
            .await;
        let found = found.expect("read");
        let numbers: Vec<_> = found
            .iter()
            .map(|found| {
                found
                    .as_ref()
                    .map(|found| found.number().expect("a number"))
            })
            .collect();
        assert_eq!(numbers, [Some(2), None, Some(1)]);

        let puts = (0..600).map(|i| client.put(format!("scan:{i}"), i));
        assert!(client.write_many(puts).await.iter().all(Result::is_ok));
        let (mut scan, mut sum) = (client.scan().prefix("scan:"), 0);
        while let Some(entry) = scan.next().await {
            sum += entry.expect("read").number().expect("a number");
        }
        assert_eq!(sum, (0..600).sum::<i64>());
        // Each page is asked for with nothing but the cursor of the one before.
        let (mut cursor, mut count) = (None, 0);
        loop {
            let scan = client.scan().prefix("scan:").page_size(50).resume(cursor);
            let mut pages = scan.pages();
            count += pages
                .next()
                .await
                .expect("read")
                .map_or(0, |page| page.len());
            cursor = pages.cursor().cloned();
            if cursor.is_none() {
                break;
            }
        }
        assert_eq!(count, 600);
        client.close().await;
    });
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_failed_condition_brings_what_made_it_fail() {
    let home = Home::new();
    let dev = home.dev(3);
    run(async {
        let client = connect(&home).await;
        // Replicas send values of this size only when they are asked for it.
        let large = "v".repeat(100_000);
        for value in ["small", &large] {
            let put = client
                .put("k", value)
                .attribute("a", "b")
                .ttl(Duration::from_secs(900));
            let written = put.await.expect("written");
            for condition in [
                client.put("k", 1).if_absent(),
                client.put("k", 1).if_value("x"),
            ] {
                let error = condition.clone().await.expect_err("it holds a value");
                let current = written.version;
                assert_eq!(
                    error,
                    Error::Precondition {
                        current,
                        found: None
                    }
                );
                let error = condition
                    .return_current()
                    .await
                    .expect_err("it holds a value");
                let Error::Precondition {
                    found: Some(found), ..
                } = error
                else {
                    panic!("{error:?}")
                };
                assert_eq!((found.text(), found.version), (Ok(value), written.version));
                assert_eq!(found.attributes.0, [("a".to_owned(), "b".to_owned())]);
                assert!(found.expires_at.is_some());
            }
        }
        client.delete("k").await.expect("deleted");
        let gone = client.put("k", 1).if_value("x").return_current().await;
        let (current, found) = (Stamp::ZERO, None);
        assert_eq!(gone, Err(Error::Precondition { current, found }));
        client.close().await;
    });
    dev.stop();
}

#[test]
fn updates_from_many_tasks_are_all_applied() {
    const TASKS: i64 = 16;
    const ROUNDS: i64 = 8;
    let home = Home::new();
    let dev = home.dev(3);
    run(async {
        let client = connect(&home).await;
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..TASKS {
            let client = client.clone();
            tasks.spawn(async move {
                for _ in 0..ROUNDS {
                    let added = client
                        .update("sum", |sum: Option<i64>| Some(sum.unwrap_or(0) + 1))
                        .timeout(Duration::from_secs(60));
                    assert!(added.await.expect("updated").written.is_some());
                }
            });
        }
        while let Some(ended) = tasks.join_next().await {
            ended.expect("no panic");
        }
        assert_eq!(client.get("sum").number().await, Ok(Some(TASKS * ROUNDS)));

        // The function can leave the key as it is, change its type, or delete it.
        let before = client.get("sum").await.expect("read").expect("found");
        let kept = client
            .update("sum", |sum: Option<u8>| sum)
            .await
            .expect("read");
        assert_eq!((kept.value, kept.written), (Some(128), None));
        assert_eq!(
            client.get("sum").await.expect("read").expect("found"),
            before
        );
        let gone = client
            .update("sum", |_: Option<String>| None)
            .await
            .expect("deleted");
        assert!(gone.value.is_none() && gone.written.is_some());
        assert_eq!(client.get("sum").await, Ok(None));
        let wrong = client.put("sum", "many").await;
        wrong.expect("written");
        let wrong = client.update("sum", |sum: Option<i64>| sum).await;
        assert_eq!(wrong.expect_err("no number").status(), Status::NotANumber);
        client.close().await;
    });
    dev.stop();
}

#[test]
#[ignore = "long"]
fn a_write_in_doubt_is_settled_once_the_cluster_is_back() {
    let home = Home::new();
    let dev = home.dev(3);
    run(async {
        let options = Options::from_context(home.path("d/context.toml")).expect("usable");
        let client = Client::connect(Options {
            settle_timeout: Duration::from_millis(300),
            ..options
        });
        let client = client.await.expect("connected");
        client.increment("n", 1).await.expect("added");
        dev.pause(1);
        dev.pause(2);
        // The other nodes count as alive for a while, so the write is sent and stays in doubt.
        let write = client.increment("n", 1).timeout(Duration::from_millis(300));
        let doubt = match write.settle().await {
            Settled::Unknowable(doubt) => doubt,
            settled => panic!("two of three nodes do not answer: {settled:?}"),
        };
        dev.resume(1);
        dev.resume(2);
        let client = connect(&home).await;
        let number = match client.settle(doubt).await {
            Settled::Applied(_) => 2,
            Settled::NotApplied(_) => 1,
            Settled::Unknowable(doubt) => panic!("the cluster is back: {doubt:?}"),
        };
        assert_eq!(
            client.get("n").consistency(Level::Serial).number().await,
            Ok(Some(number))
        );
        client.close().await;
    });
    dev.stop();
}
