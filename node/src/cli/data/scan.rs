//! `dunlin scan`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use dunlin_client::{Client, Consistency, Entry};
use dunlin_http::Cursor;
use dunlin_protocol::message::Direction;
use dunlin_protocol::{Cell, CollectionKind};
use serde_json::{Map, Value};

use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, level};
use crate::cli::terminal::output::{Output, counted, json_bytes, say};

/// How much of each value is shown on a terminal.
const SHOWN_BYTES: usize = 60;

/// List keys and their values
///
/// By default, keys are listed partition by partition, which is fastest for large scans. With
/// --sorted or --reverse they are listed in byte order. They are also sorted if the whole prefix is
/// in one partition (`dunlin keyspace create --partition-by`).
///
/// Each key is read at the requested consistency level. A scan is not a snapshot, so it may see
/// some concurrent writes.
///
/// On a terminal, special characters are escaped and long values are truncated. Otherwise each line
/// has the key, a tab and the value, byte for byte. Values above 256 KiB are omitted.
///
/// A scan continues as long as it makes progress, even through deleted and expired keys. With
/// --timeout, it fails if it finds no live key for that long. A failed scan prints a --cursor to
/// resume from.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin scan user:
  dunlin scan --keys-only --limit 10
  dunlin scan --sorted --start a --end b --json
  dunlin scan order: --reverse --limit 10
  dunlin scan user: --count")]
pub(crate) struct RawScan {
    /// List only keys with this prefix
    prefix: Option<OsString>,
    /// The same as PREFIX
    #[arg(
        long = "prefix",
        value_name = "PREFIX",
        hide = true,
        conflicts_with = "prefix"
    )]
    prefix_option: Option<OsString>,
    /// Lower bound of the key range, inclusive
    #[arg(long, value_name = "KEY")]
    start: Option<OsString>,
    /// Upper bound of the key range, exclusive
    #[arg(long, value_name = "KEY")]
    end: Option<OsString>,
    /// Sort the keys in ascending byte order
    #[arg(long)]
    sorted: bool,
    /// Sort the keys in descending byte order. --start is still the lower bound
    #[arg(long)]
    reverse: bool,
    /// Print only the number of keys. The nodes count them, and send no keys or values
    #[arg(long, conflicts_with_all = ["sorted", "reverse", "cursor"])]
    count: bool,
    /// Stop after this many keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Resume a failed scan. The bounds and the order must be the same
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    cursor: Option<Cursor>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Consistency level: one, two, three, a number, quorum, all, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    level: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Scan {
    /// The map or set whose fields take the place of keys.
    pub(crate) collection: Option<(CollectionKind, Vec<u8>)>,
    pub(crate) prefix: Vec<u8>,
    pub(crate) start: Vec<u8>,
    pub(crate) end: Vec<u8>,
    pub(crate) direction: Option<Direction>,
    pub(crate) count: bool,
    pub(crate) limit: Option<u64>,
    pub(crate) cursor: Option<Cursor>,
    pub(crate) keys_only: bool,
    pub(crate) level: Option<Consistency>,
}

impl TryFrom<RawScan> for Scan {
    type Error = Failure;

    fn try_from(raw: RawScan) -> Result<Self, Failure> {
        let bytes = |text: Option<OsString>| text.map(OsStringExt::into_vec).unwrap_or_default();
        let scan = Self {
            collection: None,
            prefix: bytes(raw.prefix.or(raw.prefix_option)),
            start: bytes(raw.start),
            end: bytes(raw.end),
            direction: if raw.reverse {
                Some(Direction::Descending)
            } else {
                raw.sorted.then_some(Direction::Ascending)
            },
            count: raw.count,
            limit: raw.limit,
            cursor: raw.cursor,
            keys_only: raw.keys_only,
            level: level(raw.level)?,
        };
        if let Some(why) = scan.contradiction() {
            say(&format!("note: no key can be listed: {why}"));
        }
        Ok(scan)
    }
}

impl Scan {
    /// Returns why the bounds exclude every key, or `None` if they do.
    fn contradiction(&self) -> Option<&'static str> {
        let is_past_end = |key: &[u8]| !self.end.is_empty() && key >= self.end.as_slice();
        if is_past_end(&self.start) {
            Some("--start must sort before --end")
        } else if is_past_end(&self.prefix) {
            Some("--end is a whole key, and excludes all keys with the prefix")
        } else if self.start > self.prefix && !self.start.starts_with(&self.prefix) {
            Some("--start is a whole key, and sorts after all keys with the prefix")
        } else {
            None
        }
    }
}

pub(crate) async fn run(common: &Common, scan: Scan, output: &mut Output) -> Result<(), Failure> {
    let timeout = common.own_timeout.then_some(common.timeout);
    with_client(common, async |client| {
        list(client, scan, timeout, output).await
    })
    .await
}

async fn list(
    client: &Client,
    scan: Scan,
    timeout: Option<Duration>,
    output: &mut Output,
) -> Result<(), Failure> {
    let is_collection = scan.collection.is_some();
    let has_bounds = !is_collection && (!scan.start.is_empty() || !scan.end.is_empty());
    let prefix = scan.prefix;
    // Without a pin, a scan stays with its keyspace through a rename.
    let client = &match scan.cursor.as_ref().and_then(Cursor::keyspace) {
        Some(keyspace) => client.pinned_to(keyspace),
        None => client.in_keyspace(client.keyspace()),
    };
    let all = match scan.collection {
        Some((kind, name)) => client.collection(kind, name).items(),
        None => client.scan(),
    };
    let mut asked = all
        .prefix(prefix.clone())
        .start(scan.start)
        .end(scan.end)
        .resume(scan.cursor.map(Into::into))
        .consistency(scan.level);
    if let Some(timeout) = timeout {
        asked = asked.timeout(timeout);
    }
    if scan.keys_only {
        asked = asked.keys_only();
    }
    if let Some(limit) = scan.limit {
        asked = asked.limit(limit);
    }
    if scan.count {
        let count = asked.count_keys().await?;
        note_pattern(count, &prefix);
        let fact = [("count", count.into())];
        return if output.is_json() {
            output.result(&counted(count, "key"), fact)
        } else {
            output.line(count.to_string())
        };
    }
    let mut pages = match scan.direction {
        Some(Direction::Ascending) => asked.sorted().pages(),
        Some(Direction::Descending) => asked.reverse().pages(),
        None => asked.pages(),
    };
    if output.is_json() {
        // The object is written page by page, because a scan may be larger than memory.
        output.bytes(b"{\"entries\":[")?;
    }
    let (mut count, mut left_out) = (0u64, 0u64);
    let ended = loop {
        let entries = match pages.next().await {
            Ok(Some(entries)) => entries,
            Ok(None) => break Ok(()),
            Err(error) => break Err(Failure::from(error)),
        };
        // Only now does the client certainly know the keyspace.
        if count == 0 && has_bounds && scan.direction.is_none() && !is_sorted(client, &prefix) {
            say(
                "note: --start and --end filter the keys, but do not sort them: they come partition by partition. Add --sorted",
            );
        }
        let has_cells = !is_collection && has_cells(client);
        for entry in entries {
            write(&entry, scan.keys_only, has_cells, count == 0, output)?;
            count += 1;
            left_out += u64::from(!scan.keys_only && !entry.has_value());
        }
        output.flush()?;
    };
    let cursor = Cursor::of_pages(&pages).filter(|_| ended.is_err() || is_collection);
    if output.is_json() {
        let cursor = cursor
            .as_ref()
            .map(|cursor| format!(",\"cursor\":\"{cursor}\""));
        let (code, message) = match &ended {
            Ok(()) => ("OK", counted(count, "key")),
            Err(failure) => (failure.status.code(), failure.message.clone()),
        };
        let tail = format!(
            "],\"count\":{count},\"code\":{},\"message\":{}{}}}",
            Value::from(code),
            Value::from(message),
            cursor.unwrap_or_default()
        );
        output.json(&tail)?;
        output.line("")?;
    }
    if left_out > 0 && !output.is_json() {
        let values = counted(left_out, "value");
        say(&format!(
            "note: {values} above 256 KiB left out. `dunlin get` prints them"
        ));
    }
    if ended.is_ok() {
        if let Some(cursor) = cursor.as_ref().filter(|_| !output.is_json()) {
            say(&format!("note: for the next page, add `--cursor {cursor}`"));
        }
        note_pattern(count, &prefix);
    }
    ended.map_err(|failure| match cursor {
        _ if output.is_json() => failure.reported(),
        Some(cursor) => failure.advice(&format!("To resume, add `--cursor {cursor}`.")),
        None => failure,
    })
}

/// Explains why a prefix that looks like a pattern has found no key.
fn note_pattern(count: u64, prefix: &[u8]) {
    if count == 0 && prefix.ends_with(b"*") {
        say(&format!(
            "note: no key begins with `{}`. A prefix is not a pattern: leave out the `*`",
            prefix.escape_ascii()
        ));
    }
}

/// Whether all keys with this prefix are in one partition.
fn is_sorted(client: &Client, prefix: &[u8]) -> bool {
    let topology = client.topology();
    let keyspace = topology.keyspace_named(client.keyspace());
    keyspace.is_some_and(|keyspace| topology.partition_of_all(keyspace.id, prefix).is_some())
}

/// Whether the client knows its keyspace as merging.
pub(super) fn has_cells(client: &Client) -> bool {
    let topology = client.topology();
    let keyspace = topology.keyspace_named(client.keyspace());
    keyspace.is_some_and(|it| client.is_merging(it.id))
}

/// Returns the JSON fields of a key, which in a merging keyspace include its parts.
pub(super) fn json_key(key: &[u8], has_cells: bool) -> Map<String, Value> {
    let mut object = Map::from_iter([json_bytes("key", key)]);
    if has_cells && let Some(cell) = Cell::parse(key) {
        object.insert("type".to_owned(), cell.kind.to_string().into());
        object.extend([
            json_bytes("name", &cell.name()),
            json_bytes("field", cell.field),
        ]);
    }
    object
}

fn write(
    entry: &Entry,
    keys_only: bool,
    has_cells: bool,
    first: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    let key = entry.key.as_bytes();
    if output.is_json() {
        let mut object = json_key(key, has_cells);
        object.insert("version".to_owned(), entry.version.to_string().into());
        object.insert("value_len".to_owned(), entry.value_len.into());
        if entry.expires_at.is_some() {
            object.insert("expires_at_millis".to_owned(), entry.expires_at.0.into());
        }
        if !keys_only && entry.has_value() {
            object.extend([json_bytes("value", &entry.value)]);
        } else if !keys_only {
            object.insert("value_omitted".to_owned(), true.into());
        }
        output.bytes(if first { b"" } else { b"," })?;
        return output.json(&Value::Object(object).to_string());
    }
    if !output.is_terminal() {
        output.bytes(key)?;
        if !keys_only {
            output.bytes(b"\t")?;
            output.bytes(&entry.value)?;
        }
        return output.bytes(b"\n");
    }
    let mut line = key.escape_ascii().to_string();
    if !keys_only {
        let shown = &entry.value[..entry.value.len().min(SHOWN_BYTES)];
        line = format!("{line}  {}", shown.escape_ascii());
        if entry.value_len > shown.len() as u64 {
            line = format!("{line}.. ({} bytes)", entry.value_len);
        }
    }
    line.push('\n');
    output.bytes(line.as_bytes())
}
