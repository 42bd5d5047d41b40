//! `dunlin region restore`.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};

use dunlin_client::{Client, NodeId};
use dunlin_durable::Kind;
use dunlin_node::admin::abandoned::Abandoned;
use dunlin_node::admin::reapply::safe_until;
use dunlin_protocol::forms::{printable, unquote};
use dunlin_protocol::{Content, Status};
use serde_json::json;

use super::files::{DELETES, PUTS, SUMMARY, Sink, Summary, cannot};
use crate::cli::failure::Failure;
use crate::cli::members::waiting::wait;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, say};
use crate::cli::terminal::progress::Progress;

#[derive(clap::Args, Debug)]
#[command(after_help = "\
Files, for `dunlin region apply`:
  KEYSPACE/puts.jsonl      Lost values, in the format of `dunlin import`
  KEYSPACE/deletes.jsonl   Lost deletes, in the format of `dunlin batch`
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
    let (mut state, mut folder) = ("is not suspended", None);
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
            exported = export(client, &region, &task, &progress) => exported,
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
                "warning: nothing was exported from the nodes {:?}. The restore waits for them too: remove any that is permanently lost with `dunlin node leave`",
                task.without_node
            ));
        }
        folder = files
            .keys()
            .next()
            .and_then(|it| Some(it.parent()?.parent()?.to_string_lossy().into_owned()));
        if let Some(folder) = &folder {
            say(&format!(
                "note: to apply them, run `dunlin region apply {}` within two hours. `import` and `batch` also read the files, but may split a transaction",
                shlex::try_quote(folder).unwrap_or(folder.into())
            ));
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
    let facts = [
        ("region", name.into()),
        ("files", listed.collect()),
        ("folder", folder.into()),
    ];
    output.result(&format!("the region {name:?} {state}"), facts)
}

/// Writes the lost writes of all keyspaces durably, and overwrites no earlier export.
async fn export(
    client: &Client,
    region: &Abandoned,
    task: &Restore,
    progress: &Progress,
) -> Result<Files, Failure> {
    let out: &Path = &task.out;
    let cannot = |error| cannot(out, &error);
    let out = std::path::absolute(out).map_err(cannot)?;
    let mut runs = (1..=u32::MAX).map(|run| out.join(format!("failover-{}-{run}", region.epoch)));
    let run = runs.find(|it| !it.exists()).unwrap_or_default();
    let each = u64::from(client.topology().partitioning.count());
    let (mut files, all) = (Files::new(), each * region.keyspaces().count() as u64);
    for (done, keyspace) in (0..).zip(region.keyspaces()) {
        let (mut writes, mut open) = (region.writes(client, keyspace), BTreeMap::new());
        let folder = run.join(&keyspace.name);
        let mut summary = Summary {
            cluster: client.topology().cluster.to_string(),
            keyspace_id: keyspace.id,
            review_writes: 0,
            safe_until_millis: safe_until(client, keyspace.id).await?,
            incomplete: task
                .without_node
                .first()
                .map(|it| format!("the export lacks node {it}")),
            serial_keys_base64: Default::default(),
        };
        while let Some(batch) = writes.next().await? {
            for write in batch {
                if !writes.is_readable(&write).await? {
                    let why = format!(
                        "no node of the region has all chunks of the key {}",
                        write.key
                    );
                    progress.note(&printable(&format!(
                        "warning: {why} in `{}`, so that write is lost",
                        keyspace.name
                    )));
                    summary.incomplete = write.is_serial.then_some(why).or(summary.incomplete);
                    continue;
                }
                summary.add(&write);
                let review = if write.needs_review { "review-" } else { "" };
                let kind = if write.content == Content::Tombstone {
                    DELETES
                } else {
                    PUTS
                };
                let path = folder.join(format!("{review}{kind}"));
                let sink = match open.entry(path.clone()) {
                    Entry::Occupied(it) => it.into_mut(),
                    Entry::Vacant(it) => it.insert(Sink::open(&folder, &path).map_err(cannot)?),
                };
                sink.add(&write, &writes, &path).await?;
                *files.entry(path).or_default() += 1;
            }
            progress.set(done * each + writes.progress(), all, keyspace.name.clone());
        }
        if open.is_empty() {
            continue;
        }
        open.into_values()
            .try_for_each(Sink::commit)
            .map_err(cannot)?;
        if writes.has_open_transaction {
            summary.incomplete = Some("a transaction was in progress in the region".to_owned());
        }
        dunlin_durable::write(
            &folder.join(SUMMARY),
            json!(summary).to_string(),
            Kind::New(0o600),
        )
        .map_err(cannot)?;
    }
    Ok(files)
}
