//! `Latencies`: how long each operation takes at each level and in each region.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::resume_unwind;
use std::thread;
use std::time::Duration;

use dunlin_client::Consistency::{EachQuorum, LocalOne, LocalQuorum, Session};
use dunlin_client::{Client, Serial, Stamp, Status};
use tokio::task::spawn_local;

use super::{BOUNDED, QUORUM, REGIONS, SERIAL, Work, measure};
use crate::cluster::{Net, Result};
use crate::network::regions::Regions;

/// How long each pattern is measured.
const LENGTH: Duration = Duration::from_secs(25);
/// The shortest time from the start of a client's operation to that of its next one. A random time
/// of up to as much again is added.
const PACE: Duration = Duration::from_millis(150);

/// Which keys the clients use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Pattern {
    /// Each operation has a key that its client has not used before.
    Cold,
    /// This many operations in a hundred use a key that all regions write. The others repeat a key
    /// of their client.
    Conflicts(u64),
}

/// The latencies of one client.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Cell {
    /// The median.
    pub p50: Duration,
    /// The 99th percentile.
    pub p99: Duration,
    /// The number of operations.
    pub count: usize,
    /// The number of those that ended with an error. Their times count, too.
    pub failed: usize,
    /// The number of those whose condition did not hold.
    pub outdone: usize,
}

/// The latencies of one kind of operation in one keyspace.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Row {
    /// The keyspace's setting `serial`.
    pub serial: String,
    /// The operation and its level.
    pub work: String,
    /// For each pattern, a cell for each region.
    pub cells: Vec<Vec<Cell>>,
}

/// The result of the measurement.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Latencies {
    /// For each region, the round trip to the nearest majority of all replicas.
    pub round_trips: Vec<Duration>,
    /// The rows, by keyspace.
    pub rows: Vec<Row>,
}

impl Pattern {
    /// The patterns, in the order of [`Row::cells`].
    pub const ALL: [Self; 4] = [
        Self::Cold,
        Self::Conflicts(0),
        Self::Conflicts(10),
        Self::Conflicts(100),
    ];
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cold => f.write_str("Cold"),
            Self::Conflicts(0) => f.write_str("Repeated"),
            Self::Conflicts(percent) => write!(f, "{percent} % conflicts"),
        }
    }
}

/// Returns the operations that a keyspace allows.
fn works(serial: &Serial) -> Vec<Work> {
    let reads = [
        LocalOne,
        LocalQuorum,
        Session,
        BOUNDED,
        QUORUM,
        EachQuorum,
        SERIAL,
    ];
    let writes = [LocalOne, LocalQuorum, Session, QUORUM, EachQuorum];
    let all = reads
        .map(Work::Get)
        .into_iter()
        .chain(writes.map(Work::Put));
    let is_allowed = |work: &Work| match work {
        Work::Get(SERIAL) | Work::Cas | Work::Increment => *serial != Serial::Off,
        // At home it is the same as `quorum`.
        Work::Put(LocalQuorum) => *serial == Serial::Off,
        _ => true,
    };
    all.chain([Work::Cas, Work::Increment])
        .filter(is_allowed)
        .collect()
}

impl Latencies {
    /// Measures all rows. Each keyspace gets a cluster and a thread of its own.
    ///
    /// # Errors
    /// Fails if the keys cannot be prepared.
    pub fn measure(seed: u64) -> Result<Self, String> {
        let settings = [Serial::Global, Serial::from(REGIONS[0]), Serial::Off];
        let of_keyspace = |serial: &Serial| {
            measure(seed, std::slice::from_ref(serial), async |net, clients| {
                rows_of(&net, &clients, serial).await
            })
        };
        let measured = thread::scope(|scope| {
            let threads = settings
                .each_ref()
                .map(|it| scope.spawn(|| of_keyspace(it)));
            threads.map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
        });
        let rows = measured
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?
            .concat();
        let regions = Regions::new(&REGIONS).map_err(|error| error.to_string())?;
        // A majority is the own region and the nearest other one.
        let round_trip = |from: usize| {
            let others = (1..=REGIONS.len()).filter(|to| *to != from);
            let times = others.map(|to| 2 * regions.one_way(from, to));
            times.min().unwrap_or_default()
        };
        let round_trips = (1..=REGIONS.len()).map(round_trip).collect();
        Ok(Self { round_trips, rows })
    }
}

/// Measures the rows of a keyspace at the same time. Simulated nodes do not slow down under load.
async fn rows_of(net: &Net, clients: &[Client], serial: &Serial) -> Result<Vec<Row>> {
    let in_keyspace = |client: &Client| client.in_keyspace(&serial.to_string());
    let clients: Vec<Client> = clients.iter().map(in_keyspace).collect();
    let most = LENGTH.div_duration_f64(PACE) as usize;
    let fill = |number| clients[0].put(format!("stored-{number}"), "a value");
    net.spawn_each(most + 1, fill).join().await?;
    let works = works(serial);
    let row = |number: usize| {
        let (net, clients, work) = (net.clone(), clients.clone(), works[number]);
        let serial = serial.to_string();
        async move {
            let mut cells = Vec::new();
            for pattern in Pattern::ALL {
                let cell = |region: usize| {
                    let client = clients[region].new_session();
                    cell_of(net.clone(), client, region, work, pattern)
                };
                cells.push(net.spawn_each(REGIONS.len(), cell).join().await?);
            }
            let work = work.to_string();
            Result::<Row>::Ok(Row {
                serial,
                work,
                cells,
            })
        }
    };
    net.spawn_each(works.len(), row).join().await
}

/// Measures one client.
async fn cell_of(
    net: Net,
    client: Client,
    region: usize,
    work: Work,
    pattern: Pattern,
) -> Result<Cell> {
    let shared = format!("{work} {pattern}");
    let own = format!("{shared} {region}");
    let mut known: BTreeMap<String, Stamp> = BTreeMap::new();
    let first = match work {
        Work::Get(_) => Work::Put(Session),
        other => other,
    };
    first
        .run(&client, &own, known.entry(own.clone()).or_default())
        .await?;
    let end = net.elapsed() + LENGTH;
    // Reads conflict only with writes.
    let has_writer = matches!((work, pattern), (Work::Get(_), Pattern::Conflicts(1..)));
    let writer = has_writer.then(|| {
        let (net, client, key) = (net.clone(), client.new_session(), shared.clone());
        spawn_local(async move {
            while net.elapsed() < end {
                let next = next_start(&net);
                // A put may meet the read that makes its key serial (docs/protocol.md 1.6).
                if let Err(error) = first.run(&client, &key, &mut Stamp::default()).await
                    && error.status() != Status::OutcomeUnknown
                {
                    return Err(error.into());
                }
                net.sleep(next.saturating_sub(net.elapsed())).await;
            }
            Result::<()>::Ok(())
        })
    });
    let (mut times, mut next) = (Vec::new(), next_start(&net));
    let (mut failed, mut outdone) = (0, 0);
    while next.max(net.elapsed()) < end {
        net.sleep(next.saturating_sub(net.elapsed())).await;
        let key = match (pattern, work) {
            (Pattern::Cold, Work::Get(_)) => format!("stored-{}", times.len()),
            (Pattern::Cold, _) => format!("{own} {}", times.len()),
            (Pattern::Conflicts(percent), _) if net.random() % 100 < percent => shared.clone(),
            (Pattern::Conflicts(_), _) => own.clone(),
        };
        let began = net.elapsed();
        next = next_start(&net);
        let ended = work
            .run(&client, &key, known.entry(key.clone()).or_default())
            .await;
        failed += usize::from(ended.is_err());
        outdone += usize::from(ended == Ok(false));
        times.push(net.elapsed() - began);
    }
    if let Some(writer) = writer {
        writer.await??;
    }
    times.sort_unstable();
    let percentile = |percent: usize| times[(times.len() * percent).div_ceil(100) - 1];
    Ok(Cell {
        p50: percentile(50),
        p99: percentile(99),
        count: times.len(),
        failed,
        outdone,
    })
}

fn next_start(net: &Net) -> Duration {
    net.elapsed() + PACE + Duration::from_millis(net.random() % PACE.as_millis() as u64)
}
