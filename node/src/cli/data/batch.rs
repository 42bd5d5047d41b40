//! `dunlin batch`.

use std::collections::VecDeque;
use std::io::{self, BufReader, Read};
use std::panic::resume_unwind;
use std::path::PathBuf;

use dunlin_client::boxed;
use dunlin_client::{Client, Consistency};
use dunlin_http::BatchItem;
use dunlin_protocol::Status;
use dunlin_protocol::forms::Lines;
use serde_json::{Map, Value};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, level};
use crate::cli::terminal::output::say;
use crate::cli::terminal::output::{Output, counted};

/// Maximum number of items in flight at the same time.
const MAX_IN_FLIGHT: usize = 64;
/// Maximum number of lines that wait for their turn.
const READ_AHEAD: usize = 16;
/// Maximum length of a line. Some bytes of a value take six in JSON.
const MAX_LINE: usize = 8 << 20;

/// Run many reads and writes concurrently
///
/// Reads one JSON object per line, and prints the results in the same order. Each object has an
/// `op` (`get`, `put`, `delete`, `incr`, `append` or `expire`) and a `key`. The other fields are
/// the same as in an HTTP batch, such as `value`, `ttl`, `if_absent` and `if_version`. Use
/// `key_base64` and `value_base64` for binary data.
///
/// A batch is not atomic: each item succeeds or fails independently, and items for the same key may
/// apply in any order. The first error determines the exit code. A malformed line stops the command
/// after the preceding lines complete. A line is limited to 8 MiB.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin batch items.ndjson
  echo '{\"op\": \"put\", \"key\": \"a\", \"value\": \"1\"}' | dunlin batch
  echo '{\"op\": \"delete\", \"key\": \"a\"}' | dunlin batch")]
pub(crate) struct RawBatch {
    /// Read the items from this file instead of stdin
    file: Option<PathBuf>,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    level: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Batch {
    file: Option<PathBuf>,
    level: Option<Consistency>,
}

impl TryFrom<RawBatch> for Batch {
    type Error = Failure;

    fn try_from(raw: RawBatch) -> Result<Self, Failure> {
        Ok(Self {
            file: raw.file,
            level: level(raw.level)?,
        })
    }
}

/// Opens a file or stdin, and returns its name too.
pub(super) async fn open(
    common: &Common,
    file: Option<PathBuf>,
) -> Result<(Box<dyn Read + Send>, String), Failure> {
    let file = file.filter(|file| file.as_os_str() != "-");
    Ok(match file {
        Some(path) => {
            let name = path.display().to_string();
            let cannot = |error| Failure::local(format!("cannot read {name}: {error}"));
            let file = tokio::fs::File::open(path).await.map_err(cannot)?;
            (Box::new(file.into_std().await), name)
        }
        None if common.at_prompt => {
            return Err(Failure::usage("name a file: the shell reads stdin itself"));
        }
        None => (Box::new(io::stdin()), "stdin".to_owned()),
    })
}

pub(crate) async fn run(common: &Common, batch: Batch, output: &mut Output) -> Result<(), Failure> {
    let (input, name) = open(common, batch.file).await?;
    with_client(common, async |client| {
        run_items(client, batch.level, read_lines(input), &name, output).await
    })
    .await
}

/// Reads lines on a thread of their own, so that results are printed while a pipe is silent.
pub(super) fn read_lines(input: impl Read + Send + 'static) -> mpsc::Receiver<io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(READ_AHEAD);
    tokio::task::spawn_blocking(move || {
        for line in Lines::new(BufReader::new(input), MAX_LINE) {
            let is_last = line.is_err();
            if sender.blocking_send(line).is_err() || is_last {
                return;
            }
        }
    });
    lines
}

/// `name` is that of the file that the lines come from.
async fn run_items(
    client: &Client,
    level: Option<Consistency>,
    mut lines: mpsc::Receiver<io::Result<Vec<u8>>>,
    name: &str,
    output: &mut Output,
) -> Result<(), Failure> {
    let mut number = 0u64;
    let mut in_flight: VecDeque<JoinHandle<(Status, Vec<u8>)>> = VecDeque::new();
    let (mut count, mut failed, mut first) = (0, 0, None);
    // Why no more lines are read, once that is so.
    let mut end = None;
    let mut warned = Vec::new();
    loop {
        tokio::select! {
            biased;
            Some(done) = next(&mut in_flight) => {
                in_flight.pop_front();
                let (status, result) = done;
                count += 1;
                if status != Status::Ok {
                    failed += 1;
                    first.get_or_insert(status);
                }
                output.json(&String::from_utf8_lossy(&result))?;
                output.flush()?;
            }
            line = lines.recv(), if end.is_none() && in_flight.len() < MAX_IN_FLIGHT => {
                number += 1;
                match line {
                    None => end = Some(Ok(())),
                    Some(Ok(line)) if line.trim_ascii().is_empty() => {}
                    Some(Ok(line)) => match BatchItem::parse(client, &line) {
                        Ok(item) => {
                            warn_of_nulls(name, number, &line, &mut warned);
                            let client = client.clone();
                            let task = async move { item.carry_out_at(&client, level).await };
                            in_flight.push_back(tokio::spawn(boxed(task)));
                        }
                        Err(why) => end = Some(Err(no_item(name, number, &line, &why))),
                    },
                    Some(Err(error)) => end = Some(Err(Failure::unreadable(number, name, &error))),
                }
            }
            else => break,
        }
    }
    end.unwrap_or(Ok(()))?;
    match first {
        Some(status) => {
            let message = format!("{failed} of {} failed", counted(count, "item"));
            Err(Failure::new(status, message))
        }
        None => Ok(()),
    }
}

/// Warns once of each guard or amount that is `null`, and so counts as absent.
pub(super) fn warn_of_nulls(file: &str, number: u64, line: &[u8], warned: &mut Vec<String>) {
    if !line.windows(4).any(|it| it == b"null") {
        return;
    }
    let fields: Map<String, Value> = serde_json::from_slice(line).unwrap_or_default();
    let matters = |name: &str| {
        let starts = ["if_", "by", "min", "max", "ttl", "expires_", "seen_"];
        starts.iter().any(|it| name.starts_with(it))
    };
    for (name, value) in fields {
        if value.is_null() && matters(&name) && !warned.contains(&name) {
            say(&format!(
                "warning: {file}, line {number}: `{name}` is null, and is ignored"
            ));
            warned.push(name);
        }
    }
}

/// The error for a line that is no item.
pub(super) fn no_item(file: &str, number: u64, line: &[u8], why: &str) -> Failure {
    // The parser of JSON counts the lines of one item.
    let why = why.replace(" at line 1 column ", " at column ");
    let line = line.trim_ascii();
    let advice = match str::from_utf8(line) {
        Err(_) => ". Save the file as UTF-8",
        Ok(_) if line.starts_with(b"{") && line.ends_with(b"}") => "",
        Ok(_) => ". Each line must be one whole object, as `jq -c '.[]'` prints for a list",
    };
    Failure::usage(format!("{file}, line {number}: {why}{advice}"))
}

/// Waits for the first item. Returns `None` if there is none.
async fn next(
    in_flight: &mut VecDeque<JoinHandle<(Status, Vec<u8>)>>,
) -> Option<(Status, Vec<u8>)> {
    match in_flight.front_mut()?.await {
        Ok(done) => Some(done),
        Err(join) => resume_unwind(join.into_panic()),
    }
}
