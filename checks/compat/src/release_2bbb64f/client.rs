//! An application that calls what `dunlin-client` offers.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::load::{Failed, Load, Plan, Request, Store, Workload};
use dunlin_client::{
    Change, Client, Condition, ConnectError, Context, Credentials, Error, FromBytes, Get, GetMany,
    GetStream, Health, IntoBytes, Json, Key, KeyPrefix, KeyspaceId, Level, NodeId, Observer, OpId,
    Operation, Options, Outcome, OutcomeQuery, Pages, Pointer, PutStream, ResponseFuture, Scan,
    ScanRequest, Setting, Settled, Stamp, Status, Update, ValueError, Write, WriteMany, Written,
};
use dunlin_sim::{Cluster, Faults, Result};

const MINUTE: Duration = Duration::from_secs(60);

/// Implements all that the trait demands, so it may not demand more.
#[derive(Debug, Default)]
struct Counting(AtomicU64);

impl Observer for Counting {
    fn began(&self, _: &Operation) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
    fn ended(&self, _: u64, _: OpId, _: &Outcome) {}
    fn page_began(&self, _: &ScanRequest) -> u64 {
        0
    }
    fn page_ended(&self, _: u64, _: Result<usize, &Error>) {}
}

#[derive(Clone, PartialEq, Debug)]
struct Flag(bool);

impl IntoBytes for Flag {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        Ok(vec![u8::from(self.0)].into())
    }
}

impl FromBytes for Flag {
    fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError> {
        Ok(Self(bytes[..] == [1]))
    }
}

#[derive(Clone)]
struct Nowhere;

impl Store for Nowhere {
    fn send(&self, _: Request) -> impl Future<Output = Result<Stamp, Failed>> + Send {
        std::future::ready(Ok(Stamp::ZERO))
    }
}

async fn single_keys(client: &Client) -> Result {
    let put: Write = client.put("a", "1").level(Level::All).timeout(MINUTE);
    let put: ResponseFuture<Written> = put.ttl(MINUTE).attribute("type", "text").into_future();
    let version = put.await?.version;
    let get: Get = client.get("a").level(Level::Two).timeout(MINUTE);
    let found = get.await?.ok_or("absent")?;
    assert_eq!((found.text()?, found.number()?), ("1", 1));
    assert_eq!(found.version, version);
    let (head, receipt) = client.get("a").head_only().with_receipt().await;
    assert!(head?.is_some() && receipt.is_some());

    client.put("a", 2).if_version(version).await?;
    client.put("a", 3).if_value("2").if_present().await?;
    client.put("a", 4).if_greater().await?;
    client.put("a", 3).if_less().await?;
    client.put("a", "5").if_after().await?;
    client.put("a", "4").if_before().await?;
    let refused = client.put("a", 9).if_absent().return_current().await;
    let refused = refused.expect_err("it has a value");
    assert_eq!(refused.status(), Status::PreconditionFailed);
    assert!(!refused.is_indefinite());

    let op_id = client.draw_op_id();
    let add = client.increment("a", 1).at_least(0).at_most(9).op_id(op_id);
    let written = add.ttl_if_new(MINUTE).await?;
    assert_eq!(written.number, Some(5));
    let query: OutcomeQuery = client.outcome("a", op_id).timeout(MINUTE);
    assert_eq!(query.await?, Some(written.version));
    let append = client.append("a", "0").max_len(9).with_receipt();
    append.await.0?;
    assert_eq!(client.get("a").number().await?, Some(50));
    client.expire("a", MINUTE).await?;
    let delete = client.delete("a").condition(Condition::Present);
    assert!(matches!(delete.settle().await, Settled::Applied(_)));
    assert_eq!(client.get("a").text().await?, None);

    client.put("json", Json(vec![1, 2])).await?;
    assert_eq!(client.get("json").json().await?, Some(vec![1, 2]));
    let update: Update<'_, Flag> = client.update("flag", |_| Some(Flag(true)));
    let updated = update.ttl(MINUTE).timeout(MINUTE).await?;
    assert_eq!(updated.value, Some(Flag(true)));
    Ok(())
}

async fn many_keys(client: &Client) -> Result {
    let writes: WriteMany<'_> = client.write_many(["k1", "k2"].map(|key| client.put(key, key)));
    let _ = writes.await;
    let mut reads: GetMany<'_> = client.get_many(["k1"]).level(Level::One).timeout(MINUTE);
    assert!(reads.next().await.is_some());
    let scan = || -> Scan { client.scan().prefix("k").start("k").end("l").limit(9) };
    let entry = scan().level(Level::Quorum).next().await.ok_or("empty")??;
    assert!(entry.has_value() && entry.text()?.as_bytes() == entry.key.as_bytes());
    let keys = scan().keys_only().page_size(1).timeout(MINUTE);
    let (mut pages, mut count): (Pages, usize) = (keys.resume(None).pages(), 0);
    while let Some(page) = pages.next().await? {
        count += page.len();
    }
    assert_eq!((count, pages.cursor()), (2, None));
    Ok(())
}

async fn streams(client: &Client) -> Result {
    let put: PutStream<'_> = client.put_stream("film", &b"frames"[..]).len(6);
    let upload = put.upload_id();
    let put = put.resume(upload).level(Level::Serial).timeout(MINUTE);
    let uploaded = put.ttl(MINUTE).attribute("a", "b").if_absent().await?;
    assert_eq!(uploaded.len, 6);
    let get: GetStream = client.get_stream("film").level(Level::All).timeout(MINUTE);
    let download = get.await?.ok_or("absent")?;
    assert_eq!(download.range(1..4).into_bytes().await?, "ram");
    Ok(())
}

async fn administration(client: &Client) -> Result {
    let prefix = Setting::PartitionBy(KeyPrefix::new('/', 1)?);
    client.create_keyspace("chat", &[prefix]).await?;
    client
        .alter_keyspace("chat", &[Setting::MaxKeys(9)])
        .await?;
    let all = client.keyspaces().await?;
    assert!(all.iter().any(|status| status.keyspace.max_keys == 9));
    assert_eq!(client.in_keyspace("chat").keyspace(), "chat");
    client.drop_keyspace("chat").await?;
    let topology = client.refresh_topology().await?;
    assert!(topology.keyspace_named("default").is_some() && topology.member(NodeId(1)).is_some());
    let partition = topology.partition_of(KeyspaceId::DEFAULT, Key::new("a")?.as_bytes());
    let holders = topology.holders(KeyspaceId::DEFAULT, partition);
    assert_eq!(holders.map(Iterator::count), Some(3));
    assert_eq!(client.status().await?.members.len(), 3);
    client.drain(NodeId(1), true, MINUTE).await?;
    let status = client.status_of(NodeId(1), MINUTE).await?;
    assert_eq!(status.health, Health::Drained);
    assert!(client.cluster_time().is_some() && client.attempts_sent() > 0);
    Ok(())
}

#[test]
fn an_application_works() {
    let cluster = Cluster::new(3).seeds(0..1).faults(Faults::none());
    cluster.run(async |net| {
        let counting = Arc::new(Counting::default());
        let observer: Arc<dyn Observer> = counting.clone();
        let client = net.client_with(|options| options.observer = Some(observer));
        let client = client.await?;
        Box::pin(single_keys(&client)).await?;
        Box::pin(many_keys(&client)).await?;
        Box::pin(streams(&client)).await?;
        Box::pin(administration(&client)).await?;
        assert!(counting.0.load(Ordering::Relaxed) > 0);
        client.close().await;
        Ok(())
    });
}

#[test]
fn levels_and_plans_are_what_they_were() {
    let levels = [Level::One, Level::Two, Level::Three, Level::Serial];
    for (level, name) in levels.into_iter().zip(["one", "two", "three", "serial"]) {
        assert_eq!((name.parse(), &*level.to_string()), (Ok(level), name));
    }
    assert!(Level::Two.is_quorum(3) && Level::Quorum.need(5) == 3);
    assert!(Load::new(Nowhere, Plan::new(Workload::ALL[0])).is_ok());
}

#[expect(
    dead_code,
    reason = "it needs a machine's files, and only has to compile"
)]
async fn connecting(credentials: Credentials, change: Change) -> Result {
    let _: Result<Client, ConnectError> = Client::from_env().await;
    let _: Result<Client, ConnectError> = Client::from_context("context.toml").await;
    let _: Options = Options::from_env().or_else(|_| Options::from_context("context.toml"))?;
    let _: Options = Context::load(Context::find()?)?.into();
    let _: Pointer = Pointer::set("context.toml".as_ref())?;
    let client = Client::connect(Options::new(["127.0.0.1:7400"], credentials)).await?;
    client.change_members(change.clone(), MINUTE).await?;
    client.change_members_by(NodeId(1), change, MINUTE).await?;
    let _: Option<Vec<u8>> = client.certificate_of(NodeId(1));
    if let Err(Error::Indefinite(doubt)) = client.put("a", "b").idempotency_key("id").await {
        let _: Settled = client.settle(doubt).await;
    }
    let put = || client.put_stream("a", &b""[..]).op_id(OpId::ZERO);
    let _: Write = put().if_version(Stamp::ZERO).upload().await?;
    let _: Settled = put().if_present().return_current().settle().await;
    put().condition(Condition::Absent).with_receipt().await.0?;
    if let Some(mut download) = client.get_stream("a").with_receipt().await.0? {
        let _: Option<Result<Bytes, Error>> = download.next().await;
    }
    Ok(())
}
