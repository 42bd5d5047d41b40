//! `dunlin import`. The crate `dunlin-exchange` reads and stores the rows; this module parses
//! the options and reports.

mod cells;
mod redis;
mod repeats;

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dunlin_client::Client;
use dunlin_exchange::{
    Encoding, Event, Format, Header, ImportError, ImportOptions, Imported, Item, ReadError,
    ReadOptions, Reader, Remark, Writer, dry_run, import,
};
use dunlin_protocol::Status;
use dunlin_protocol::forms::{is_word, parse_integer, printable, unquote};
use serde_json::{Map, Value};
use tokio::sync::mpsc;

use self::redis::{Keys, Server};
use self::repeats::{Repeats, Shown};
use super::context::{is_merging, with_client};
use super::failure::{Failure, how_to_retry};
use crate::cli::data::export::stdout;
use crate::cli::data::values::blocking;
use crate::cli::syntax::command::{Common, level, ttl};
use crate::cli::terminal::output::{Output, counted, done, human_bytes, json_bytes};
use crate::cli::terminal::progress::Progress;

/// Maximum number of bad rows in the JSON object.
const LISTED: usize = 100;

/// Import an export, a CSV, TSV or JSON Lines file, or a Redis database
///
/// Without --key, the file must come from `dunlin export`, `dunlin scan --json` or an HTTP scan, or
/// use the same fields. With --key or --key-template, each row is stored as a JSON object, unless
/// --value selects one column. Without --if-absent, existing values are overwritten, and the last
/// row with a given key wins. Locks are neither imported nor overwritten.
///
/// Gzip compression, UTF-8 or UTF-16, the format, the delimiter and the header are detected
/// automatically. A row is limited to 8 MiB.
///
/// Bad rows are reported with their line numbers and skipped, and the first one determines the exit
/// code. An import is not atomic, and is safe to run again.
///
/// A URL such as `redis://USER:PASSWORD@HOST:6379/0` copies a database of Redis or Valkey with its
/// types and TTLs, and lists the keys that it cannot copy. The password can also be in
/// REDISCLI_AUTH. `rediss://` uses TLS, and trusts the system's CAs or those in SSL_CERT_FILE.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin import all.jsonl.gz --keyspace copy
  dunlin import users.csv --key id --dry-run
  dunlin import users.csv --key-template 'user:{org}:{id}'
  dunlin import dataframe.csv --key 'column 1'
  dunlin import prices.csv --key sku --value price --ttl 7d
  dunlin import redis://localhost/1 --keyspace sessions
  dunlin import list.txt --no-header --key 1 --value 2 --encoding latin1")]
pub(crate) struct RawImport {
    /// File to read, `-` for stdin, or the URL of a Redis server
    file: PathBuf,
    /// Column or field to use as the key. Unnamed columns are called 'column 1', 'column 2' and so
    /// on
    #[arg(long, value_name = "COLUMN", group = "keys")]
    key: Option<String>,
    /// Build each key from columns or fields, as in 'user:{org}:{id}'. `{{` and `}}` are literal
    /// braces
    #[arg(long, value_name = "TEMPLATE", group = "keys")]
    key_template: Option<String>,
    /// Column or field to use as the value [default: the row as JSON]
    #[arg(long, value_name = "COLUMN")]
    value: Option<String>,
    /// TTL for rows that specify no expiry, such as 10s, 1h or 7d, or `never` [default: from the
    /// export or the keyspace]
    #[arg(long, value_name = "TIME")]
    ttl: Option<String>,
    /// Print what would be stored, as JSON Lines. This needs no cluster, but asks one, if it can,
    /// whether the keyspace is merging
    #[arg(long)]
    dry_run: bool,
    /// Print every bad row, even if many have the same cause
    #[arg(long)]
    all_errors: bool,
    /// Stop after more than this many consecutive empty or bad rows [default: 2000000, or 100000
    /// bad rows before the first good one]
    #[arg(long, value_name = "ROWS")]
    max_skipped: Option<String>,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    level: Option<String>,
    /// Store rows even if their `if_version` or `if_absent` does not hold. Their keys stay plain
    #[arg(long)]
    ignore_conditions: bool,
    /// Store a row only if its key has no value, and count the other rows as present. Deleted keys
    /// come back
    #[arg(long)]
    if_absent: bool,
    /// jsonl, csv, tsv, or scan for the piped output of `dunlin scan`
    #[arg(long, value_name = "FORMAT", help_heading = "Input format")]
    format: Option<String>,
    /// Encoding of a file that is neither UTF-8 nor UTF-16, such as windows-1252 or shift_jis
    #[arg(long, value_name = "NAME", help_heading = "Input format")]
    encoding: Option<String>,
    /// Field delimiter: a character, `tab` or `space`
    #[arg(long, value_name = "CHAR", help_heading = "Input format")]
    delimiter: Option<String>,
    /// Line number of the header, counted from 1. Earlier lines are skipped
    #[arg(long, value_name = "LINE", help_heading = "Input format")]
    header_row: Option<u64>,
    /// The file has no header. Columns are called 1, 2 and so on
    #[arg(
        long,
        requires = "keys",
        conflicts_with = "header_row",
        help_heading = "Input format"
    )]
    no_header: bool,
    /// Treat quotes as ordinary characters, as many TSV files require
    #[arg(long, help_heading = "Input format")]
    no_quotes: bool,
    /// Remove the white space around each cell
    #[arg(long, help_heading = "Input format")]
    trim: bool,
}

#[derive(Debug)]
pub(crate) struct Import {
    file: PathBuf,
    server: Option<Box<Server>>,
    is_dry_run: bool,
    shows_all_errors: bool,
    reading: ReadOptions,
    storing: ImportOptions,
}

impl TryFrom<RawImport> for Import {
    type Error = Failure;

    fn try_from(raw: RawImport) -> Result<Self, Failure> {
        let wrong = |flag: &str, expected: &str, text: &str| {
            Failure::usage(format!("{flag} must be {expected}, not `{text}`"))
        };
        let mut reading = ReadOptions::default();
        match raw.format {
            Some(word) if is_word(&word, "scan") => reading.is_listing = true,
            Some(word) => {
                let wrong = || wrong("--format", "jsonl, csv, tsv or scan", &word);
                reading.format = Some(Format::named(unquote(&word)).ok_or_else(wrong)?);
            }
            None => reading.likely_format = Format::of_file(&raw.file.to_string_lossy()).0,
        }
        if let Some(name) = raw.encoding {
            let wrong = || wrong("--encoding", "a name such as utf-8 or windows-1252", &name);
            reading.encoding = Some(Encoding::named(unquote(&name)).ok_or_else(wrong)?);
        }
        if let Some(text) = raw.delimiter {
            let wrong = || {
                wrong(
                    "--delimiter",
                    "one ASCII character, `tab` or `space`",
                    &text,
                )
            };
            reading.delimiter = Some(delimiter(&text).ok_or_else(wrong)?);
        }
        reading.header = match raw.header_row {
            Some(0) => return Err(wrong("--header-row", "a line, counted from 1", "0")),
            Some(line) => Header::Line(line),
            None if raw.no_header => Header::Absent,
            None => Header::Sniffed,
        };
        (reading.key, reading.value) = (raw.key, raw.value);
        (reading.ignores_quotes, reading.trims) = (raw.no_quotes, raw.trim);
        reading.ttl = ttl(raw.ttl)?;
        if let Some(text) = raw.key_template {
            let wrong = |why| Failure::usage(format!("--key-template `{text}` {why}"));
            reading.key_template = Some(text.parse().map_err(wrong)?);
        }
        if let Some(text) = raw.max_skipped {
            let rows = parse_integer(&text).ok().filter(|rows: &u64| *rows > 0);
            let wrong = || wrong("--max-skipped", "a number of rows, at least 1", &text);
            reading.max_skipped = Some(rows.ok_or_else(wrong)?);
        }
        let has_columns =
            reading.key.is_some() || reading.key_template.is_some() || reading.value.is_some();
        if reading.is_listing
            && (has_columns || reading.encoding.is_some() || reading.shapes_a_table())
        {
            let message = "--format scan reads keys and values byte for byte: leave out the options for columns and text";
            return Err(Failure::usage(message));
        }
        let server = Server::parse(&raw.file.to_string_lossy())?.map(Box::new);
        let has_format =
            reading.is_listing || reading.format.is_some() || reading.encoding.is_some();
        if server.is_some()
            && (has_columns
                || has_format
                || reading.shapes_a_table()
                || reading.max_skipped.is_some())
        {
            let message = "keys from Redis are copied as they are: leave out the options for files";
            return Err(Failure::usage(message));
        }
        let mut storing = ImportOptions::default();
        storing.level = level(raw.level)?;
        storing.ignores_conditions = raw.ignore_conditions;
        storing.keeps_present = raw.if_absent;
        Ok(Self {
            file: raw.file,
            is_dry_run: raw.dry_run,
            shows_all_errors: raw.all_errors || server.is_some(),
            server,
            reading,
            storing,
        })
    }
}

fn delimiter(text: &str) -> Option<u8> {
    // Unquoting would also remove a tab or a space.
    let bare = if text.len() == 1 { text } else { unquote(text) };
    match *bare.as_bytes() {
        _ if is_word(text, "tab") || is_word(text, "\\t") => Some(b'\t'),
        _ if is_word(text, "space") => Some(b' '),
        [byte] if !b"\"\r\n".contains(&byte) => Some(byte),
        _ => None,
    }
}

/// A file that counts the bytes that are read.
struct Counted(File, Arc<AtomicU64>);

impl Read for Counted {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(buffer)?;
        if len == 0 && !self.0.metadata()?.is_file() {
            // Ctrl-C also ends the writer of a pipe. It must stop the import before a truncated
            // row is stored.
            #[expect(
                clippy::disallowed_methods,
                reason = "no event says that no signal comes"
            )]
            std::thread::sleep(std::time::Duration::from_millis(50));
        }
        self.1.fetch_add(len as u64, Ordering::Relaxed);
        Ok(len)
    }
}

type Items = Box<dyn Iterator<Item = Result<Item, ReadError>> + Send>;

enum Source {
    File(Box<Reader>),
    Redis(Box<Keys>),
}

impl Source {
    fn items(
        self,
        client: Option<&Client>,
        is_merging: bool,
        has_rows_as_values: bool,
    ) -> Result<Items, Failure> {
        Ok(match self {
            Self::File(mut reader) if is_merging => {
                reader.escape_names();
                Box::new(reader.map(move |it| cells::check(it?, has_rows_as_values)))
            }
            Self::Redis(_) if is_merging => {
                return Err(Failure::usage(
                    "keys from Redis are copied as they are, and a merging keyspace holds only its own maps and sets: import into another keyspace",
                ));
            }
            Self::File(reader) => reader,
            Self::Redis(mut keys) => {
                keys.client = client.cloned();
                keys
            }
        })
    }
}

/// Shows what happens, and remembers it for the summary.
struct Report {
    name: String,
    /// What is counted: a row or a key.
    noun: &'static str,
    /// The number of rows, or 0 if it is unknown.
    total: u64,
    progress: Progress,
    /// Size of the file, or 0 for a pipe, and how much of it was read.
    len: u64,
    read: Arc<AtomicU64>,
    imported: Imported,
    /// The status of the first bad row.
    status: Option<Status>,
    /// `None` if every bad row is printed.
    repeats: Option<Repeats>,
    errors: Vec<Value>,
    notes: Vec<Value>,
}

pub(crate) async fn run(common: &Common, task: Import, output: &mut Output) -> Result<(), Failure> {
    let is_stdin = task.file.as_os_str() == "-";
    if is_stdin && common.at_prompt {
        return Err(Failure::usage("name a file: the shell reads stdin itself"));
    }
    let name = if is_stdin {
        "stdin".to_owned()
    } else if let Some(server) = &task.server {
        format!("{server:?}")
    } else {
        task.file.display().to_string()
    };
    let read = Arc::new(AtomicU64::new(0));
    let (path, options, counter) = (task.file, task.reading, read.clone());
    let has_rows_as_values =
        options.value.is_none() && (options.key.is_some() || options.key_template.is_some());
    let open = move || {
        if let Some(server) = task.server {
            return Ok((
                0,
                Ok(Source::Redis(Keys::open(&server, options.ttl)?.into())),
            ));
        }
        let file = if is_stdin {
            io::stdin().as_fd().try_clone_to_owned()?.into()
        } else {
            File::open(path)?
        };
        let len = file.metadata()?.len();
        let reader = Reader::new(Counted(file, counter), &options);
        Ok((len, reader.map(|it| Source::File(it.into()))))
    };
    let cannot = |error| Failure::local(format!("cannot read {name}: {error}"));
    let (len, source) = blocking(open).await.map_err(cannot)?;
    let source = source.map_err(|error| unreadable(&name, &error))?;
    let (noun, total) = match &source {
        Source::File(_) => ("row", 0),
        Source::Redis(keys) => ("key", keys.total),
    };
    let is_quiet = common.json || task.is_dry_run && io::stdout().is_terminal();
    let mut report = Report {
        progress: Progress::new(is_quiet, &format!("{noun}s")),
        noun,
        total,
        imported: Imported::default(),
        status: None,
        repeats: (!task.shows_all_errors).then(Repeats::default),
        errors: Vec::new(),
        notes: Vec::new(),
        name: name.clone(),
        len,
        read,
    };
    let ended = if task.is_dry_run {
        let items = source.items(None, cells::are_expected(common).await, has_rows_as_values)?;
        print_dry_run(items, &mut report).await
    } else {
        let stored = with_client(common, async |client| {
            // If these fail, the first write says why.
            let is_merging = is_merging(client).await;
            if is_merging.is_ok() {
                // A source's TTLs count from this time.
                let _ = client.confirm_time().await;
            }
            let items = source.items(
                Some(client),
                is_merging.unwrap_or(false),
                has_rows_as_values,
            )?;
            let imported = import(client, &task.storing, items, |event| report.note(event));
            tokio::select! {
                biased;
                () = common.interrupted() => Err(Failure::local("interrupted")),
                imported = imported => imported.map(drop).map_err(|error| stopped(&name, error)),
            }
        });
        Box::pin(stored).await
    };
    report.finish(ended, task.is_dry_run, output)
}

/// Prints the rows instead of storing them.
async fn print_dry_run(reader: Items, report: &mut Report) -> Result<(), Failure> {
    let (sender, mut events) = mpsc::channel(64);
    let writer = Writer::new(stdout()?, Format::JsonLines, false);
    let tell = move |event| drop(sender.blocking_send(event));
    let printed = blocking(move || dry_run(reader, writer, tell));
    let shown = async {
        while let Some(event) = events.recv().await {
            report.note(event);
        }
    };
    let (printed, ()) = tokio::join!(printed, shown);
    printed?
        .map(drop)
        .map_err(|error| unreadable(&report.name, &error))
}

fn placed(file: &str, remark: &Remark) -> String {
    let separator = if remark.line == 0 { ":" } else { "," };
    printable(&format!("{file}{separator} {remark}")).into_owned()
}

fn described(remark: &Remark, status: Option<Status>) -> Value {
    let mut object = Map::from_iter([("line".to_owned(), remark.line.into())]);
    object.extend(remark.key.as_ref().map(|it| json_bytes("key", it)));
    object.extend(status.map(|it| ("code".to_owned(), it.code().into())));
    object.insert("message".to_owned(), remark.text.clone().into());
    object.into()
}

fn unreadable(file: &str, error: &ReadError) -> Failure {
    let failure = Failure::new(error.status, placed(file, &error.remark));
    match error.remark.line {
        0 => failure,
        line => failure.fact("line", line),
    }
}

fn stopped(file: &str, error: ImportError) -> Failure {
    match error {
        ImportError::Read(error) => unreadable(file, &error),
        ImportError::Request { line, error } => {
            let mut failure = Failure::from(error);
            if line > 0 {
                failure = failure.fact("line", line);
                failure.message = format!("{file}, line {line}: {}", failure.message);
            }
            let advice = format!("{}.", how_to_retry(failure.status));
            failure.advice(&advice)
        }
        other => Failure::local(other.to_string()),
    }
}

impl Report {
    fn note(&mut self, event: Event) {
        match event {
            Event::Advanced(imported) => {
                let is_news = imported.rows / 256 != self.imported.rows / 256
                    || imported.bytes >> 20 != self.imported.bytes >> 20;
                self.imported = imported;
                if is_news {
                    // The rest of the file probably has rows like those so far.
                    let share = self.len as f64 / self.read.load(Ordering::Relaxed).max(1) as f64;
                    let all = (imported.rows as f64 * share.max(1.0)) as u64;
                    self.progress.set(
                        imported.rows,
                        all.max(self.total),
                        human_bytes(imported.bytes),
                    );
                }
            }
            Event::Bad(status, remark) => {
                let (repeats, read) = (self.repeats.as_mut(), self.imported.read);
                match repeats.map_or(Shown::Error, |it| it.count(&remark, read)) {
                    Shown::Error => self
                        .progress
                        .note(&format!("error: {}", placed(&self.name, &remark))),
                    Shown::Note(text) => self.progress.note(&format!("note: {text}")),
                    Shown::Nothing => {}
                }
                self.status.get_or_insert(status);
                if self.errors.len() < LISTED {
                    self.errors.push(described(&remark, Some(status)));
                }
            }
            Event::Note(remark) => {
                self.progress
                    .note(&format!("note: {}", placed(&self.name, &remark)));
                self.notes.push(described(&remark, None));
            }
            _ => {}
        }
    }

    fn finish(
        self,
        ended: Result<(), Failure>,
        is_dry_run: bool,
        output: &mut Output,
    ) -> Result<(), Failure> {
        self.progress.finish();
        for total in self.repeats.iter().flat_map(Repeats::totals) {
            self.progress.note(&format!("note: {total}"));
        }
        let Imported {
            rows,
            bytes,
            expired,
            locks,
            bad,
            present,
            ..
        } = self.imported;
        let verb = if is_dry_run {
            "would import"
        } else {
            "imported"
        };
        let noun = self.noun;
        let mut summary = format!("{verb} {}, {}", counted(rows, noun), human_bytes(bytes));
        for (count, noun) in [
            (expired, &*format!("expired {noun}")),
            (present, "present key"),
            (locks, "lock"),
            (bad, &*format!("bad {noun}")),
        ] {
            if count > 0 {
                summary += &format!("; {} left out", counted(count, noun));
            }
        }
        let facts = [
            ("count", rows.into()),
            ("bytes", bytes.into()),
            ("expired", expired.into()),
            ("present", present.into()),
            ("locks", locks.into()),
            ("bad", bad.into()),
            ("errors", Value::Array(self.errors)),
            ("notes", Value::Array(self.notes)),
        ];
        let facts = facts.map(|(name, value)| (name.to_owned(), value));
        let mut failure = match (ended, self.status) {
            (Err(failure), _) if self.imported == Imported::default() => failure,
            (Err(failure), _) => failure.advice(&format!("Until then: {summary}.")),
            (Ok(()), Some(status)) => Failure::new(status, summary),
            (Ok(()), None) if output.is_json() => {
                let mut object = done(&summary);
                object.extend(facts);
                return output.object(object);
            }
            (Ok(()), None) if is_dry_run => {
                // The rows have stdout.
                self.progress.note(&summary);
                return Ok(());
            }
            (Ok(()), None) => return output.line(summary),
        };
        failure.facts.extend(facts);
        Err(failure)
    }
}
