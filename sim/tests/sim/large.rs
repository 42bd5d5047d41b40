//! Large values, which clients cut into chunks.

use std::future::IntoFuture;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use dunlin_client::{
    Attributes, Client, Consistency, Error, Level, Options, Setting, Settled, Status,
};
use dunlin_sim::history::Session;
use dunlin_sim::invariants::Linearizable;
use dunlin_sim::{Cluster, Fault, Faults, History, Local, Net, Result};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};

/// The length of the chunks in these tests.
const CHUNK: usize = 1 << 10;

/// Returns a value that has no two equal chunks.
fn value(len: usize) -> Vec<u8> {
    let word = |at: usize| (at as u32).to_le_bytes();
    (0..len).map(|at| word(at / 4 + len)[at % 4]).collect()
}

async fn client(cluster: &Local) -> Client {
    let options = Options {
        chunk_len: CHUNK as u32,
        max_get_len: 20 * CHUNK as u64,
        ..cluster.options()
    };
    Client::connect(options).await.expect("it answers")
}

/// A source that gives a few bytes at a time, and then fails.
struct Failing<'a>(&'a [u8]);

impl AsyncRead for Failing<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_empty() {
            return Poll::Ready(Err(io::Error::other("the disk is gone")));
        }
        let len = self.0.len().min(700);
        Pin::new(&mut (&mut self.0).take(len as u64)).poll_read(context, buffer)
    }
}

#[tokio::test]
async fn values_of_every_length_come_back() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let client = client(&cluster).await;
    for len in [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, 9 * CHUNK + 5] {
        let value = value(len);
        let written = client.put("whole", &value).await.expect("stored");
        let source = client.put_stream("pieces", &value[..]).len(len as u64);
        let uploaded = source.attribute("a", "b").await.expect("stored");
        assert_eq!(uploaded.len, len as u64);

        let found = client.get("whole").await.expect("read").expect("found");
        assert!(
            found.value == value && found.version == written.version,
            "{len}"
        );
        let found = client.get("pieces").await.expect("read").expect("found");
        let attributes = Attributes(vec![("a".to_owned(), "b".to_owned())]);
        assert!(
            found.value == value && found.attributes == attributes,
            "{len}"
        );

        let mut stream = client
            .get_stream("pieces")
            .await
            .expect("read")
            .expect("found");
        assert_eq!((stream.len, stream.hash), (uploaded.len, uploaded.hash));
        assert_eq!(stream.version, uploaded.written.version);
        let mut read = Vec::new();
        stream.read_to_end(&mut read).await.expect("all of it");
        assert!(read == value, "{len}");
    }
}

#[tokio::test]
async fn a_range_has_the_bytes_that_were_asked_for() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let client = client(&cluster).await;
    let value = value(3 * CHUNK + 10);
    for key_value in [&value[..100], &value] {
        client.put("k", key_value).await.expect("stored");
        let len = key_value.len();
        for (start, end) in [
            (0, 0),
            (0, 1),
            (5, 90),
            (1000, 1100),
            (CHUNK, 2 * CHUNK),
            (7, 9999),
            (9999, 10_000),
            (9, 3),
        ] {
            let stream = client.get_stream("k").await.expect("read").expect("found");
            let part = stream
                .range(start as u64..end as u64)
                .into_bytes()
                .await
                .expect("read");
            let expected = key_value.get(start..end.min(len)).unwrap_or_default();
            assert!(part == expected, "{start}..{end} of {len}");
        }
    }
}

#[tokio::test]
async fn a_source_that_fails_changes_nothing() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let client = client(&cluster).await;
    client.put("k", "old").await.expect("stored");
    let value = value(5 * CHUNK + 5);
    let failed = client
        .put_stream("k", Failing(&value))
        .await
        .expect_err("the source failed");
    assert!(
        failed.reason.to_string().contains("the disk is gone"),
        "{failed}"
    );
    for len in [value.len() - 1, value.len() + 1, 5 * CHUNK, 6 * CHUNK] {
        let put = client.put_stream("k", &value[..]).len(len as u64);
        let refused = put.await.expect_err("another length");
        assert_eq!(
            refused.reason.status(),
            Status::InvalidArgument,
            "{refused}"
        );
    }
    assert_eq!(client.get("k").text().await, Ok(Some("old".to_owned())));

    // What has arrived is not sent again.
    let resumed = client.put_stream("k", &value[..]).resume(failed.upload);
    let uploaded = resumed.await.expect("the rest arrives");
    let found = client.get("k").await.expect("read").expect("found");
    assert!(found.value == value && found.version == uploaded.written.version);
}

#[tokio::test]
async fn large_values_are_compared_and_set() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let client = client(&cluster).await;
    let (first, second) = (value(2 * CHUNK), value(3 * CHUNK));
    client
        .put_stream("k", &first[..])
        .if_absent()
        .await
        .expect("there was none");
    let refused = client.put("k", &second).if_absent().return_current().await;
    let Err(Error::Precondition {
        found: Some(found), ..
    }) = refused
    else {
        panic!("{refused:?}")
    };
    assert!(found.value == first);
    client
        .put("k", &second)
        .if_value(&first)
        .await
        .expect("it has this value");
    let updated = client.update("k", |old: Option<Vec<u8>>| {
        assert!(old.as_ref() == Some(&second));
        Some([old.unwrap_or_default(), first.clone()].concat())
    });
    updated.await.expect("nobody else writes");
    let found = client.get("k").await.expect("read").expect("found");
    assert!(found.value == [second, first].concat());
}

#[tokio::test]
async fn get_names_what_reads_a_value_that_is_too_large() {
    dunlin_tidy::deadline();
    let cluster = Local::start(3).expect("it starts");
    let client = client(&cluster).await;
    client
        .put("k", value(20 * CHUNK + 1))
        .await
        .expect("stored");
    let refused = client.get("k").await.expect_err("too large");
    assert_eq!(refused.status(), Status::InvalidArgument);
    assert!(refused.to_string().contains("get_stream"), "{refused}");
    client.delete("k").await.expect("deleted");
    assert!(client.get_stream("k").await.expect("read").is_none());
}

/// Returns a value of several chunks that begins with a name.
fn named(name: &str) -> Vec<u8> {
    let len = CHUNK + name.bytes().map(usize::from).sum::<usize>() * 7 % (5 * CHUNK);
    let lines = (0..).flat_map(|line| format!("{name}\n{line} ").into_bytes());
    lines.take(len).collect()
}

/// Returns the name that a value begins with. The rest must be that of the same value.
fn name_of(value: &[u8]) -> String {
    let name = value
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    let name = String::from_utf8_lossy(name).into_owned();
    assert!(
        value == named(&name),
        "the value of {name} is mixed with another one"
    );
    name
}

/// Makes one call of a random kind, and notes what the client said about it.
async fn call(net: &Net, client: &Client, user: &Session<String>, name: String) -> Result {
    let key = format!("key {}", net.random() % 3);
    let value = named(&name);
    match net.random() % 6 {
        0..3 => {
            let pending = user.read(&key);
            let found = client.get_stream(&key).consistency(Level::Serial).await;
            // The network may fail before the value is found, or in the middle of it.
            if let Ok(None) = found {
                pending.returned(None);
            } else if let Ok(Some(found)) = found
                && let Ok(bytes) = found.into_bytes().await
            {
                pending.returned(Some(name_of(&bytes)));
            }
        }
        3 => {
            let pending = user.compare_and_set(&key, None, Some(name));
            let put = client.put_stream(&key, &value[..]).if_absent();
            match put.settle().await {
                Settled::Applied(_) => pending.done(),
                Settled::NotApplied(Error::Precondition { .. }) => pending.refused(),
                Settled::NotApplied(_) => pending.failed(),
                Settled::Unknowable(_) => pending.unknown(),
            }
        }
        kind => {
            let (pending, write) = match kind {
                4 => (user.delete(&key), client.delete(&key)),
                _ => (user.write(&key, name), client.put(&key, value)),
            };
            match write.consistency(Level::Serial).settle().await {
                Settled::Applied(_) => pending.done(),
                Settled::NotApplied(_) => pending.failed(),
                Settled::Unknowable(_) => pending.unknown(),
            }
        }
    }
    Ok(())
}

#[test]
#[ignore = "long"]
fn large_values_are_linearizable_under_faults() {
    let cluster = Cluster::new(5).seeds(0..2).faults(Faults::random());
    cluster.run(async |net| {
        let history = History::new();
        let users = net.spawn_each(5, |task| {
            let (net, user) = (net.clone(), history.client(task));
            async move {
                let client = loop {
                    let small = |options: &mut Options| options.chunk_len = CHUNK as u32;
                    if let Ok(client) = net.client_with(small).await {
                        break client;
                    }
                };
                for round in 0..15 {
                    call(&net, &client, &user, format!("{task}.{round}")).await?;
                    net.sleep(Duration::from_millis(net.random() % 500)).await;
                }
                Ok::<_, dunlin_sim::Error>(())
            }
        });
        users.join().await?;
        net.healed().await;
        let (client, last) = (net.client().await?, history.client("last"));
        for key in (0..3).map(|key| format!("key {key}")) {
            let pending = last.read(&key);
            let found = client.get(&key).consistency(Level::Serial).await?;
            pending.returned(found.map(|found| name_of(&found.value)));
        }
        history.check(Linearizable)?;
        Ok(())
    });
}

#[test]
#[ignore = "long"]
fn a_crash_in_the_middle_ends_neither_an_upload_nor_a_download() {
    Cluster::new(3).seeds(0..3).run(async |net| {
        let client = net
            .client_with(|options| options.chunk_len = CHUNK as u32)
            .await?;
        let value = value(40 * CHUNK);
        for node in 1..=3 {
            let crash = async {
                net.sleep(Duration::from_millis(5)).await;
                net.crash(node);
            };
            let put = client.put_stream("k", &value[..]).into_future();
            let (uploaded, ()) = tokio::join!(put, crash);
            uploaded?;
            net.restart(node);
            net.healed().await;

            let mut found = client.get_stream("k").await?.ok_or("it has a value")?;
            let mut read = vec![0; value.len() / 2];
            found.read_exact(&mut read).await?;
            net.crash(node);
            found.read_to_end(&mut read).await?;
            assert!(read == value);
            net.restart(node);
            net.healed().await;
        }
        Ok(())
    });
}

#[test]
fn a_stalled_download_keeps_a_deleted_value_beyond_the_quota() {
    Cluster::new(3).seeds(0..1).run(async |net| {
        let small = |options: &mut Options| options.chunk_len = CHUNK as u32;
        let (client, value) = (net.client_with(small).await?, value(8 * CHUNK));
        client.put_stream("k", &value[..]).await?;
        let found = client.get_stream("k").await?.ok_or("it has a value")?;
        client.delete("k").await?;
        let quota = [Setting::MaxBytes(1_000)];
        client.alter_keyspace("default", &quota).await?;
        net.sleep(Duration::from_secs(60)).await;
        net.crash(1);
        assert!(found.into_bytes().await? == value);
        Ok(())
    });
}

#[test]
fn records_of_the_cluster_may_be_longer_than_the_chunks_of_their_client() {
    Cluster::new(1).seeds(0..1).run(async |net| {
        let client = net
            .client_with(|it| it.chunk_len = 1 << 10)
            .await?
            .in_keyspace("system");
        let (key, record) = (dunlin_protocol::system::RESTORES, vec![0_u8; 3_000]);
        client.put(key, record.clone()).await?;
        assert_eq!(client.get(key).await?.expect("it was stored").value, record);
        Ok(())
    });
}

#[test]
fn a_put_waits_for_a_replica_that_fetches_its_chunks() {
    for (level, hangs) in [
        (Level::Quorum, false),
        (Level::Serial, false),
        (Level::Quorum, true),
    ] {
        Cluster::new(3).steady().seeds(0..1).run(async move |net| {
            let (client, second) = (net.client().await?, Duration::from_secs(1));
            let (mut sink, source) = tokio::io::duplex(1 << 20);
            net.crash(3);
            let feeding = async {
                sink.write_all(&value(24 << 20)).await.expect("it is read");
                net.sleep(5 * second).await;
                net.limit_throughput(4 << 20);
                net.restart(3);
                net.sleep(2 * second).await;
                if hangs {
                    net.inject(Fault::slow_disk(2, 100 * second).lasting(100 * second));
                } else {
                    net.crash(2);
                }
                drop(sink);
                net.elapsed()
            };
            let put = client.put_stream("k", source);
            let put = put.consistency(Consistency::from(level));
            let (stored, fed) = tokio::join!(put.timeout(5 * second).into_future(), feeding);
            stored.map_err(|it| it.reason)?;
            assert!(net.elapsed() > fed + 5 * second, "node 3 had the chunks");
            Ok(())
        });
    }
}
