//! Values that commands read from files and write to files, piece by piece.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use dunlin_client::{Client, Download, Key, PutStream, Uploaded};
use dunlin_durable::{Draft, Kind};
use dunlin_protocol::{CHUNK_LEN, Status, WHOLE_LEN};
use rustix::fs::{FileType, fstat};
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, ReadBuf};

use super::receipt;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, Source};
use crate::cli::terminal::output::Output;
use crate::cli::terminal::progress::Meter;

/// Size of the largest value that is printed as JSON.
const MOST_JSON_BYTES: u64 = 16 << 20;

/// A value that is to be stored. It counts the bytes that are read.
pub(crate) struct Input {
    reader: Pin<Box<dyn AsyncRead + Send>>,
    meter: Meter,
    /// Set at the end of a pipe.
    ending: Option<Pin<Box<tokio::time::Sleep>>>,
    /// The length that it had when it was opened, if that is known.
    len: Option<u64>,
}

impl Input {
    pub(crate) async fn open(common: &Common, source: Source) -> Result<Self, Failure> {
        let (reader, len): (Pin<Box<dyn AsyncRead + Send>>, _) = match source {
            Source::Bytes(bytes) => {
                let len = bytes.len() as u64;
                (Box::pin(io::Cursor::new(bytes)), Some(len))
            }
            Source::File(path) => {
                let cannot =
                    |e: io::Error| Failure::local(format!("cannot read {}: {e}", path.display()));
                let file = File::open(&path).await.map_err(cannot)?;
                let found = file.metadata().await.map_err(cannot)?;
                if found.is_dir() {
                    return Err(cannot(io::Error::other(
                        "it is a folder: use `dunlin cp -r`",
                    )));
                }
                (Box::pin(file), found.is_file().then_some(found.len()))
            }
            Source::Stdin | Source::Pipe if common.at_prompt => {
                return Err(Failure::usage(
                    "the value is missing: the shell reads its commands from stdin, so pass VALUE or --file FILE",
                ));
            }
            Source::Pipe if !is_piped() => {
                return Err(Failure::usage(
                    "the value is missing: pass VALUE or --file FILE, or pipe it in, as in `date | dunlin put now`",
                ));
            }
            Source::Stdin | Source::Pipe => (Box::pin(tokio::io::stdin()), None),
        };
        let meter = Meter::new(common.json, len);
        Ok(Self {
            reader,
            meter,
            len,
            ending: None,
        })
    }

    /// Reads a file that is open.
    pub(crate) fn of_file(file: std::fs::File, meter: &Meter) -> Self {
        Self {
            len: file
                .metadata()
                .ok()
                .filter(|found| found.is_file())
                .map(|found| found.len()),
            reader: Box::pin(File::from_std(file)),
            meter: meter.clone(),
            ending: None,
        }
    }

    /// Reads all of a value that is sent in one piece.
    pub(crate) async fn whole(self) -> Result<Vec<u8>, Failure> {
        let mut value = Vec::new();
        let mut reader = self.take(WHOLE_LEN as u64 + 1);
        let read = reader.read_to_end(&mut value).await;
        read.map_err(|e| Failure::local(format!("cannot read the value: {e}")))?;
        if value.len() <= WHOLE_LEN {
            Ok(value)
        } else {
            let message = format!("the value has more than {WHOLE_LEN} bytes");
            Err(Failure::new(Status::ValueTooLarge, message))
        }
    }

    /// Returns the put that stores it under a key.
    pub(crate) fn put<'a>(self, client: &Client, key: &Key) -> PutStream<'a> {
        let len = self.len;
        let put = client.put_stream(key.to_bytes(), self);
        match len {
            Some(len) => put.expected_len(len),
            None => put,
        }
    }

    pub(crate) fn meter(&self) -> Meter {
        self.meter.clone()
    }
}

impl AsyncRead for Input {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ending.is_none() {
            let before = buffer.filled().len();
            ready!(self.reader.as_mut().poll_read(context, buffer))?;
            let read = buffer.filled().len() - before;
            if read > 0 {
                self.meter.advance(read as u64);
                return Poll::Ready(Ok(()));
            }
            // Ctrl-C also ends the writer of a pipe. The runtime must see the signal before a
            // truncated value is stored.
            let pause = || Box::pin(tokio::time::sleep(std::time::Duration::from_millis(1)));
            self.ending = self.len.is_none().then(pause);
        }
        if let Some(ending) = &mut self.ending {
            ready!(ending.as_mut().poll(context));
        }
        self.meter.end();
        Poll::Ready(Ok(()))
    }
}

/// Sends a value until it is stored, or until Ctrl-C. If a part of it has arrived by then, the
/// error says how to proceed.
pub(crate) async fn send(
    common: &Common,
    put: PutStream<'_>,
    meter: &Meter,
    wants_receipt: bool,
    output: &mut Output,
) -> Result<Uploaded, Failure> {
    let upload = put.upload_id();
    let sending = async {
        if wants_receipt {
            put.with_regional_receipt().await
        } else {
            (put.await, None)
        }
    };
    let ended = tokio::select! {
        biased;
        () = common.interrupted() => Err(if meter.has_ended() {
            let message = "interrupted. The write may have been applied, or still may be";
            Failure::new(Status::OutcomeUnknown, message)
        } else {
            Failure::local("interrupted. The key is unchanged")
        }),
        (stored, receipt) = sending => {
            receipt::show(stored.map_err(|error| error.reason), receipt, output)
        }
    };
    meter.finish(ended.as_ref().ok().map(|uploaded| &uploaded.hash));
    ended.map_err(|failure| {
        let is_final = matches!(
            failure.status,
            Status::PreconditionFailed | Status::Forbidden | Status::ValueTooLarge
        );
        // Nothing has arrived of a value that is sent whole.
        if is_final || meter.bytes() <= CHUNK_LEN.into() {
            return failure;
        }
        let advice = format!("To send only the rest, run the same command with --resume {upload}");
        failure.advice(&advice).fact("upload", upload.to_string())
    })
}

/// Returns whether stdin is a pipe or a file, and not a terminal or /dev/null.
fn is_piped() -> bool {
    fstat(io::stdin()).is_ok_and(|found| {
        matches!(
            FileType::from_raw_mode(found.st_mode),
            FileType::Fifo | FileType::RegularFile | FileType::Socket
        )
    })
}

/// Writes a value into a file, see [`Kind::Output`].
pub(crate) async fn save(value: &mut Download, path: &Path, meter: &Meter) -> Result<(), Failure> {
    let cannot = |e| unwritable(path, &e);
    // A pipe opens only when it has a reader, and the connections must stay alive meanwhile.
    let own = path.to_owned();
    let destination = blocking(move || Draft::open(&own, Kind::Output))
        .await
        .map_err(cannot)?;
    write_to_file(value, destination.writer().map_err(cannot)?, meter, cannot).await?;
    blocking(|| destination.commit()).await.map_err(cannot)
}

/// Runs work that may block on another thread.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!("cannot write {}: {error}", path.display()))
}

/// Writes a value to stdout. On a terminal it also ends the line, for the shell's prompt.
pub(crate) async fn print(
    value: &mut Download,
    output: &mut Output,
    meter: &Meter,
) -> Result<(), Failure> {
    output.flush()?;
    // Writing to a pipe that nobody reads must not hold up the connections.
    let stdout = io::stdout().as_fd().try_clone_to_owned()?;
    let last = write_to_file(value, stdout.into(), meter, Failure::from).await?;
    if output.is_terminal() && last != Some(b'\n') {
        output.line("")?;
    }
    Ok(())
}

/// Writes a value into an open file. Returns the last byte.
async fn write_to_file(
    value: &mut Download,
    file: std::fs::File,
    meter: &Meter,
    cannot: impl Fn(io::Error) -> Failure,
) -> Result<Option<u8>, Failure> {
    let (mut file, mut last) = (File::from_std(file), None);
    while let Some(piece) = value.next().await {
        let piece = piece?;
        file.write_all(&piece).await.map_err(&cannot)?;
        meter.advance(piece.len() as u64);
        last = piece.last().copied();
    }
    file.flush().await.map_err(&cannot)?;
    Ok(last)
}

/// Returns a value that is printed as a part of a JSON object.
pub(crate) async fn for_json(value: Download) -> Result<Bytes, Failure> {
    if value.len > MOST_JSON_BYTES {
        let message = "the value is too large for JSON: write it to a file";
        return Err(Failure::usage(message));
    }
    Ok(value.into_bytes().await?)
}

/// Returns whether a path is `-`, or another name of stdout, such as /dev/stdout.
pub(crate) fn is_stdout(path: &Path) -> bool {
    let is_same = || {
        let stdout = super::export::stdout()?.metadata()?;
        let named = std::fs::metadata(path)?;
        io::Result::Ok((named.dev(), named.ino()) == (stdout.dev(), stdout.ino()))
    };
    path.as_os_str() == "-" || is_same().unwrap_or(false)
}

/// Formats a BLAKE3 in hexadecimal, as `b3sum` prints it.
pub(crate) fn hex(hash: &[u8; 32]) -> String {
    blake3::Hash::from_bytes(*hash).to_hex().to_string()
}
