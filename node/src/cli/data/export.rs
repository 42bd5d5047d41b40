//! `dunlin export`.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use dunlin_durable::{Draft, Kind};
use dunlin_exchange::{ExportError, ExportOptions, Exported, Format, Writer, export};
use dunlin_protocol::forms::unquote;

use super::values::{blocking, is_stdout};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, level};
use crate::cli::terminal::output::{Output, counted, human_bytes, say};
use crate::cli::terminal::progress::Progress;

/// Extensions that promise another kind of file than an export can be.
const FOREIGN: [&str; 8] = ["xlsx", "xls", "ods", "parquet", "zip", "zst", "xz", "bz2"];

/// Write keys and values as JSON Lines or CSV
///
/// `dunlin import` restores an export exactly, including binary keys and values, attributes, expiry
/// times and large values. Like a scan, an export is not a snapshot and is not sorted.
///
/// The file appears only when it is complete. On stdout, a failed export ends with an error or a
/// truncated row, which makes `dunlin import` fail too.
///
/// In CSV, cells that a spreadsheet would interpret as a formula, number or date are escaped with a
/// leading apostrophe. `dunlin import` removes it.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin export all.jsonl.gz
  dunlin export users.csv --prefix user:
  dunlin export --keyspace old | dunlin import - --keyspace new")]
pub(crate) struct RawExport {
    /// File to write. A name that ends in .gz is compressed with gzip [default: stdout]
    file: Option<PathBuf>,
    /// Export only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// jsonl, csv or tsv [default: from the file extension, or jsonl]
    #[arg(long, value_name = "FORMAT")]
    format: Option<String>,
    /// Consistency level: one, two, three, a number, quorum, all, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    level: Option<String>,
}

#[derive(Debug)]
pub(crate) struct Export {
    file: Option<PathBuf>,
    format: Format,
    is_gzip: bool,
    options: ExportOptions,
}

impl TryFrom<RawExport> for Export {
    type Error = Failure;

    fn try_from(raw: RawExport) -> Result<Self, Failure> {
        let path = raw.file.as_deref().unwrap_or(Path::new(""));
        let extension = path.extension().unwrap_or_default();
        if let Some(foreign) = FOREIGN.iter().find(|it| extension.eq_ignore_ascii_case(it)) {
            return Err(Failure::usage(format!(
                "an export cannot be a .{foreign} file: let the name end in .jsonl or .csv, perhaps with .gz"
            )));
        }
        let (likely, is_gzip) = Format::of_file(&path.to_string_lossy());
        let named = raw.format.map(|word| {
            Format::named(unquote(&word)).ok_or_else(|| {
                Failure::usage(format!("--format must be jsonl, csv or tsv, not `{word}`"))
            })
        });
        let mut options = ExportOptions::default();
        options.prefix = raw.prefix.unwrap_or_default().into_vec().into();
        options.level = level(raw.level)?;
        Ok(Self {
            format: named.transpose()?.or(likely).unwrap_or(Format::JsonLines),
            file: raw.file,
            is_gzip,
            options,
        })
    }
}

pub(crate) async fn run(common: &Common, task: Export, output: &mut Output) -> Result<(), Failure> {
    let Some(path) = task.file.as_deref().filter(|path| !is_stdout(path)) else {
        let is_quiet = common.json || output.is_terminal();
        // The rows have stdout to themselves, also with `--json`.
        let exported = write(common, &task, stdout()?, is_quiet, Failure::from).await;
        let exported = exported.map_err(Failure::reported)?;
        // The shell may have redirected it to a file.
        dunlin_durable::sync(&stdout()?)?;
        if !is_quiet {
            say(&summary(exported));
        }
        return Ok(());
    };
    let cannot = |e| Failure::local(format!("cannot write {}: {e}", path.display()));
    let own = path.to_owned();
    let destination = blocking(move || Draft::open(&own, Kind::Output))
        .await
        .map_err(cannot)?;
    let file = destination.writer().map_err(cannot)?;
    let exported = tokio::select! {
        biased;
        exported = write(common, &task, file, common.json, cannot) => exported,
        () = common.interrupted() => Err(Failure::local("interrupted")),
    };
    let exported = exported.map_err(|failure| {
        if destination.is_stream() {
            return failure;
        }
        failure.advice(&format!("Nothing was written to {}.", path.display()))
    })?;
    blocking(|| destination.commit()).await.map_err(cannot)?;
    let facts = [
        ("count", exported.keys.into()),
        ("bytes", exported.bytes.into()),
    ];
    output.result(&summary(exported), facts)
}

/// Writes the rows into an open file. `cannot` describes an error of the file.
async fn write(
    common: &Common,
    task: &Export,
    file: File,
    is_quiet: bool,
    cannot: impl Fn(io::Error) -> Failure,
) -> Result<Exported, Failure> {
    let mut unused = Some(Writer::new(file, task.format, task.is_gzip));
    let progress = Progress::new(is_quiet, "keys");
    let show = |so_far: Exported| progress.set(so_far.keys, so_far.keys, human_bytes(so_far.bytes));
    let exported = with_client(common, async |client| {
        let writer = unused.take().expect("this runs once");
        export(client, &task.options, writer, show)
            .await
            .map_err(|error| match error {
                ExportError::Request(error) => error.into(),
                ExportError::Output(error) => cannot(error),
                other => Failure::local(other.to_string()),
            })
    });
    let exported = Box::pin(exported).await;
    progress.finish();
    if let (Some(writer), Err(failure)) = (unused, &exported) {
        // No output at all would look like an empty keyspace. The first error is the one to tell.
        let _ = writer.fail(failure.status, &failure.message);
    }
    let prefix = &task.options.prefix;
    if exported.as_ref().is_ok_and(|it| it.keys == 0) && prefix.ends_with(b"*") {
        say("note: a prefix is not a pattern: leave out the `*`");
    }
    exported
}

fn summary(exported: Exported) -> String {
    let (keys, bytes) = (counted(exported.keys, "key"), human_bytes(exported.bytes));
    format!("exported {keys}, {bytes}")
}

/// Returns stdout as a file, which another thread can write to.
pub(crate) fn stdout() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}
