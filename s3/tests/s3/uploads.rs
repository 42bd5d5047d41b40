//! Multipart uploads.

use std::time::Duration;

use dunlin_client::{Attributes, Client, Key, WatchEvent};
use dunlin_s3::store::{Bucket, Completion, Content, ListedPart, Listing, Upload};
use dunlin_s3::{Code, Error};
use dunlin_sim::Cluster;
use tokio::time::timeout;

/// Uploads the two parts of `onetwo`.
pub(crate) async fn prepare(client: &Client, key: &str) -> Result<(Upload, Completion), Error> {
    let mut bucket = Bucket::new(client, None);
    bucket.min_part_len = 3;
    let upload = bucket
        .create_upload(key, Attributes::default(), None)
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
fn older_nodes_get_no_internal_keys() {
    Cluster::new(1).version(2).seeds(0..1).run(async |net| {
        assert_eq!(
            prepare(&net.client().await?, "k").await.unwrap_err().code,
            Code::NotImplemented
        );
        Ok(())
    });
}
