//! `dunlin watch`.

use std::ffi::OsString;
use std::future::pending;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;

use dunlin_client::{ChangeToken, Client, Entry, Key, Level, ReadAhead, Stamp, WatchEvent};
use dunlin_protocol::Cell;
use dunlin_protocol::forms::{is_unprintable, printable};
use rustix::fs::{FileType, fstat};
use serde_json::{Map, Value};
use tokio::fs::File;
use tokio::io::{AsyncWriteExt, Interest};
use tokio::net::unix::pipe;

use super::scan::{has_cells, json_key};
use super::values::for_json;
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, key};
use crate::cli::terminal::output::{json_bytes, say};

/// Print the changes of a key, or of all keys with a prefix
///
/// Reports on stderr when the watch is established. From then on, the latest state of each changed
/// key is printed at least once, even if nodes fail. Intermediate states may be skipped, and there
/// is no ordering across keys. A value may expire without an event.
///
/// Each line has `put`, the key and the value, or `delete` and the key, separated by tabs. Control
/// characters are escaped, and values above 256 KiB are omitted.
///
/// With --json, each line is an object with `event`, `key`, `version`, a `token` for --resume and,
/// unless the key was deleted, `value`. Binary data is in `key_hex` and `value_hex`. A value above
/// 16 MiB, or a large value that has already been replaced, has `value_omitted`.
///
/// A `reset` event, whose key is the prefix, means that changes were missed. Discard your copy of
/// the keys: all live keys follow.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin watch config
  dunlin watch --prefix user: --initial --json
  dunlin watch job:7 --count 1             Wait for the next change")]
pub(crate) struct RawWatch {
    /// The key to watch
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    key: Option<OsString>,
    /// Watch all keys with this prefix. An empty prefix matches every key
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Print the current values first. Ignored when resuming
    #[arg(long)]
    initial: bool,
    /// Resume after the event with this token. The last changes before it may be repeated
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    resume: Option<ChangeToken>,
    /// Omit the values
    #[arg(long)]
    keys_only: bool,
    /// Exit after this many changes
    #[arg(long, alias = "limit", value_name = "N")]
    count: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Watch {
    subject: Subject,
    is_initial: bool,
    resume: Option<ChangeToken>,
    keys_only: bool,
    count: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Subject {
    Key(Key),
    Prefix(Vec<u8>),
}

/// What one line says.
enum Line {
    Put(Entry),
    /// It has no version if a reset has shown that the key is gone.
    Delete(Key, Option<Stamp>),
    Reset(Vec<u8>),
}

impl TryFrom<RawWatch> for Watch {
    type Error = Failure;

    fn try_from(raw: RawWatch) -> Result<Self, Failure> {
        if raw.count == Some(0) {
            return Err(Failure::usage("--count is at least 1"));
        }
        let subject = match raw.key {
            Some(text) => Subject::Key(key(text)?),
            None => Subject::Prefix(raw.prefix.unwrap_or_default().into_vec()),
        };
        Ok(Self {
            subject,
            is_initial: raw.initial && raw.resume.is_none(),
            resume: raw.resume,
            keys_only: raw.keys_only,
            count: raw.count,
        })
    }
}

pub(crate) async fn run(common: &Common, watch: Watch) -> Result<(), Failure> {
    with_client(common, async |client| {
        tokio::select! {
            biased;
            () = interruption(common) => match watch.count {
                // A script must not continue as if the events had come.
                Some(_) if !common.at_prompt => Err(Failure::local("interrupted")),
                _ => Ok(()),
            },
            () = closed_pipe() => Ok(()),
            ended = Box::pin(follow(client, &watch, common.json)) => ended,
        }
    })
    .await
}

/// Waits for Ctrl-C. A shell that runs a script is left to end by it.
pub(crate) async fn interruption(common: &Common) {
    let is_script = common.at_prompt && !io::stdin().is_terminal();
    if is_script || tokio::signal::ctrl_c().await.is_err() {
        pending::<()>().await;
    }
}

/// Waits until stdout is a pipe that nobody reads. The next line may be hours away.
async fn closed_pipe() {
    let closed = async {
        let stdout = io::stdout().as_fd().try_clone_to_owned().ok()?;
        let kind = FileType::from_raw_mode(fstat(&stdout).ok()?.st_mode);
        (kind == FileType::Fifo).then_some(())?;
        // Nothing is written through it, so the pipe may keep blocking.
        let end = pipe::Sender::from_owned_fd_unchecked(stdout).ok()?;
        end.ready(Interest::ERROR).await.ok()
    };
    if closed.await.is_none() {
        pending::<()>().await;
    }
}

async fn follow(client: &Client, watch: &Watch, is_json: bool) -> Result<(), Failure> {
    if let Subject::Key(key) = &watch.subject
        && has_cells(client)
        && Cell::parse(key.as_bytes()).is_none()
    {
        return Err(Failure::usage(format!(
            "a merging keyspace cannot have the key `{key}`: watch a map with `--prefix NAME/map/`, or a set with `--prefix NAME/set/`"
        )));
    }
    let (mut request, what) = match &watch.subject {
        Subject::Key(key) => (
            client.watch(key.to_bytes()),
            format!("the key `{}`", shown(key.as_bytes())),
        ),
        Subject::Prefix(prefix) => (
            client.watch_prefix(prefix.clone()),
            format!("the keys that begin with `{}`", shown(prefix)),
        ),
    };
    if watch.is_initial {
        request = request.initial();
    }
    if watch.keys_only {
        request = request.keys_only();
    }
    let events = request.resume(watch.resume.clone()).await?;
    say(&format!("watching {what}"));
    if matches!(&watch.subject, Subject::Prefix(prefix) if prefix.ends_with(b"*")) {
        say("note: a prefix is not a pattern, so its `*` is literal");
    }
    // From here on, stdout has nothing but changes.
    let printed = print(events, watch, is_json).await;
    printed.map_err(Failure::reported)
}

async fn print(
    mut events: dunlin_client::Watch,
    watch: &Watch,
    is_json: bool,
) -> Result<(), Failure> {
    // Writing to a pipe that is full must not hold up the connections.
    let mut stdout = File::from_std(io::stdout().as_fd().try_clone_to_owned()?.into());
    let (mut lines, mut changes) = (Lines::new(watch), 0);
    let mut texts = ReadAhead::<(String, bool)>::default();
    let mut ended = None;
    let has_cells = has_cells(&events.client());
    loop {
        let is_open = ended.is_none() && Some(changes) != watch.count && texts.has_capacity();
        let event = tokio::select! {
            biased;
            Some((text, is_reset)) = texts.next() => {
                if is_reset {
                    say("note: changes were missed, and all live keys follow");
                }
                stdout.write_all(text.as_bytes()).await?;
                stdout.flush().await?;
                continue;
            }
            event = events.next(), if is_open => event,
            else => return Ok(ended.unwrap_or(Ok(()))?),
        };
        let event = match event.transpose() {
            Ok(Some(event)) => event,
            last => {
                ended = Some(last.map(drop));
                continue;
            }
        };
        let Some(mut line) = lines.of(event) else {
            continue;
        };
        let is_reset = matches!(line, Line::Reset(_));
        if !is_reset {
            changes += 1;
        }
        let bytes = if let Line::Put(entry) = &line {
            entry.value_len
        } else {
            0
        };
        let keys_only = watch.keys_only;
        let json = is_json.then(|| (events.client(), events.token()));
        texts.push(bytes, async move {
            let Some((client, token)) = json else {
                return (line.text(keys_only), is_reset);
            };
            if let Line::Put(entry) = &mut line
                && !keys_only
            {
                complete(&client, entry).await;
            }
            (line.json(keys_only, has_cells, &token), is_reset)
        });
    }
}

/// Turns events into lines.
struct Lines {
    subject: Subject,
    /// Whether the next reset is that of `--initial`, which leaves nothing to forget.
    is_first: bool,
    /// Whether the one key was reset, and has not been listed since.
    is_missing: bool,
}

impl Lines {
    fn new(watch: &Watch) -> Self {
        Self {
            subject: watch.subject.clone(),
            is_first: watch.is_initial,
            is_missing: false,
        }
    }

    /// Returns the line of an event, if it has one. The reset of one key becomes its put or delete.
    fn of(&mut self, event: WatchEvent) -> Option<Line> {
        let was_missing = std::mem::take(&mut self.is_missing);
        match (event, &self.subject) {
            (WatchEvent::Put(entry), _) => Some(Line::Put(entry)),
            (WatchEvent::Delete { key, version, .. }, _) => Some(Line::Delete(key, Some(version))),
            (WatchEvent::Reset, _) if std::mem::take(&mut self.is_first) => None,
            (WatchEvent::Reset, Subject::Prefix(prefix)) => Some(Line::Reset(prefix.clone())),
            (WatchEvent::Reset, Subject::Key(_)) => {
                self.is_missing = true;
                None
            }
            (WatchEvent::Progress { .. }, Subject::Key(key)) if was_missing => {
                Some(Line::Delete(key.clone(), None))
            }
            _ => None,
        }
    }
}

/// Fetches a large value, which an event does not bring. If that fails, its line says so.
async fn complete(client: &Client, entry: &mut Entry) {
    if entry.has_value() {
        return;
    }
    let read = client
        .get_stream(entry.key.to_bytes())
        .consistency(Level::Quorum);
    if let Ok(Some(found)) = read.await
        && found.version == entry.version
        && let Ok(value) = for_json(found).await
    {
        entry.value = value;
    }
}

impl Line {
    /// Returns the name of the event, and the key.
    fn head(&self) -> (&'static str, &[u8]) {
        match self {
            Self::Put(entry) => ("put", entry.key.as_bytes()),
            Self::Delete(key, _) => ("delete", key.as_bytes()),
            Self::Reset(prefix) => ("reset", prefix),
        }
    }

    fn text(&self, keys_only: bool) -> String {
        let (event, key) = self.head();
        let value = match self {
            Self::Put(entry) if !keys_only && entry.has_value() => {
                format!("\t{}", shown(&entry.value))
            }
            Self::Put(entry) if !keys_only => format!("\t.. ({} bytes)", entry.value_len),
            _ => String::new(),
        };
        format!("{event}\t{}{value}\n", shown(key))
    }

    fn json(&self, keys_only: bool, has_cells: bool, token: &ChangeToken) -> String {
        let (event, key) = self.head();
        let mut object = Map::from_iter([("event".to_owned(), event.into())]);
        object.extend(json_key(key, has_cells && !matches!(self, Self::Reset(_))));
        let mut add = |name: &str, value: Value| drop(object.insert(name.to_owned(), value));
        match self {
            Self::Put(entry) => {
                add("version", entry.version.to_string().into());
                add("value_len", entry.value_len.into());
                if entry.expires_at.is_some() {
                    add("expires_at_millis", entry.expires_at.0.into());
                }
                if !keys_only && entry.has_value() {
                    let (name, value) = json_bytes("value", &entry.value);
                    add(&name, value);
                } else if !keys_only {
                    add("value_omitted", true.into());
                }
            }
            Self::Delete(_, Some(version)) => add("version", version.to_string().into()),
            Self::Delete(_, None) | Self::Reset(_) => {}
        }
        add("token", token.to_string().into());
        let mut line = String::new();
        // JSON allows some control characters in a string, and a terminal would act on them.
        for c in Value::Object(object).to_string().chars() {
            if is_unprintable(c) {
                line.push_str(&format!("\\u{:04x}", u32::from(c)))
            } else {
                line.push(c)
            }
        }
        line + "\n"
    }
}

/// Returns bytes as text that stays in its line, and does not act on a terminal.
fn shown(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) => printable(text).into_owned(),
        Err(_) => bytes.escape_ascii().to_string(),
    }
}
