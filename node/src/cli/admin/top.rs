//! `dunlin top`.

use std::time::Duration;

use dunlin_client::{Client, HotKey, HotKeys, Rates};
use dunlin_protocol::NodeList;
use serde_json::{Map, Value, json};

use crate::cli::cluster::ids;
use crate::cli::context::with_client;
use crate::cli::data::watch::interruption;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, duration};
use crate::cli::terminal::output::{Output, counted, done, human_bytes, json_bytes};

/// Without `--limit`: the keys in JSON, and the keys and the other rows that fit a small screen.
const USUAL_LIMIT: usize = 20;
const SCREEN_KEYS: usize = 8;
const SCREEN_OTHERS: usize = 3;
const USUAL_INTERVAL: Duration = Duration::from_secs(1);
/// Each refresh costs every node a request.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(100);

/// Clears the screen, and lets the terminal cut long lines. Then lets it wrap them again.
const FRAME_START: &[u8] = b"\x1b[H\x1b[J\x1b[?7l";
const FRAME_END: &[u8] = b"\x1b[?7h";

/// Show the hottest keys, partitions and keyspaces
///
/// On a terminal, the display refreshes until Ctrl-C. Otherwise, or with --json, it is printed
/// once. It covers all nodes, and all keyspaces that you can read unless you pass --keyspace.
///
/// The figures are averages over the last 5 to 10 seconds. Keys and partitions are sampled, so a
/// uniform load may show no keys. Scans and watches are not counted.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Columns:
  READS, WRITES  Requests per second
  REFUSED        Requests that got OVERLOADED or TOO_MANY_REQUESTS
  TRAFFIC        Bytes of keys and values per second, in both directions
  MEAN, MAX      Latency at the coordinator
  KEY            The first 256 bytes of the key

Examples:
  dunlin top
  dunlin top --keyspace orders --limit 30 --interval 5s
  dunlin top --json | jq -r '.keys[0].key'")]
pub(crate) struct RawTop {
    /// Maximum number of keys and of partitions to show, from 1 to 100 [default: as many as fit in
    /// 24 lines, or 20 when printing once]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Refresh interval, at least 100ms [default: 1s]
    #[arg(long, value_name = "TIME", conflicts_with = "once")]
    interval: Option<String>,
    /// Print once and exit, even on a terminal
    #[arg(long)]
    once: bool,
}

#[derive(Debug)]
pub(crate) struct Top {
    keyspace: Option<String>,
    limit: Option<usize>,
    interval: Duration,
    once: bool,
}

impl Top {
    /// Checks the arguments. `keyspace` is the one that was named.
    pub(crate) fn new(raw: RawTop, keyspace: Option<String>) -> Result<Self, Failure> {
        let most = HotKeys::MAX_LIMIT;
        if raw.limit.is_some_and(|limit| !(1..=most).contains(&limit)) {
            return Err(Failure::usage(format!("--limit is 1 to {most}")));
        }
        let interval = raw.interval.map(|text| duration("--interval", &text));
        let interval = interval.transpose()?.unwrap_or(USUAL_INTERVAL);
        if interval < SHORTEST_INTERVAL {
            return Err(Failure::usage("--interval is at least 100ms"));
        }
        Ok(Self {
            keyspace,
            limit: raw.limit,
            interval,
            once: raw.once,
        })
    }

    async fn ask(&self, client: &Client, common: &Common) -> Result<HotKeys, Failure> {
        let names = self.keyspace.as_deref().map(|name| [name]);
        let timeout = if common.own_timeout {
            common.timeout
        } else {
            HotKeys::TIMEOUT
        };
        let (names, limit) = (names.as_ref(), self.limit.unwrap_or(USUAL_LIMIT));
        Ok((client.hot_keys(names.map(|it| &it[..]), limit, timeout)).await?)
    }
}

pub(crate) async fn run(common: &Common, top: Top, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| {
        let hot = top.ask(client, common).await?;
        if output.is_json() {
            return output.object(object_of(&hot));
        }
        if top.once || !output.is_terminal() {
            return print(&hot, output);
        }
        tokio::select! {
            biased;
            () = interruption(common) => Ok(()),
            ended = Box::pin(refresh(client, common, &top, hot, output)) => ended,
        }
    })
    .await
}

/// Draws the screen again and again. It continues while the cluster cannot be reached.
async fn refresh(
    client: &Client,
    common: &Common,
    top: &Top,
    first: HotKeys,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut latest: Result<_, Failure> = Ok(first);
    loop {
        output.bytes(FRAME_START)?;
        match &mut latest {
            Ok(hot) => {
                if top.limit.is_none() {
                    hot.keys.truncate(SCREEN_KEYS);
                    hot.partitions.truncate(SCREEN_OTHERS);
                    hot.keyspaces.truncate(SCREEN_OTHERS);
                }
                print(hot, output)?;
            }
            Err(failure) => output.line(format!("{}: trying again", failure.message))?,
        }
        output.bytes(FRAME_END)?;
        output.flush()?;
        tokio::time::sleep(top.interval).await;
        latest = match top.ask(client, common).await {
            Err(failure) if !failure.status.is_transient() => return Err(failure),
            latest => latest,
        };
    }
}

fn headline(hot: &HotKeys) -> String {
    let keyspaces = hot.keyspaces.iter();
    let all = keyspaces.fold(0.0, |sum, it| sum + it.rates.requests_per_second());
    let line = format!(
        "{} requests a second at {}, over the last {:.0} s",
        rate(all),
        counted(hot.nodes.len() as u64, "node"),
        hot.window.as_secs_f64()
    );
    if hot.silent_nodes.is_empty() {
        line
    } else {
        format!("{line}; no answer from {}", NodeList(&hot.silent_nodes))
    }
}

fn print(hot: &HotKeys, output: &mut Output) -> Result<(), Failure> {
    output.line(headline(hot))?;
    if hot.keyspaces.is_empty() {
        return Ok(());
    }
    let keyspaces = hot.keyspaces.iter();
    let rows = keyspaces.map(|it| (&it.rates, &*it.keyspace, String::new()));
    table("", rows, output)?;
    let partitions = hot.partitions.iter();
    let rows = partitions.map(|it| (&it.rates, &*it.keyspace, it.partition.0.to_string()));
    table("PARTITION", rows, output)?;
    if hot.keys.is_empty() {
        return output.line("\nno key stands out");
    }
    let keys = hot.keys.iter();
    let rows = keys.map(|it| (&it.rates, &*it.keyspace, shown(it)));
    table("KEY", rows, output)
}

/// Prints a table whose last column has this title, unless it has no rows.
fn table<'a>(
    title: &str,
    rows: impl Iterator<Item = (&'a Rates, &'a str, String)>,
    output: &mut Output,
) -> Result<(), Failure> {
    let row = |(rates, keyspace, last): (&Rates, &str, String)| {
        [
            rate(rates.reads_per_second),
            rate(rates.writes_per_second),
            rate(rates.refused_per_second),
            human_bytes(rates.bytes_per_second as u64),
            millis(rates.mean_latency),
            millis(rates.max_latency),
            keyspace.to_owned(),
            last,
        ]
    };
    let rows: Vec<_> = rows.map(row).collect();
    if rows.is_empty() {
        return Ok(());
    }
    output.line("")?;
    let head = [
        "READS", "WRITES", "REFUSED", "TRAFFIC", "MEAN", "MAX", "KEYSPACE", title,
    ];
    output.table(head, &rows)
}

fn rate(rate: f64) -> String {
    let digits = usize::from(rate > 0.0 && rate < 9.95);
    format!("{rate:.digits$}")
}

fn millis(time: Duration) -> String {
    format!("{:.1} ms", time.as_secs_f64() * 1e3)
}

/// A key as text. Bytes that are no UTF-8 are escaped here, and control characters by the table.
fn shown(hot: &HotKey) -> String {
    let chunks = hot.key.utf8_chunks();
    let text = chunks.map(|it| format!("{}{}", it.valid(), it.invalid().escape_ascii()));
    let text: String = text.collect();
    if hot.is_truncated() {
        format!("{text}... ({} bytes)", hot.key_len)
    } else {
        text
    }
}

fn object_of(hot: &HotKeys) -> Map<String, Value> {
    let keyspaces = hot.keyspaces.iter();
    let keyspaces = keyspaces.map(|it| row_object(&it.keyspace, [], &it.rates));
    let partitions = hot.partitions.iter().map(|it| {
        let partition = ("partition".to_owned(), it.partition.0.into());
        row_object(&it.keyspace, [partition], &it.rates)
    });
    let keys = hot.keys.iter().map(|it| {
        let fields = [
            json_bytes("key", &it.key),
            ("key_bytes".to_owned(), it.key_len.into()),
            ("partition".to_owned(), it.partition.0.into()),
        ];
        let cut = (it.is_truncated()).then(|| ("truncated".to_owned(), true.into()));
        row_object(&it.keyspace, fields.into_iter().chain(cut), &it.rates)
    });
    let facts = [
        ("window_millis", json!(hot.window.as_millis() as u64)),
        ("nodes", ids(&hot.nodes)),
        ("silent_nodes", ids(&hot.silent_nodes)),
        ("keyspaces", keyspaces.collect()),
        ("partitions", partitions.collect()),
        ("keys", keys.collect()),
    ];
    let mut object = done(&headline(hot));
    object.extend(facts.map(|(name, value)| (name.to_owned(), value)));
    object
}

fn row_object(
    keyspace: &str,
    fields: impl IntoIterator<Item = (String, Value)>,
    rates: &Rates,
) -> Value {
    let rate = |rate: f64| json!((rate * 10.0).round() / 10.0);
    let micros = |time: Duration| json!(time.as_micros() as u64);
    let figures = [
        ("requests_per_second", rate(rates.requests_per_second())),
        ("reads_per_second", rate(rates.reads_per_second)),
        ("writes_per_second", rate(rates.writes_per_second)),
        ("refused_per_second", rate(rates.refused_per_second)),
        ("bytes_per_second", rate(rates.bytes_per_second)),
        ("mean_micros", micros(rates.mean_latency)),
        ("max_micros", micros(rates.max_latency)),
    ];
    let mut object = Map::from_iter([("keyspace".to_owned(), keyspace.into())]);
    object.extend(fields);
    object.extend(figures.map(|(name, value)| (name.to_owned(), value)));
    Value::Object(object)
}
