//! Copies values from the cluster into files.

use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dunlin_client::boxed;
use dunlin_client::{Client, Download, retry};
use dunlin_protocol::{Key, NodeId, Status};
use tokio::task::JoinSet;

use super::local::{Target, safe_path};
use super::{Done, HASH, IN_FLIGHT, Remote, Tally, acquire_permit, count_finished, join};
use crate::cli::data::values::save;
use crate::cli::failure::Failure;
use crate::cli::terminal::progress::{Meter, Progress};

/// Number of keys that are listed per request.
const PAGE: u32 = 1_024;

pub(super) async fn run(
    remote: Remote,
    mut prefix: Vec<u8>,
    target: &Path,
    recursive: bool,
    is_quiet: bool,
    progress: &Progress,
) -> Result<Tally, Failure> {
    let mut tally = Tally::default();
    if !recursive {
        let key = Key::new(prefix).map_err(|e| Failure::new(Status::InvalidKey, e.to_string()))?;
        let file = file_for(&key, target)?;
        progress.found(1);
        copy(remote.clone(), key, file, is_quiet, false)
            .await
            .count(&mut tally, progress);
        return Ok(tally);
    }
    if !prefix.is_empty() && !prefix.ends_with(b"/") {
        prefix.push(b'/');
    }
    let cannot =
        |e: io::Error| Failure::local(format!("cannot write below {}: {e}", target.display()));
    let mut folders = Target::new(target).map_err(cannot)?;
    let mut pages = remote
        .client
        .scan()
        .consistency(remote.level)
        .prefix(prefix.clone())
        .keys_only()
        .page_size(PAGE)
        .pages();
    let mut tasks = JoinSet::new();
    let mut any = false;
    while let Some(entries) = pages.next_with_retries().await? {
        any = true;
        progress.found(entries.len() as u64);
        for entry in entries {
            let key = entry.key;
            let Some(path) = safe_path(&key.as_bytes()[prefix.len()..]) else {
                let code = Status::InvalidKey.code();
                Done::Refused(format!(
                    "{key}: not copied, because a file cannot have this name ({code})"
                ))
                .count(&mut tally, progress);
                continue;
            };
            let file = match folders.create_parents(&path) {
                Ok(file) => file,
                Err(error) => {
                    Done::Failed(Status::Local, format!("{key}: {error}"))
                        .count(&mut tally, progress);
                    continue;
                }
            };
            if tasks.len() >= IN_FLIGHT {
                join(&mut tasks, &mut tally, progress).await?;
            }
            tasks.spawn(boxed(copy(remote.clone(), key, file, true, true)));
            count_finished(&mut tasks, &mut tally, progress)?;
        }
    }
    while !tasks.is_empty() {
        join(&mut tasks, &mut tally, progress).await?;
    }
    if !any {
        let message = format!(
            "no key in `{}` begins with `{}`",
            remote.client.keyspace(),
            prefix.escape_ascii()
        );
        return Err(Failure::new(Status::NotFound, message));
    }
    Ok(tally)
}

/// Returns the file for a single key: `target` itself, or the last part of the key's name in it if
/// `target` is a folder.
fn file_for(key: &Key, target: &Path) -> Result<PathBuf, Failure> {
    if !target.is_dir() && !target.as_os_str().as_bytes().ends_with(b"/") {
        return Ok(target.to_owned());
    }
    let name = key
        .as_bytes()
        .rsplit(|b| *b == b'/')
        .next()
        .unwrap_or_default();
    match safe_path(name) {
        Some(name) => Ok(target.join(name)),
        None => Err(Failure::new(
            Status::InvalidKey,
            format!("a file cannot have the name of the key `{key}`: name the file in DST"),
        )),
    }
}

/// `was_listed` says that a scan has found the key.
async fn copy(remote: Remote, key: Key, file: PathBuf, is_quiet: bool, was_listed: bool) -> Done {
    let failed = |status, why: String| Done::Failed(status, format!("{key}: {why}"));
    let found = retry(|| {
        remote
            .client
            .get_stream(key.to_bytes())
            .consistency(remote.level)
            .into_future()
    });
    let mut found = match found.await {
        Ok(Some(found)) => found,
        Ok(None) if was_listed => {
            return Done::Skipped(format!("{key}, which was deleted or has expired meanwhile"));
        }
        Ok(None) => return failed(Status::NotFound, "the key has no value".to_owned()),
        Err(error) => return failed(error.status(), error.to_string()),
    };
    if was_listed && found.attributes.is_lock() {
        // Copied back, it would be a value that blocks the lock for ever.
        return Done::Skipped(format!("{key}, which is a lock"));
    }
    if !is_whole(&remote.client, &found) {
        let why = "the value does not match the checksum that was stored with it. If an application has updated it since, `dunlin get --out` saves it";
        return failed(Status::Corruption, why.to_owned());
    }
    let _permit = acquire_permit(found.len).await;
    let meter = Meter::new(is_quiet, Some(found.len));
    match save(&mut found, &file, &meter).await {
        Ok(()) => {
            meter.finish(Some(&found.hash));
            Done::Copied(found.len)
        }
        Err(failure) => failed(failure.status, failure.message),
    }
}

/// Returns `false` if a value does not match the checksum that was written together with it.
///
/// `append`, `incr` and a client's `update` change a value and keep its attributes. They are serial
/// writes, whose versions a node generates. Only a version that a client generated shows that value
/// and checksum come from one write.
pub(super) fn is_whole(client: &Client, found: &Download) -> bool {
    // Clients have random origins of 64 bits. A node that has left is in no topology.
    let origin = found.version.origin();
    let is_node = origin <= u32::MAX.into() || client.topology().member(NodeId(origin)).is_some();
    let hash = found.attributes.0.iter().find(|(name, _)| name == HASH);
    // Applications may use the name for something else.
    let hash = hash.and_then(|(_, hash)| blake3::Hash::from_hex(hash).ok());
    is_node || hash.is_none_or(|hash| hash == found.hash)
}
