//! Multipart uploads.

use std::time::Duration;

use dunlin_client::{
    Attributes, Client, Key, KeyspaceSettings, RegionSettings, Serial, Setting, Status, WatchEvent,
};
use dunlin_s3::store::{Bucket, Completion, Conditions, Content, ListedPart, Listing, Upload};
use dunlin_s3::{Code, Error};
use dunlin_sim::{Cluster, Fault};
use tokio::time::{Instant, timeout};

/// Uploads the two parts of `onetwo`.
pub(crate) async fn prepare(client: &Client, key: &str) -> Result<(Upload, Completion), Error> {
    let mut bucket = Bucket::new(client, None);
    bucket.min_part_len = 3;
    let upload = bucket
        .create_upload(key, Attributes::default(), None, Conditions::default())
        .await?;
    let mut request = Completion::default();
    for (number, text) in [(1, "one"), (7, "two")] {
        let digests = upload
            .put_part(number, Content::of_bytes(text.into()))
            .await?;
        request.parts.push(ListedPart { number, digests });
    }
    Ok((upload, request))
}

#[test]
#[ignore = "long"]
fn a_completion_that_is_cancelled_at_any_point_takes_effect_at_most_once() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (client, mut late, mut applied) = (net.client().await?, Vec::new(), 0);
        for turn in 0.. {
            let key = turn.to_string();
            let (upload, request) = prepare(&client, &key).await?;
            if timeout(Duration::from_millis(turn / 4), upload.complete(&request))
                .await
                .is_ok()
                && applied > 8
            {
                break;
            }
            match turn % 4 {
                0 => {
                    let is_aborted = upload.abort().await.is_ok();
                    net.sleep(Duration::from_millis(50)).await;
                    assert_eq!(client.get(&key).await?.is_none(), is_aborted);
                    assert_eq!(upload.complete(&request).await.is_err(), is_aborted);
                }
                1 => {
                    let is_replaced = client.put(&key, "newer").if_present().await.is_ok();
                    upload.complete(&request).await?;
                    let expected = if is_replaced { "newer" } else { "onetwo" };
                    assert_eq!(client.get(&key).text().await?.unwrap(), expected);
                    applied += u32::from(is_replaced);
                }
                _ => late.push((key, upload, request)),
            }
        }
        // The operation ids expire.
        net.sleep(Duration::from_secs(130)).await;
        for (turn, (key, upload, request)) in late.into_iter().enumerate() {
            if turn % 3 == 0 && client.delete(&key).if_present().await.is_ok() {
                let _ = upload.complete(&request).await;
                assert_eq!(client.get(&key).await?, None, "the object is back");
                continue;
            }
            if turn % 2 == 0 {
                let is_replaced = client.put(&key, "newer").if_present().await.is_ok();
                assert!(upload.complete(&request).await.is_ok() || is_replaced);
                assert_eq!(
                    client.get(&key).text().await?.unwrap() == "newer",
                    is_replaced
                );
                continue;
            }
            assert_eq!(
                upload.abort().await.is_ok(),
                client.get(&key).await?.is_none()
            );
        }
        Ok(())
    });
}

#[test]
fn a_paused_completion_cannot_outlive_an_abort() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let (client, other) = (net.client().await?, net.client().await?);
        for millis in 0.. {
            let key = millis.to_string();
            let (upload, request) = prepare(&client, &key).await?;
            let mut completing = upload.complete(&request);
            if timeout(Duration::from_millis(millis), &mut completing)
                .await
                .is_ok()
            {
                break;
            }
            let aborted = Bucket::new(&other, None)
                .upload(&key, &upload.id.to_string())?
                .abort()
                .await;
            assert_eq!(completing.await.is_err(), aborted.is_ok());
            assert_eq!(client.get(&key).await?.is_none(), aborted.is_ok());
        }
        Ok(())
    });
}

#[test]
fn uploads_are_hidden_expire_and_follow_a_rename() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?.in_keyspace("old");
        client.create_keyspace("old", &[]).await?;
        let mut watch = client.watch_prefix("").await?;
        let (upload, request) = prepare(&client, "k").await?;
        assert!(
            client.scan().next().await.is_none() && client.scan().sorted().next().await.is_none()
        );
        assert_eq!(client.scan().count_keys().await?, 0);
        while let Ok(event) = timeout(Duration::from_secs(3), watch.next()).await {
            assert!(!matches!(event.unwrap()?, WatchEvent::Put(_)));
        }
        let internal = client
            .scan()
            .prefix(Key::INTERNAL)
            .sorted()
            .pages()
            .next()
            .await?
            .unwrap();
        assert!(internal.len() == 3 && internal.iter().all(|it| it.expires_at.is_some()));

        client.rename_keyspace("old", "new").await?;
        client.create_keyspace("old", &[]).await?;
        assert_eq!(
            upload.complete(&request).await.unwrap_err().code,
            Code::NoSuchBucket
        );
        let mut bucket = Bucket::new(&client.in_keyspace("new"), None);
        let id = upload.id.to_string();
        assert_eq!(
            bucket
                .upload("k", &id)?
                .complete(&request)
                .await
                .unwrap_err()
                .code,
            Code::EntityTooSmall
        );
        assert_eq!(
            bucket.upload("other", &id)?.abort().await.unwrap_err().code,
            Code::NoSuchUpload
        );
        bucket.min_part_len = 3;
        let open = || {
            bucket.uploads(
                Listing {
                    limit: 9,
                    ..Listing::default()
                },
                "",
                "",
            )
        };
        assert_eq!(open().await?.items, [("k".to_owned(), upload.id)]);
        let upload = bucket.upload("k", &id)?;
        upload.complete(&request).await?;
        upload.clean_up(&request).await?;
        assert!(open().await?.items.is_empty());
        assert_eq!(
            bucket
                .client
                .scan()
                .prefix(Key::INTERNAL)
                .count_keys()
                .await?,
            1
        );
        assert!(!bucket.get("k").await?.unwrap().value.expires_at.is_some());
        Ok(())
    });
}

#[test]
fn without_paxos_a_retried_completion_replaces_no_later_object() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let (client, mut replaced) = (net.client().await?.in_keyspace("off"), 0);
        let settings =
            KeyspaceSettings::default().regions(RegionSettings::default().serial(Serial::Off));
        client.create_keyspace_with("off", &settings).await?;
        for millis in 0.. {
            let key = millis.to_string();
            let (upload, request) = prepare(&client, &key).await?;
            let completing = timeout(Duration::from_millis(millis), upload.complete(&request));
            if completing.await.is_ok() {
                break;
            }
            net.sleep(Duration::from_millis(100)).await;
            let is_replaced = client.get(&key).await?.is_some();
            if is_replaced {
                client.put(&key, "newer").await?;
            }
            upload.complete(&request).await?;
            let expected = if is_replaced { "newer" } else { "onetwo" };
            assert_eq!(client.get(&key).text().await?.as_deref(), Some(expected));
            replaced += u32::from(is_replaced);
        }
        assert!(replaced > 0);
        Ok(())
    });
}

#[test]
fn without_paxos_no_object_appears_after_an_abort() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?.in_keyspace("off");
        let settings =
            KeyspaceSettings::default().regions(RegionSettings::default().serial(Serial::Off));
        client.create_keyspace_with("off", &settings).await?;
        for millis in 0.. {
            let key = millis.to_string();
            let (upload, request) = prepare(&client, &key).await?;
            let mut completing = upload.complete(&request);
            if timeout(Duration::from_millis(millis), &mut completing)
                .await
                .is_ok()
            {
                break;
            }
            let (aborted, _) = (upload.abort().await, completing.await);
            assert!(
                aborted.is_err() || client.get(&key).await?.is_none(),
                "{millis}"
            );
        }
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn parts_are_listed_until_they_are_gone() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let bucket = Bucket::new(&client, None);
        for turn in 0..120 {
            let (upload, request) = prepare(&client, "k").await?;
            let work = async {
                if turn % 2 == 0 {
                    return upload.abort().await;
                }
                upload.complete(&request).await?;
                upload.clean_up(&request).await
            };
            let _ = timeout(Duration::from_millis(turn), work).await;
            net.sleep(Duration::from_millis(100)).await;
            let listing = Listing {
                limit: 9,
                ..Listing::default()
            };
            for (key, id) in bucket.uploads(listing, "", "").await?.items {
                let _ = bucket.upload(&key, &id.to_string())?.abort().await;
            }
            let parts = client.scan().prefix([Key::INTERNAL, b"p"].concat());
            assert_eq!(parts.count_keys().await?, 0, "{turn}");
        }
        Ok(())
    });
}

#[test]
fn a_retry_waits_for_a_slow_completion_which_stops_with_its_rights() {
    Cluster::new(3).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let (upload, request) = prepare(&client, "k").await?;
        let (revoked, same_parts) = prepare(&client, "revoked").await?;
        net.inject(
            Fault::slow_network(Duration::from_millis(150)).lasting(Duration::from_secs(99)),
        );
        let first = async {
            upload.complete(&request).await?;
            upload.clean_up(&request).await
        };
        let retry = async {
            net.sleep(Duration::from_millis(2_500)).await;
            upload
                .await_copy()
                .await
                .map(|()| client.get("k"))?
                .await
                .map_err(Error::from)
        };
        let (first, retry) = tokio::join!(first, retry);
        assert!(first.is_ok() && retry?.is_some());

        let mut bucket = Bucket::new(&client, None);
        let end = Instant::now() + Duration::from_millis(2_500);
        let refusal = Error::from(dunlin_front::refusal(Status::Forbidden, "revoked"));
        bucket.min_part_len = 3;
        bucket.guard_with(move || (Instant::now() < end).then_some(()).ok_or(refusal.clone()));
        let revoked = bucket.upload("revoked", &revoked.id.to_string())?;
        assert_eq!(
            revoked.complete(&same_parts).await.unwrap_err().code,
            Code::AccessDenied
        );
        assert_eq!(client.get("revoked").await?, None);
        Ok(())
    });
}

#[test]
fn an_upload_that_must_fail_is_refused_early() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        let client = net.client().await?;
        for (setting, code) in [
            (Setting::MaxValueLen(2_500), Code::EntityTooLarge),
            (Setting::MaxBytes(5_000), Code::QuotaExceeded),
        ] {
            let name = format!("{code:?}");
            client.create_keyspace(&name, &[setting]).await?;
            let bucket = Bucket::new(&client.in_keyspace(&name), None);
            let only_new = Conditions {
                if_none_match: Some("*".into()),
                version: None,
                ..Conditions::default()
            };
            let upload = bucket
                .create_upload("k", Attributes::default(), None, only_new)
                .await?;
            let part = |number| upload.put_part(number, Content::of_bytes(vec![0; 1_000].into()));
            let mut request = Completion::default();
            part(9).await?;
            part(9).await?;
            request.parts.push(ListedPart {
                number: 10,
                digests: part(10).await?,
            });
            assert_eq!(part(11).await.unwrap_err().code, code);
            // The condition of the creation holds for the completion.
            bucket.client.put("k", "first").await?;
            assert_eq!(
                upload.complete(&request).await.unwrap_err().code,
                Code::PreconditionFailed
            );
        }
        Ok(())
    });
}

#[test]
fn older_nodes_get_no_internal_keys() {
    Cluster::new(1).version(2).seeds(0..1).run(async |net| {
        assert_eq!(
            prepare(&net.client().await?, "k").await.unwrap_err().code,
            Code::NotImplemented
        );
        Ok(())
    });
}
