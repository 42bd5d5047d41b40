//! `Cassandra`: a cluster of Cassandra as the target of a load.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::load::{Failed, Request, Store};
use dunlin_client::{Level, Stamp};
use scylla::client::execution_profile::ExecutionProfile;
use scylla::client::session::Session;
use scylla::client::session_builder::SessionBuilder;
use scylla::policies::speculative_execution::SimpleSpeculativeExecutionPolicy;
use scylla::statement::prepared::PreparedStatement;
use scylla::statement::{Consistency, SerialConsistency};
use scylla::value::{CqlValue, Row};

use super::{Options, Outcome, Result, answer};

/// The workload `load` creates this. Cassandra 5 recommends unified compaction, and random values
/// do not compress. Only compare-and-set writes `version`.
const SCHEMA: [&str; 2] = [
    "CREATE KEYSPACE IF NOT EXISTS bench \
     WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 3}",
    "CREATE TABLE IF NOT EXISTS bench.kv (k blob PRIMARY KEY, v blob, version bigint) \
     WITH compaction = {'class': 'UnifiedCompactionStrategy'} AND compression = {'enabled': false}",
];
const GET: &str = "SELECT v FROM bench.kv WHERE k = ?";
const PUT: &str = "INSERT INTO bench.kv (k, v) VALUES (?, ?)";
/// A token-range scan, as in YCSB's own binding. Its rows are not in key order.
const SCAN: &str = "SELECT k, v FROM bench.kv WHERE token(k) >= token(?) LIMIT ?";
const CAS: &str = "UPDATE bench.kv SET v = ?, version = ? WHERE k = ? IF version = ?";

/// Sends prepared statements at `QUORUM` or `SERIAL`. The driver's default policy is token-aware.
#[derive(Clone, Debug)]
pub(super) struct Cassandra(Arc<Prepared>);

#[derive(Debug)]
struct Prepared {
    session: Session,
    timeout: Duration,
    get: PreparedStatement,
    serial_get: PreparedStatement,
    put: PreparedStatement,
    scan: PreparedStatement,
    cas: PreparedStatement,
}

impl Cassandra {
    pub(super) async fn connect(options: &Options) -> Result<Self> {
        let speculation = options.speculate_after.map(|retry_interval| {
            Arc::new(SimpleSpeculativeExecutionPolicy {
                max_retry_count: 1,
                retry_interval,
            }) as _
        });
        let profile = ExecutionProfile::builder()
            .consistency(Consistency::Quorum)
            .serial_consistency(Some(SerialConsistency::Serial))
            .speculative_execution_policy(speculation)
            .build();
        let builder = SessionBuilder::new()
            .known_nodes(options.addresses())
            .default_execution_profile_handle(profile.into_handle());
        let session = Box::pin(builder.build()).await?;
        if options.only_loads() {
            for statement in SCHEMA {
                Box::pin(session.query_unpaged(statement, ())).await?;
            }
        }
        // The driver retries and speculates only on idempotent statements. Cached metadata keeps
        // the column descriptions out of each response.
        let plain = async |text: &str| -> Result<_> {
            let mut statement = session.prepare(text).await?;
            statement.set_is_idempotent(true);
            statement.set_use_cached_result_metadata(true);
            Ok(statement)
        };
        let get = plain(GET).await?;
        let mut serial_get = get.clone();
        serial_get.set_consistency(Consistency::Serial);
        Ok(Self(Arc::new(Prepared {
            timeout: options.timeout,
            get,
            serial_get,
            put: plain(PUT).await?,
            scan: plain(SCAN).await?,
            cas: session.prepare(CAS).await?,
            session,
        })))
    }
}

impl Prepared {
    async fn carry_out(&self, request: Request) -> Result<Outcome> {
        match request {
            Request::Get { key, level } => {
                let get = match level {
                    Some(Level::Serial) => &self.serial_get,
                    _ => &self.get,
                };
                let found = self.session.execute_unpaged(get, (&key[..],)).await?;
                found.into_rows_result()?.single_row::<(&[u8],)>()?;
            }
            Request::Put { key, value, .. } => {
                let values = (&key[..], &value[..]);
                self.session.execute_unpaged(&self.put, values).await?;
            }
            Request::Cas {
                key,
                version,
                value,
            } => return self.swap(&key, version.to_bits().try_into()?, &value).await,
            Request::Increment { .. } => return Err("incr is only for etcd".into()),
        }
        Ok(Ok(0))
    }

    /// Runs a lightweight transaction. The version of an absent key is null.
    async fn swap(&self, key: &[u8], version: i64, value: &[u8]) -> Result<Outcome> {
        let values = (value, version + 1, key, (version > 0).then_some(version));
        let result = self.session.execute_unpaged(&self.cas, values).await?;
        match result.into_rows_result()?.single_row::<Row>()?.columns[..] {
            [Some(CqlValue::Boolean(true)), ..] => Ok(Ok(version + 1)),
            [_, Some(CqlValue::BigInt(current))] => Ok(Err(current)),
            _ => Ok(Err(0)),
        }
    }

    async fn scan(&self, start: Bytes, limit: u32) -> Result<Outcome> {
        let values = (&start[..], i32::try_from(limit)?);
        let found = self.session.execute_unpaged(&self.scan, values).await?;
        found.into_rows_result()?.first_row::<(&[u8], &[u8])>()?;
        Ok(Ok(0))
    }
}

impl Store for Cassandra {
    async fn send(&self, request: Request) -> std::result::Result<Stamp, Failed> {
        answer(self.0.timeout, Box::pin(self.0.carry_out(request))).await
    }

    async fn send_scan(
        &self,
        start: Bytes,
        limit: u32,
        _: Option<Level>,
    ) -> std::result::Result<Stamp, Failed> {
        answer(self.0.timeout, Box::pin(self.0.scan(start, limit))).await
    }
}
