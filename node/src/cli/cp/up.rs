//! Copies files into the cluster.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dunlin_client::boxed;
use dunlin_client::{Counts, Error, Retries, retry};
use dunlin_protocol::{Key, Status, WHOLE_LEN};
use tokio::task::JoinSet;

use super::local::{Found, Walk};
use super::{Done, HASH, IN_FLIGHT, Remote, Tally, acquire_permit, count_finished, join};
use crate::cli::data::values::{Input, blocking, hex};
use crate::cli::failure::Failure;
use crate::cli::terminal::progress::{Meter, Progress};

pub(super) async fn run(
    mut remote: Remote,
    source: &Path,
    mut prefix: Vec<u8>,
    recursive: bool,
    is_quiet: bool,
    progress: &Progress,
) -> Result<Tally, Failure> {
    let unreadable =
        |e: io::Error| Failure::local(format!("cannot read {}: {e}", source.display()));
    let metadata = std::fs::metadata(source).map_err(unreadable)?;
    if metadata.is_dir() && !recursive {
        return Err(Failure::usage(format!(
            "{} is a folder: add -r to copy it",
            source.display()
        )));
    }
    let folder = metadata.is_dir() || prefix.is_empty() || prefix.ends_with(b"/");
    if metadata.is_dir() && !prefix.is_empty() && !prefix.ends_with(b"/") {
        prefix.push(b'/');
    }
    remote.keeps_locks = recursive;
    let mut tally = Tally::default();
    let mut tasks = JoinSet::new();
    for found in Walk::new(source) {
        let (path, len) = match found {
            Found::File(path, len) => (path, Some(len)),
            // A pipe or a device that is named explicitly is read, as `cp` reads it.
            Found::Skipped(..) if !recursive => (PathBuf::new(), None),
            Found::Skipped(path, what) => {
                tally.skipped += 1;
                progress.note(&format!(
                    "note: skipped {}, which is {what}",
                    path.display()
                ));
                continue;
            }
            Found::Unreadable(path, why) => {
                tally.failed(Status::Local);
                progress.note(&format!(
                    "{}: {why} ({})",
                    path.display(),
                    Status::Local.code()
                ));
                continue;
            }
        };
        progress.found(1);
        let (file, name) = if path.as_os_str().is_empty() {
            (
                source.to_owned(),
                source.file_name().unwrap_or_default().as_bytes().to_vec(),
            )
        } else {
            (source.join(&path), path.as_os_str().as_bytes().to_vec())
        };
        let key = if folder {
            [&prefix[..], &name].concat()
        } else {
            prefix.clone()
        };
        let key = match Key::new(key) {
            Ok(key) => key,
            Err(error) => {
                let why = format!(
                    "{}: {error} ({})",
                    file.display(),
                    Status::InvalidKey.code()
                );
                Done::Refused(why).count(&mut tally, progress);
                continue;
            }
        };
        if tasks.len() >= IN_FLIGHT {
            join(&mut tasks, &mut tally, progress).await?;
        }
        let (remote, meter) = (remote.clone(), Meter::new(is_quiet, len));
        match len {
            None => tasks.spawn(boxed(copy_pipe(remote, file, key, meter))),
            Some(len) if len > WHOLE_LEN as u64 => {
                tasks.spawn(boxed(copy_large(remote, file, len, key, meter)))
            }
            Some(_) => tasks.spawn(boxed(copy(remote, file, key))),
        };
        count_finished(&mut tasks, &mut tally, progress)?;
    }
    while !tasks.is_empty() {
        join(&mut tasks, &mut tally, progress).await?;
    }
    Ok(tally)
}

/// Returns how a copy ends that may not begin, because it would replace a lock.
async fn check_lock(remote: &Remote, file: &Path, key: &Key) -> Option<Done> {
    if !remote.keeps_locks {
        return None;
    }
    match retry(|| remote.client.is_lock(key.as_bytes(), remote.level)).await {
        Ok(false) => None,
        Ok(true) => Some(Done::Skipped(format!(
            "{}, which would replace a lock",
            file.display()
        ))),
        Err(error) => Some(failed(file, error.status(), &error)),
    }
}

async fn copy(remote: Remote, file: PathBuf, key: Key) -> Done {
    let path = file.clone();
    let read = blocking(move || {
        let mut bytes = Vec::new();
        let mut opened = File::open(path)?.take(WHOLE_LEN as u64 + 1);
        opened.read_to_end(&mut bytes)?;
        let hash = hex(blake3::hash(&bytes).as_bytes());
        Ok((Bytes::from(bytes), hash))
    });
    let (bytes, hash) = match read.await {
        Ok(read) => read,
        Err(error) => return failed(&file, Status::Local, &error),
    };
    // The file has grown, or its size says nothing, as in /proc.
    if bytes.len() > WHOLE_LEN {
        let (len, meter) = (bytes.len() as u64, Meter::new(true, None));
        return Box::pin(copy_large(remote, file, len, key, meter)).await;
    }
    if let Some(done) = check_lock(&remote, &file, &key).await {
        return done;
    }
    let put = remote.client.put(key.to_bytes(), bytes.clone());
    let put = put.consistency(remote.level).attribute(HASH, hash);
    match Retries::default().write(put).await {
        Ok(_) => Done::Copied(bytes.len() as u64),
        Err(error) => failed(&file, error.status(), &error),
    }
}

/// Copies a file piece by piece. What an attempt has stored is not sent again by the next one. A
/// large value has a checksum of its own.
async fn copy_large(remote: Remote, file: PathBuf, len: u64, key: Key, meter: Meter) -> Done {
    let _permit = acquire_permit(len).await;
    if let Some(done) = check_lock(&remote, &file, &key).await {
        return done;
    }
    let mut upload = None;
    let put = || {
        meter.restart();
        let put = File::open(&file).map(|opened| {
            let put = Input::of_file(opened, &meter).put(&remote.client, &key);
            let put = put.consistency(remote.level);
            match upload {
                Some(upload) => put.resume(upload),
                None => {
                    upload = Some(put.upload_id());
                    put
                }
            }
        });
        async {
            let unreadable = |error: io::Error| Error::Refused {
                status: Status::Local,
                message: error.to_string(),
                counts: Counts::default(),
            };
            Ok(put.map_err(unreadable)?.upload().await?)
        }
    };
    let stored: Result<_, Error> = async {
        let write = retry(put).await?;
        let digest = write.value_digest().expect("it is a put");
        Retries::default().write(write).await.map(|_| digest)
    }
    .await;
    meter.finish(stored.as_ref().ok().map(|(_, hash)| hash));
    match stored {
        Ok((len, _)) => Done::Copied(len),
        Err(error) => failed(&file, error.status(), &error),
    }
}

/// Copies what can be read only once.
async fn copy_pipe(remote: Remote, file: PathBuf, key: Key, meter: Meter) -> Done {
    let path = file.clone();
    let input = match blocking(move || File::open(path)).await {
        Ok(opened) => Input::of_file(opened, &meter),
        Err(error) => return failed(&file, Status::Local, &error),
    };
    let stored = remote
        .client
        .put_stream(key.to_bytes(), input)
        .consistency(remote.level)
        .await;
    meter.finish(stored.as_ref().ok().map(|uploaded| &uploaded.hash));
    match stored.map_err(Error::from) {
        Ok(uploaded) => Done::Copied(uploaded.len),
        Err(error) => failed(&file, error.status(), &error),
    }
}

fn failed(file: &Path, status: Status, why: &dyn Display) -> Done {
    let why = format!("{}: {why}", file.display());
    match status {
        Status::ValueTooLarge => Done::Refused(format!("{why} ({})", status.code())),
        _ => Done::Failed(status, why),
    }
}
