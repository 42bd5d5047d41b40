//! Tests of the client with simple nodes that a closure controls.

mod changes;
mod cluster;
mod doubt;
mod large;
mod scans;

use std::future::IntoFuture;
use std::time::Duration;

use bytes::Bytes;
use cluster::{Cluster, Reaction};
use dunlin_client::{
    Client, ConnectError, Credentials, Error, InDoubt, Json, Options, Settled, Status, ValueError,
};
use dunlin_protocol::message::{ClientRequest, EntryView, ReplyBody, ScanCursor, ScanPage};
use dunlin_protocol::{
    Action, ClusterId, Content, Key, Millis, NodeId, Operation, Outcome, PartitionId, Stamp,
};

fn outcome(status: Status) -> Reaction {
    Reaction::Answer(ReplyBody::Outcome(Outcome::of(status)))
}

fn operation(request: &ClientRequest) -> &Operation {
    match request {
        ClientRequest::Operate(operation) => operation,
        other => panic!("{other:?} instead of an operation"),
    }
}

#[tokio::test]
async fn requests_are_answered_by_number_and_routed_by_key() {
    let cluster = Cluster::start(3, |_, _, request| {
        let operation = operation(request);
        let value = Content::value(operation.key.to_bytes());
        let version = Stamp::from_bits(7);
        Reaction::Answer(ReplyBody::Outcome(Outcome {
            content: Some(value),
            version,
            ..Outcome::of(Status::Ok)
        }))
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    let gets: Vec<_> = (0..200)
        .map(|i| tokio::spawn(client.get(format!("key {i}")).into_future()))
        .collect();
    for (i, get) in gets.into_iter().enumerate() {
        let found = get
            .await
            .expect("no panic")
            .expect("answered")
            .expect("found");
        assert_eq!(
            found.value,
            format!("key {i}").as_bytes(),
            "each gets its own answer"
        );
    }
    for (node, request) in cluster.log() {
        let partition = cluster.topology.partitioning.partition(
            operation(&request).keyspace,
            operation(&request).key.as_bytes(),
        );
        let mut replicas = cluster
            .topology
            .holders(operation(&request).keyspace, partition)
            .expect("placed");
        assert!(replicas.any(|m| m.id == node));
    }
    client.close().await;
}

#[tokio::test]
async fn a_lost_connection_leads_to_another_node_under_the_same_id() {
    let cluster = Cluster::start(3, |attempt, _, _| match attempt {
        0 => Reaction::Drop,
        _ => outcome(Status::Ok),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    let written = client
        .put("k", "v")
        .if_absent()
        .await
        .expect("the second node answers");
    let log = cluster.log();
    let (first, second) = (operation(&log[0].1), operation(&log[1].1));
    assert_eq!(log.len(), 2);
    assert_ne!(log[0].0, log[1].0);
    assert_eq!((first.op_id, second.op_id), (written.op_id, written.op_id));
    assert!(!first.tried && second.tried);
}

#[tokio::test]
async fn a_silent_cluster_ends_indefinitely_and_with_the_id_for_a_query() {
    let cluster = Cluster::start(2, |_, _, _| Reaction::Silence);
    let client = Client::connect(cluster.options()).await.expect("connected");
    let error = client
        .put("k", "v")
        .timeout(Duration::from_millis(300))
        .await
        .expect_err("no answer");
    let Error::Indefinite(InDoubt {
        status, op_id, key, ..
    }) = error
    else {
        panic!("{error:?}")
    };
    assert_eq!((status, key.as_bytes()), (Status::Timeout, &b"k"[..]));
    assert!(
        cluster
            .log()
            .iter()
            .all(|(_, request)| operation(request).op_id == op_id)
    );
    assert!(!op_id.is_zero());
}

#[tokio::test]
async fn answers_become_results() {
    let cluster = Cluster::start(1, |_, _, request| match operation(request).key.as_bytes() {
        b"none" => outcome(Status::NotFound),
        b"taken" => Reaction::Answer(ReplyBody::Outcome(Outcome {
            version: Stamp::from_bits(5),
            ..Outcome::of(Status::PreconditionFailed)
        })),
        b"full" => outcome(Status::DiskFull),
        b"lost" => outcome(Status::OutcomeUnknown),
        b"never" => outcome(Status::NotApplied),
        _ => Reaction::Answer(ReplyBody::Outcome(Outcome {
            number: Some(3),
            ..Outcome::of(Status::Ok)
        })),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    assert_eq!(client.get("none").await, Ok(None));
    let taken = client.put("taken", "v").if_absent().await;
    assert_eq!(
        taken,
        Err(Error::Precondition {
            current: Stamp::from_bits(5),
            found: None
        })
    );
    let full = client.put("full", "v").await.expect_err("refused");
    assert!(full.status() == Status::DiskFull && !full.is_indefinite());
    assert!(
        client
            .increment("lost", 1)
            .await
            .expect_err("unknown")
            .is_indefinite()
    );
    assert_eq!(
        client.increment("n", 1).await.expect("applied").number,
        Some(3)
    );
    assert_eq!(
        client.outcome("never", Stamp::new(Millis(1), 0, 1)).await,
        Ok(None)
    );

    for (request, status) in [
        (client.put("", "v"), Status::InvalidKey),
        (client.put(vec![0; 4097], "v"), Status::InvalidKey),
        (
            client.put("k", "v").if_value(vec![0; 5 << 20]),
            Status::ValueTooLarge,
        ),
        (
            client.put("k", "v").attribute("a", "b".repeat(4097)),
            Status::InvalidArgument,
        ),
        (
            client.delete("k").ttl(Duration::from_secs(1)),
            Status::InvalidArgument,
        ),
        (
            client.in_keyspace("nowhere").delete("k"),
            Status::UnknownKeyspace,
        ),
    ] {
        assert_eq!(request.await.expect_err("refused").status(), status);
    }
}

#[tokio::test]
async fn a_scan_continues_by_its_cursor_over_empty_pages() {
    let cluster = Cluster::start(2, |_, _, request| {
        let ClientRequest::Scan(scan) = request else {
            panic!("{request:?} instead of a scan")
        };
        let at = scan.cursor.as_ref().map_or(0, |cursor| cursor.partition.0);
        let entry = |name: String| EntryView {
            key: Key::new(name).expect("a key"),
            version: Stamp::from_bits(1),
            expires_at: Millis::NONE,
            value_len: 1,
            content: Some(Content::value("v")),
        };
        let entries = if at % 2 == 0 {
            vec![entry(format!("{at}a")), entry(format!("{at}b"))]
        } else {
            Vec::new()
        };
        let next = (at < 4).then_some(ScanCursor {
            partition: PartitionId(at + 1),
            after: None,
        });
        Reaction::Answer(ReplyBody::Page(ScanPage {
            entries,
            next,
            seen: Stamp::ZERO,
        }))
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    for (limit, expected) in [
        (None, "0a 0b 2a 2b 4a 4b"),
        (Some(3), "0a 0b 2a"),
        (Some(0), ""),
    ] {
        let mut scan = client.scan();
        if let Some(limit) = limit {
            scan = scan.limit(limit);
        }
        let (mut pages, mut keys) = (scan.pages(), Vec::new());
        while let Some(entries) = pages.next().await.expect("a page") {
            assert!(!entries.is_empty());
            keys.extend(entries.into_iter().map(|entry| entry.key.to_string()));
        }
        assert_eq!(keys.join(" "), expected);
    }
}

#[tokio::test]
async fn what_is_no_node_of_the_cluster_is_refused_with_a_clear_error() {
    let cluster = Cluster::start(1, |_, _, _| outcome(Status::Ok));
    let other = Cluster::start(1, |_, _, _| outcome(Status::Ok));
    let quick = |options| Options {
        timeout: Duration::from_millis(300),
        ..options
    };
    let (own, foreign) = (cluster.options().credentials, other.options().credentials);
    let with = |credentials| Options {
        credentials,
        ..cluster.options()
    };
    let wrong_ca = with(Credentials {
        ca_pem: foreign.ca_pem.clone(),
        ..own.clone()
    });
    let wrong_certificate = with(Credentials {
        ca_pem: own.ca_pem.clone(),
        ..foreign
    });
    let wrong_cluster = Options {
        cluster: Some(ClusterId(99)),
        ..cluster.options()
    };
    let nobody = Options {
        contact_points: vec!["127.0.0.1:1".to_owned()],
        ..cluster.options()
    };
    let no_name = Options {
        contact_points: vec!["nonsense".to_owned()],
        ..cluster.options()
    };
    let no_ca = with(Credentials {
        ca_pem: "no certificate".to_owned(),
        ..own.clone()
    });
    let no_key = with(Credentials {
        key_pem: String::new(),
        ..own
    });
    let no_points = Options {
        contact_points: Vec::new(),
        ..cluster.options()
    };
    for (options, status) in [
        (wrong_ca, Status::Unauthenticated),
        (wrong_certificate, Status::Unauthenticated),
        (wrong_cluster, Status::ClusterMismatch),
        (nobody, Status::Connect),
        (no_name, Status::InvalidArgument),
        (no_ca, Status::InvalidConfig),
        (no_key, Status::InvalidConfig),
        (no_points, Status::InvalidArgument),
    ] {
        let error: ConnectError = Client::connect(quick(options)).await.expect_err("refused");
        assert_eq!(error.status(), status, "{error}");
    }
    // One good contact point among bad ones is enough.
    let mut options = cluster.options();
    options.contact_points.insert(0, "127.0.0.1:1".to_owned());
    Client::connect(options).await.expect("connected");
}

#[tokio::test]
async fn garbage_is_a_lost_connection_and_no_panic() {
    let cluster = Cluster::start(2, |attempt, _, _| match attempt {
        0 => Reaction::Bytes(Bytes::from_static(&[0xff; 64])),
        1 => Reaction::Answer(ReplyBody::Page(ScanPage {
            entries: Vec::new(),
            next: None,
            seen: Stamp::ZERO,
        })),
        _ => outcome(Status::NotFound),
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    assert_eq!(client.get("k").await, Ok(None));
    assert_eq!(cluster.log().len(), 3);
}

#[tokio::test]
async fn a_newer_topology_is_followed() {
    let cluster = Cluster::start(3, |attempt, _, _| {
        if attempt == 0 {
            outcome(Status::StaleEpoch)
        } else {
            outcome(Status::Ok)
        }
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    cluster.next_epoch();
    let before = client.topology().epoch;
    client.put("k", "v").await.expect("written");
    assert_eq!(client.topology().epoch.0, before.0 + 1);
    let log = cluster.log();
    assert_eq!(operation(&log[1].1).epoch, client.topology().epoch);
    assert!(
        matches!(operation(&log[1].1).action, Action::Write { .. }) && !operation(&log[1].1).tried
    );
    assert_ne!(log[0].0, NodeId(0));
}

#[tokio::test]
async fn a_read_without_an_answer_does_not_speak_of_writes() {
    let cluster = Cluster::start(1, |_, _, _| Reaction::Silence);
    let client = Client::connect(cluster.options()).await.expect("connected");
    let short = Duration::from_millis(100);
    let got = client.get("k").timeout(short).await.map(|_| ());
    let scanned = client
        .scan()
        .timeout(short)
        .pages()
        .next()
        .await
        .map(|_| ());
    let old = Stamp::new(Millis(1), 0, 1);
    let asked = client.outcome("k", old).timeout(short).await.map(|_| ());
    for ended in [got, scanned, asked] {
        let error = ended.expect_err("no answer");
        assert!(matches!(error, Error::TimedOut { .. }), "{error:?}");
        assert!(error.status() == Status::ReadTimeout && !error.is_indefinite());
        let text = error.to_string();
        assert!(
            text.contains("Nothing was changed") && !text.contains("write"),
            "{text}"
        );
    }
}

#[tokio::test]
async fn values_of_another_type_are_errors_of_their_own() {
    let cluster = Cluster::start(1, |_, _, _| {
        Reaction::Answer(ReplyBody::Outcome(Outcome {
            content: Some(Content::value(&b"\xff"[..])),
            ..Outcome::of(Status::Ok)
        }))
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    assert_eq!(
        client.get("k").text().await,
        Err(Error::Value(ValueError::Text))
    );
    let number = client.get("k").number().await.expect_err("no number");
    assert_eq!(number.status(), Status::NotANumber);
    let text = client.get("k").head_only().text().await;
    assert_eq!(text, Err(Error::Value(ValueError::Text)));
    let asked = operation(&cluster.log()[2].1).action.clone();
    assert_eq!(asked, Action::Read { value: true }, "nothing is no text");
    let json = client.get("k").json::<u8>().await.expect_err("no JSON");
    assert!(
        matches!(json, Error::Value(ValueError::Json(_))),
        "{json:?}"
    );
    // What cannot be written is not sent.
    let sent = cluster.log().len();
    let keys = std::collections::BTreeMap::from([((1, 2), 3)]);
    let put = client.put("k", Json(keys)).await.expect_err("no JSON");
    assert!(
        matches!(put, Error::Value(ValueError::Unwritable(_))),
        "{put:?}"
    );
    assert_eq!(cluster.log().len(), sent);
}

#[tokio::test]
async fn many_requests_run_at_the_same_time_and_answer_in_order() {
    let cluster = Cluster::start(3, |_, _, request| {
        let operation = operation(request);
        match operation.key.as_bytes() {
            b"7" => outcome(Status::DiskFull),
            key => Reaction::Answer(ReplyBody::Outcome(Outcome {
                content: Some(Content::value(key.to_vec())),
                ..Outcome::of(Status::Ok)
            })),
        }
    });
    let client = Client::connect(cluster.options()).await.expect("connected");
    let found = client.get_many(100..400).await.expect("answered");
    let numbers = found.iter().flatten().map(|found| found.number());
    assert_eq!(
        numbers.collect::<Result<Vec<_>, _>>(),
        Ok((100..400).collect())
    );

    let results = client.write_many((0..10).map(|i| client.put(i, "v"))).await;
    for (i, result) in results.iter().enumerate() {
        assert_eq!(result.is_err(), i == 7, "only one write fails: {result:?}");
    }
    assert!(client.get_many([1, 7, 8]).await.is_err());

    // Keys are taken from the iterator as they are needed.
    let taken = std::sync::atomic::AtomicUsize::new(0);
    let keys = (0..).inspect(|_| {
        taken.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
    });
    let mut endless = client.get_many(keys);
    assert!(endless.next().await.expect("one more").is_ok());
    drop(endless);
    assert!(taken.into_inner() <= 64, "memory stays bounded");
}

#[tokio::test]
async fn a_scan_ends_after_an_error() {
    let cluster = Cluster::start(1, |_, _, _| outcome(Status::UnknownKeyspace));
    let client = Client::connect(cluster.options()).await.expect("connected");
    let mut scan = client.scan();
    let error = scan.next().await.expect("an error").expect_err("refused");
    assert_eq!(error.status(), Status::UnknownKeyspace);
    assert!(scan.next().await.is_none(), "no loop spins for ever");
}

#[tokio::test]
async fn nothing_shows_a_private_key() {
    let cluster = Cluster::start(1, |_, _, _| outcome(Status::NotFound));
    let options = cluster.options();
    let client = Client::connect(options.clone()).await.expect("connected");
    for text in [
        format!("{options:?}"),
        format!("{client:?}"),
        format!("{:?}", client.get("k")),
        format!("{:?}", client.scan().pages()),
    ] {
        assert!(!text.contains("PRIVATE KEY"), "{text}");
    }
}

#[test]
fn a_client_works_on_every_runtime_and_its_futures_can_be_sent() {
    fn sent<T: Send>(future: T) -> T {
        future
    }
    use tokio::runtime::Builder;
    for mut runtime in [Builder::new_current_thread(), Builder::new_multi_thread()] {
        let runtime = runtime.enable_all().build().expect("a runtime");
        runtime.block_on(sent(async {
            let cluster = Cluster::start(1, |_, _, _| outcome(Status::NotFound));
            let client = sent(Client::connect(cluster.options()))
                .await
                .expect("connected");
            assert_eq!(sent(client.get("k").text()).await, Ok(None));
            assert_eq!(
                sent(client.get_many(["k"]).into_future()).await,
                Ok(vec![None])
            );
            let settled = sent(client.put("k", "v").settle()).await;
            assert!(matches!(settled, Settled::NotApplied(_)), "{settled:?}");
            let kept = client
                .update("k", |none: Option<String>| none)
                .into_future();
            assert_eq!(sent(kept).await.expect("read").written, None);
            sent(client.scan().next()).await;
            sent(client.close()).await;
        }));
    }
}

#[tokio::test]
async fn a_node_that_refuses_everything_gets_only_probes() {
    for status in [Status::Overloaded, Status::StorageFailed] {
        let cluster = Cluster::start(3, move |_, node, _| match node {
            NodeId(1) => outcome(status),
            _ => outcome(Status::NotFound),
        });
        let client = Client::connect(cluster.options()).await.expect("connected");
        let avoiding = async {
            while !client.avoided_nodes().contains(&NodeId(1)) {
                client.get("k").await.expect("another node answers");
            }
        };
        let avoided = tokio::time::timeout(Duration::from_secs(20), avoiding).await;
        avoided.expect("the node is avoided");
        for _ in 0..30 {
            client.get("later").await.expect("answered");
        }
        let mut refused = cluster.log().into_iter().filter(|it| it.0 == NodeId(1));
        assert!(refused.all(|(_, request)| operation(&request).key.as_bytes() != b"later"));
    }
}
