//! [`Transcript`]: passes the output of a command on, and keeps its end.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal, PipeWriter, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;

const MAX_BYTES: usize = 1 << 20;
/// How long the rest of the output may take once the command has ended.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Transcript {
    end: Arc<Mutex<VecDeque<u8>>>,
    /// Closes once all output is passed on.
    copying: mpsc::Receiver<()>,
}

impl Transcript {
    /// Returns the command's stdout and stderr. A terminal is not replaced, so that colours and
    /// debuggers work.
    pub(super) fn start() -> io::Result<(Self, [Option<PipeWriter>; 2])> {
        let (end, (alive, copying)) = (Arc::<Mutex<VecDeque<u8>>>::default(), mpsc::channel(1));
        let tee = |mut target: File| {
            if target.is_terminal() {
                return io::Result::Ok(None);
            }
            let ((mut reader, writer), end, alive) = (io::pipe()?, end.clone(), alive.clone());
            thread::Builder::new().spawn(move || {
                let (_alive, mut buffer) = (alive, vec![0; 64 << 10]);
                while let Ok(len @ 1..) = reader.read(&mut buffer) {
                    let mut end = end.lock().unwrap_or_else(PoisonError::into_inner);
                    end.extend(&buffer[..len]);
                    let excess = end.len().saturating_sub(MAX_BYTES);
                    end.drain(..excess);
                    drop(end);
                    // The command then learns that its reader has gone.
                    if pass_on(&mut target, &buffer[..len]).is_err() {
                        return;
                    }
                }
            })?;
            Ok(Some(writer))
        };
        let out = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        let err = File::from(io::stderr().as_fd().try_clone_to_owned()?);
        let identity = |it: &File| it.metadata().map(|it| (it.dev(), it.ino()));
        // One pipe keeps the order of both streams.
        let is_shared = identity(&out)? == identity(&err)?;
        let out = tee(out)?;
        let err = if is_shared {
            out.as_ref().map(PipeWriter::try_clone).transpose()?
        } else {
            tee(err)?
        };
        Ok((Self { end, copying }, [out, err]))
    }

    /// Returns the end of the output, once the command's processes have ended.
    pub(super) async fn finish(mut self) -> Vec<u8> {
        let _ = timeout(DRAIN_TIMEOUT, self.copying.recv()).await;
        let end = self.end.lock().unwrap_or_else(PoisonError::into_inner);
        end.iter().copied().collect()
    }
}

/// Writes all bytes, also to a pipe that somebody has made non-blocking.
fn pass_on(target: &mut File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match target.write(bytes) {
            Ok(len) => bytes = &bytes[len..],
            Err(it) if matches!(it.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {
                #[expect(clippy::disallowed_methods, reason = "this thread only copies")]
                thread::sleep(Duration::from_millis(5));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Returns the last lines of some output for a page, without its colours.
pub(super) fn excerpt(output: &[u8]) -> String {
    const LINES: usize = 40;
    let text = String::from_utf8_lossy(&output[output.len().saturating_sub(16 << 10)..]);
    let mut parts = text.split("\x1b[");
    let first = parts.next();
    let after_code = parts.filter_map(|it| Some(it.split_once(char::is_alphabetic)?.1));
    let plain = String::from_iter(first.into_iter().chain(after_code));
    let lines = Vec::from_iter(plain.trim_end().lines());
    lines[lines.len().saturating_sub(LINES)..].join("\n")
}
