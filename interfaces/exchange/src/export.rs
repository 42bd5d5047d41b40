//! [`export`]: writes the keys of a keyspace.

use std::io::{self, Write};

use bytes::Bytes;
use dunlin_client::{Client, Consistency, Download, Entry, Error, ReadAhead, retry};
use dunlin_protocol::Status;
use tokio::sync::{mpsc, oneshot};

use crate::row::{Expiry, Row};
use crate::writer::Writer;

/// Maximum number of keys in a page. Nodes also end a page at about 1 MiB.
const PAGE_KEYS: u32 = 1_000;
/// Maximum number of pages and chunks that wait for the output.
const QUEUED: usize = 4;

/// Which keys are exported, and how they are read.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct ExportOptions {
    /// The prefix of all keys.
    pub prefix: Bytes,
    /// The consistency of each read. The default is that of the keyspace.
    pub level: Option<Consistency>,
}

/// What an export has done.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Exported {
    /// Number of keys.
    pub keys: u64,
    /// Size of their values.
    pub bytes: u64,
}

/// Why an export is incomplete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ExportError {
    /// The keys could not be read.
    #[error(transparent)]
    Request(#[from] Error),
    /// The output could not be written.
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// Work for the thread that writes.
enum Job {
    Rows(Vec<Row>),
    Part(Bytes),
    Finish,
    Fail(Status, String),
}

/// Writes the keys of the client's keyspace, and tells `progress` how far it is. Like a scan, it is
/// no snapshot.
///
/// # Errors
/// Fails if a key cannot be read after some attempts, or written. The output then does not look
/// complete, and neither does it if the future is dropped.
pub async fn export<W: Write + Send + 'static>(
    client: &Client,
    options: &ExportOptions,
    writer: Writer<W>,
    mut progress: impl FnMut(Exported),
) -> Result<Exported, ExportError> {
    let (jobs, queue) = mpsc::channel(QUEUED);
    let (done, written) = oneshot::channel();
    // A pipe that nobody reads must not hold up the connections.
    let thread = std::thread::Builder::new().name("dunlin-export".to_owned());
    thread.spawn(move || drop(done.send(write(writer, queue))))?;
    let read = read(&client.pinned().background(), options, &jobs, &mut progress).await;
    let last = match &read {
        Ok(_) => Job::Finish,
        Err(error) => Job::Fail(error.status(), error.to_string()),
    };
    // If the thread has ended, its result says why.
    let _ = jobs.send(last).await;
    let written = written.await;
    let exported = read?;
    written.map_err(io::Error::other)??;
    Ok(exported)
}

fn write<W: Write>(mut writer: Writer<W>, mut queue: mpsc::Receiver<Job>) -> io::Result<()> {
    loop {
        match queue.blocking_recv() {
            Some(Job::Rows(rows)) => rows.iter().try_for_each(|row| writer.row(row))?,
            Some(Job::Part(part)) => writer.part(&part)?,
            Some(Job::Finish) => return writer.finish().map(drop),
            Some(Job::Fail(status, message)) => return writer.fail(status, &message).map(drop),
            None => return writer.fail(Status::Local, "interrupted").map(drop),
        }
    }
}

/// Sends all rows to the thread. Ends early if the thread has.
async fn read(
    client: &Client,
    options: &ExportOptions,
    jobs: &mpsc::Sender<Job>,
    progress: &mut impl FnMut(Exported),
) -> Result<Exported, Error> {
    let scan = client.scan().prefix(options.prefix.clone());
    let mut pages = scan.consistency(options.level).page_size(PAGE_KEYS).pages();
    let mut exported = Exported::default();
    while !jobs.is_closed()
        && let Some(entries) = pages.next_with_retries().await?
    {
        let mut large = entries.iter();
        let mut downloads = ReadAhead::default();
        // The keys keep their order, which counts in a keyspace that is partitioned by a prefix.
        for run in entries.chunk_by(|a, b| a.has_value() && b.has_value()) {
            if run[0].has_value() {
                exported.keys += run.len() as u64;
                exported.bytes += run.iter().map(|entry| entry.value_len).sum::<u64>();
                if jobs
                    .send(Job::Rows(run.iter().map(row_of).collect()))
                    .await
                    .is_err()
                {
                    return Ok(exported);
                }
                progress(exported);
                continue;
            }
            while downloads.has_capacity()
                && let Some(entry) = large.find(|it| !it.has_value())
            {
                downloads.push(
                    entry.value_len,
                    open(client.clone(), entry.clone(), options.level),
                );
            }
            let opened = downloads.next().await.expect("each large value has one");
            let Some((first, mut download)) = opened? else {
                // The key was deleted after it was listed.
                continue;
            };
            exported.keys += 1;
            let first = match first {
                Some(first) => first,
                None => download.next().await.transpose()?.unwrap_or_default(),
            };
            exported.bytes += first.len() as u64;
            let mut job = Job::Rows(vec![Row {
                value_len: download.len,
                attributes: std::mem::take(&mut download.attributes),
                expiry: Expiry::of_time(download.expires_at),
                version: Some(download.version),
                conditions: Vec::new(),
                ..Row::new(run[0].key.clone(), first)
            }]);
            loop {
                if jobs.send(job).await.is_err() {
                    return Ok(exported);
                }
                progress(exported);
                let Some(part) = download.next().await.transpose()? else {
                    break;
                };
                exported.bytes += part.len() as u64;
                job = Job::Part(part);
            }
        }
    }
    Ok(exported)
}

/// Starts the download of a large value, and returns it with its first piece.
async fn open(
    client: Client,
    entry: Entry,
    level: Option<Consistency>,
) -> Result<Option<(Option<Bytes>, Download)>, Error> {
    let read = || client.get_stream(entry.key.to_bytes()).consistency(level);
    let Some(mut download) = retry(read).await? else {
        return Ok(None);
    };
    // Memory is reserved only for the listed length.
    let first = if download.len <= entry.value_len {
        download.next().await.transpose()?
    } else {
        None
    };
    Ok(Some((first, download)))
}

fn row_of(entry: &Entry) -> Row {
    Row {
        attributes: entry.attributes.clone(),
        expiry: Expiry::of_time(entry.expires_at),
        version: Some(entry.version),
        conditions: Vec::new(),
        ..Row::new(entry.key.clone(), entry.value.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dunlin_sim::Cluster;

    use super::*;

    #[test]
    fn large_values_from_afar_overlap_and_keep_their_order() {
        let regions = ["sa-east-1", "ap-southeast-1"];
        let cluster = Cluster::new(1).spares(1).regions(regions).seeds(0..1);
        cluster.run(async |net| {
            let near = net
                .client_in_with(regions[0], |it| it.chunk_len = 1 << 10)
                .await?;
            for key in 0..40 {
                near.put(vec![key], vec![key; if key % 4 == 0 { 1 } else { 1_500 }])
                    .await?;
            }
            let far = net.client_in(regions[1]).await?;
            let (jobs, mut queue) = mpsc::channel(100);
            let start = net.elapsed();
            let exported = read(&far, &ExportOptions::default(), &jobs, &mut |_| {}).await?;
            let took = net.elapsed() - start;
            assert!(took < Duration::from_secs(4), "{took:?}");
            assert_eq!((exported.keys, exported.bytes), (40, 45_010));
            let mut key = 0;
            while let Ok(job) = queue.try_recv() {
                match job {
                    Job::Rows(rows) => {
                        for row in rows {
                            key = row.key.as_bytes()[0];
                            assert_eq!(row.value[0], key);
                        }
                    }
                    job => assert!(matches!(job, Job::Part(part) if part[0] == key)),
                }
            }
            Ok(())
        });
    }
}
