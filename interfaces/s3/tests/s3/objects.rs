//! Conditional writes.

use std::time::Duration;

use dunlin_client::{Attributes, Consistency, KeyspaceSettings, RegionSettings, Serial};
use dunlin_s3::store::{Bucket, Conditions, Content, Listing};
use dunlin_s3::{Code, Error};
use dunlin_sim::Cluster;

pub(crate) async fn put(
    bucket: &Bucket,
    key: &str,
    value: &str,
    if_match: Option<&str>,
) -> Result<String, Error> {
    let conditions = Conditions {
        if_match: if_match.map(Into::into),
        if_none_match: None,
        version: None,
    };
    let content = Content::of_bytes(value.to_owned().into());
    Ok(bucket
        .put(key, content, Attributes::default(), &conditions)
        .await?
        .etag)
}

#[test]
fn if_match_loses_no_update() {
    Cluster::new(3).seeds(0..2).run(async |net| {
        let client = net.client().await?;
        put(&Bucket::new(&client, None), "n", "0", None).await?;
        let writers = net.spawn_each(6, |_| {
            let net = net.clone();
            async move {
                // Conditions are serial at any level.
                let bucket = Bucket::new(&net.client().await?, Some("one".parse()?));
                loop {
                    let object = bucket.get("n").await?.ok_or("it is missing")?;
                    let count: u32 = str::from_utf8(&object.value.into_bytes().await?)?.parse()?;
                    match put(
                        &bucket,
                        "n",
                        &(count + 1).to_string(),
                        Some(&object.digests.etag),
                    )
                    .await
                    {
                        Ok(_) => return Ok::<_, dunlin_sim::Error>(()),
                        Err(error) => assert_eq!(error.code, Code::PreconditionFailed),
                    }
                }
            }
        });
        writers.join().await?;
        assert_eq!(client.get("n").number().await?, Some(6));
        Ok(())
    });
}

#[test]
fn an_etag_does_not_outlive_its_value() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        let bucket = Bucket::new(&net.client().await?, None);
        assert_eq!(
            put(&bucket, "n", "1", Some("*")).await.unwrap_err().code,
            Code::NoSuchKey
        );
        let etag = put(&bucket, "n", "1", None).await?;
        assert_eq!(etag, "c4ca4238a0b923820dcc509a6f75849b");
        bucket.client.increment("n", 1).await?;
        assert_eq!(
            put(&bucket, "n", "x", Some(&etag)).await.unwrap_err().code,
            Code::PreconditionFailed
        );
        let etag = bucket.get("n").await?.unwrap().digests.etag;
        assert!(etag.ends_with("-1"));
        let listing = Listing {
            limit: 1,
            ..Listing::default()
        };
        let listed = async || {
            bucket
                .list(&listing)
                .await
                .unwrap()
                .items
                .remove(0)
                .1
                .digests
                .etag
        };
        assert_eq!(listed().await, etag);
        // Editors keep the attributes, in single writes, batches and uploads.
        for (len, is_batch) in [(1, false), (1, true), (300_000, false)] {
            let etag = put(&bucket, "n", &"x".repeat(len), None).await?;
            let (name, digests) = bucket
                .client
                .get("n")
                .await?
                .unwrap()
                .attributes
                .0
                .remove(0);
            for (text, is_kept) in [("x", true), ("y", false)] {
                let write = bucket
                    .client
                    .put("n", text.repeat(len))
                    .attribute(&name, &digests);
                if is_batch {
                    let other = bucket.client.put("other", "");
                    bucket.client.write_many([write, other]).await.remove(0)?;
                } else {
                    write.await?;
                }
                assert_eq!(listed().await == etag, is_kept, "{len} {is_batch}");
                assert_eq!(listed().await, bucket.get("n").await?.unwrap().digests.etag);
            }
        }
        Ok(())
    });
}

#[test]
fn a_keyspace_without_paxos_refuses_only_conditions() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let client = net.client().await?.in_keyspace("off");
        let settings =
            KeyspaceSettings::default().regions(RegionSettings::default().serial(Serial::Off));
        client.create_keyspace_with("off", &settings).await?;
        let bucket = Bucket::new(&client, None);
        assert!(bucket.is_empty().await?);
        let etag = put(&bucket, "a", "1", None).await?;
        assert_eq!(
            put(&bucket, "a", "2", Some(&etag)).await.unwrap_err().code,
            Code::NotImplemented
        );
        let (upload, request) = crate::uploads::prepare(&client, "b").await?;
        assert_eq!(
            upload.complete(&request).await?,
            upload.complete(&request).await?
        );
        assert!(!bucket.is_empty().await?);
        Ok(())
    });
}

#[test]
fn a_copy_reads_its_source_as_strongly_as_it_writes() {
    let cluster = Cluster::new(3).regions(["eu-west-1", "ap-southeast-1"]);
    cluster.steady().seeds(0..1).run(async |net| {
        let (eu, far) = ("eu-west-1", "ap-southeast-1");
        let regions = RegionSettings::default().serial(Serial::Off);
        let regions = regions.replicas_in(eu, 2).replicas_in(far, 1);
        let settings = KeyspaceSettings::default().regions(regions);
        let settings = settings.read_level(Consistency::LocalOne);
        let near = net.client_in(eu).await?.in_keyspace("off");
        near.create_keyspace_with("off", &settings).await?;
        net.sleep(Duration::from_secs(5)).await;
        let bucket = Bucket::new(&net.client_in(far).await?.in_keyspace("off"), None);
        near.put("k", "crosses the WAN").await?;
        assert!(bucket.get("k").await?.is_none());
        assert!(bucket.source("k").await?.is_some());
        Ok(())
    });
}

#[test]
fn a_version_guards_what_an_etag_cannot() {
    Cluster::new(1).steady().seeds(0..1).run(async |net| {
        let bucket = Bucket::new(&net.client().await?, None);
        let etag = put(&bucket, "k", "same", None).await?;
        let conditions = Conditions {
            if_match: Some(etag),
            if_none_match: None,
            version: bucket.get("k").await?.map(|it| it.value.version),
        };
        put(&bucket, "k", "same", None).await?;
        let content = Content::of_bytes("same".into());
        let copied = bucket.put("k", content, Attributes::default(), &conditions);
        assert!(
            copied
                .await
                .is_err_and(|it| it.code == Code::PreconditionFailed)
        );
        Ok(())
    });
}

#[test]
fn new_metadata_keeps_the_type_of_a_redis_collection() {
    Cluster::new(1).steady().seeds(0..1).run(async |net| {
        let client = net.client().await?;
        let put = client.put("k", "members").attribute("old", "1");
        put.attribute("redis-type", "set").await?;
        let object = Bucket::new(&client, None).get("k").await?.expect("stored");
        let metadata = object.with_type(Attributes::default());
        assert_eq!(metadata.0, [("redis-type".to_owned(), "set".to_owned())]);
        Ok(())
    });
}
