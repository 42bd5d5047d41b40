//! `dunlin region restore`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dunlin_client::{Client, NodeId};
use dunlin_durable::{Draft, Kind};
use dunlin_exchange::{Expiry, Format, Row, Writer};
use dunlin_node::admin::abandoned::{Abandoned, LostWrite, LostWrites};
use dunlin_protocol::forms::unquote;
use dunlin_protocol::{Condition, Content, Status};
use serde_json::json;

use crate::cli::failure::Failure;
use crate::cli::members::waiting::wait;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, say};
use crate::cli::terminal::progress::Progress;

#[derive(clap::Args, Debug)]
#[command(after_help = "\
Files:
  KEYSPACE/puts.jsonl      Lost values, for `dunlin import`
  KEYSPACE/deletes.jsonl   Lost deletes, for `dunlin batch`
  KEYSPACE/review-*.jsonl  The same for keys that the cluster has written
                           since, or that had a write in flight")]
pub(crate) struct Restore {
    /// Name of the region
    name: String,
    /// Folder for the writes that only the region has. Each run creates a new folder in it
    #[arg(long, value_name = "DIR", default_value = "lost-writes")]
    out: PathBuf,
    /// Export nothing from this node, and give up what only it has. Can be repeated
    #[arg(long, value_name = "ID")]
    without_node: Vec<u64>,
    /// Only export, and leave the region suspended
    #[arg(long)]
    export_only: bool,
    /// Return without waiting for the region to copy the data
    #[arg(long)]
    no_wait: bool,
}

/// The exported files, each with its number of writes.
type Files = BTreeMap<PathBuf, u64>;

pub(super) async fn run(
    common: &Common,
    client: &Client,
    task: Restore,
    output: &mut Output,
) -> Result<(), Failure> {
    let (name, mut files) = (unquote(&task.name), Files::new());
    let mut state = "is not suspended";
    if let Some(mut region) = Abandoned::find(client, name).await? {
        if let Some(node) = task
            .without_node
            .iter()
            .find(|it| !region.nodes.contains(&NodeId(**it)))
        {
            return Err(Failure::usage(format!(
                "--without-node: node {node} is not in the region {name:?}"
            )));
        }
        region.nodes.retain(|it| !task.without_node.contains(&it.0));
        let progress = Progress::new(common.json, "partitions");
        let exported = tokio::select! {
            biased;
            exported = export(client, &region, &task.out, &progress) => exported,
            () = common.interrupted() => Err(Failure::local("interrupted")),
        };
        progress.finish();
        files =
            exported.map_err(|it| it.advice("The region stays suspended, and keeps its data."))?;
        // A later failure must not hide where the files are.
        for (path, count) in &files {
            say(&format!(
                "exported {} to {}",
                counted(*count, "write"),
                path.display()
            ));
        }
        if !task.without_node.is_empty() {
            say(&format!(
                "warning: nothing was exported from the nodes {:?}",
                task.without_node
            ));
        }
        if !files.is_empty() {
            say(
                "note: puts.jsonl and deletes.jsonl have conditions, so they spare keys that change or expire from now on, but make their keys serial. The review files, and `import --ignore-conditions`, overwrite",
            );
            say(
                "note: the files do not keep a transaction together: if a keyspace has transactions, review all its files before you apply any",
            );
        } else if task.without_node.is_empty() && !output.is_json() {
            say("the region has no write that the cluster lacks");
        }
        state = "stays suspended";
        if !task.export_only {
            region.restore(client).await?;
            state = if task.no_wait {
                "is being restored"
            } else {
                "is restored"
            };
        }
    }
    if !task.export_only && !task.no_wait {
        wait(common, client, None).await?;
        if let Some(failover) = client.topology().unexported(name) {
            return Err(Failure::new(
                Status::PreconditionFailed,
                failover.to_string(),
            ));
        }
    }
    let listed = files
        .iter()
        .map(|(path, count)| json!({ "path": path.to_string_lossy(), "writes": count }));
    let facts = [("region", name.into()), ("files", listed.collect())];
    output.result(&format!("the region {name:?} {state}"), facts)
}

/// Writes the lost writes of all keyspaces durably, and overwrites no earlier export.
async fn export(
    client: &Client,
    region: &Abandoned,
    out: &Path,
    progress: &Progress,
) -> Result<Files, Failure> {
    let cannot = |error| cannot(out, &error);
    let out = std::path::absolute(out).map_err(cannot)?;
    let mut runs = (1..=u32::MAX).map(|run| out.join(format!("failover-{}-{run}", region.epoch)));
    let run = runs.find(|it| !it.exists()).unwrap_or_default();
    let each = u64::from(client.topology().partitioning.count());
    let (mut files, all) = (Files::new(), each * region.keyspaces().count() as u64);
    for (done, keyspace) in (0..).zip(region.keyspaces()) {
        let (mut writes, mut open) = (region.writes(client, keyspace), BTreeMap::new());
        let folder = run.join(&keyspace.name);
        while let Some(batch) = writes.next().await? {
            for write in batch {
                let review = if write.needs_review { "review-" } else { "" };
                let kind = if write.content == Content::Tombstone {
                    "deletes"
                } else {
                    "puts"
                };
                let path = folder.join(format!("{review}{kind}.jsonl"));
                let sink = match open.entry(path.clone()) {
                    Entry::Occupied(it) => it.into_mut(),
                    Entry::Vacant(it) => it.insert(Sink::open(&folder, &path).map_err(cannot)?),
                };
                sink.add(&write, &writes, &path).await?;
                *files.entry(path).or_default() += 1;
            }
            progress.set(done * each + writes.progress(), all, keyspace.name.clone());
        }
        open.into_values()
            .try_for_each(Sink::commit)
            .map_err(cannot)?;
    }
    Ok(files)
}

fn cannot(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!(
        "cannot write to {}: {error}. Choose another --out",
        path.display()
    ))
}

/// A file of either puts or deletes.
struct Sink {
    draft: Draft,
    puts: Writer<File>,
    deletes: io::BufWriter<File>,
}

impl Sink {
    fn open(folder: &Path, path: &Path) -> io::Result<Self> {
        dunlin_durable::create_folders(folder, 0o700)?;
        let draft = Draft::open(path, Kind::New(0o600))?;
        Ok(Self {
            puts: Writer::new(draft.writer()?, Format::JsonLines, false),
            deletes: io::BufWriter::new(draft.writer()?),
            draft,
        })
    }

    async fn add(
        &mut self,
        write: &LostWrite,
        source: &LostWrites<'_>,
        path: &Path,
    ) -> Result<(), Failure> {
        let (
            LostWrite {
                key, head, content, ..
            },
            cannot,
        ) = (write, |error| cannot(path, &error));
        let Some(attributes) = content.attributes() else {
            let mut line = match str::from_utf8(key.as_bytes()) {
                Ok(key) => json!({ "op": "delete", "key": key }),
                Err(_) => {
                    json!({ "op": "delete", "key_base64": BASE64_STANDARD.encode(key.as_bytes()) })
                }
            };
            // The key has a value, or its lost delete would not matter.
            if let [Condition::Version(version)] = write.conditions[..] {
                line["if_version"] = version.to_string().into();
            }
            return writeln!(self.deletes, "{line}").map_err(cannot);
        };
        let mut row = Row::new(key.clone(), content.bytes().cloned().unwrap_or_default());
        (row.value_len, row.version) = (content.full_len(), Some(head.version));
        (row.attributes, row.expiry) = (attributes.clone(), Expiry::of_time(head.expires_at));
        row.conditions.clone_from(&write.conditions);
        let Some(manifest) = content.manifest() else {
            return self.puts.row(&row).map_err(cannot);
        };
        for index in 0..manifest.chunk_count() {
            row.value = source.chunk(key, manifest, index).await?.ok_or_else(|| {
                let why = format!("no node of the region has chunk {index} of the key {key}: omit its replicas with --without-node");
                Failure::new(Status::Corruption, why)
            })?;
            let written = if index == 0 {
                self.puts.row(&row)
            } else {
                self.puts.part(&row.value)
            };
            written.map_err(cannot)?;
        }
        Ok(())
    }

    fn commit(mut self) -> io::Result<()> {
        self.deletes.flush()?;
        self.puts.finish()?;
        self.draft.commit()
    }
}
