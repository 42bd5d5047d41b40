//! The files in which `dunlin region restore` exports the lost writes of a keyspace.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use dunlin_durable::{Draft, Kind};
use dunlin_exchange::{Expiry, Format, Item, ReadOptions, Reader, Row, Writer};
use dunlin_node::admin::abandoned::{LostWrite, LostWrites};
use dunlin_node::admin::reapply::Redo;
use dunlin_protocol::{Condition, Key, KeyspaceId, Millis, Status, WHOLE_LEN};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::failure::Failure;

pub(super) const PUTS: &str = "puts.jsonl";
pub(super) const DELETES: &str = "deletes.jsonl";
/// Written last, so a folder without it is from an export that did not end. It is hidden, because
/// scripts read `KEYSPACE/*` as rows.
pub(super) const SUMMARY: &str = ".summary.json";

/// A write with the name of its file and its line.
pub(super) type Placed = (&'static str, u64, Redo);

/// What `dunlin region apply` needs beside the writes.
#[derive(Serialize, Deserialize)]
pub(super) struct Summary {
    pub(super) cluster: String,
    pub(super) keyspace_id: KeyspaceId,
    /// The number of writes in the files for a review.
    pub(super) review_writes: u64,
    /// Until when the absence of a key shows that nobody has written it.
    pub(super) safe_until_millis: Millis,
    /// Why the writes to serial keys may not make up whole transactions.
    pub(super) incomplete: Option<String>,
    pub(super) serial_keys_base64: BTreeSet<String>,
}

impl Summary {
    /// Counts an exported write.
    pub(super) fn add(&mut self, write: &LostWrite) {
        // A lock is never applied, and is no part of a transaction.
        let is_lock = write.content.attributes().is_some_and(|it| it.is_lock());
        let is_serial = write.is_serial && !is_lock;
        if write.needs_review {
            self.review_writes += 1;
            if is_serial {
                self.incomplete = Some(format!("the serial key {} needs a review", write.key));
            }
        } else {
            self.serial_keys_base64
                .extend(is_serial.then(|| BASE64_STANDARD.encode(write.key.as_bytes())));
        }
    }

    /// Reads the writes of a folder that need no review, each with its file and line. Locks are
    /// left out, as in an import.
    pub(super) fn writes(
        &self,
        folder: &Path,
    ) -> Result<impl Iterator<Item = Result<Placed, Failure>>, Failure> {
        let wrong = move |name: &str, why: &dyn std::fmt::Display| {
            Failure::usage(format!("{}: {why}", folder.join(name).display()))
        };
        let mut items = puts(folder)?.into_iter().flatten().peekable();
        let puts = std::iter::from_fn(move || {
            Some(match items.next()? {
                Ok(Item::Row(line, row)) if !row.attributes.is_lock() => {
                    let is_part = |it: &Result<_, _>| matches!(it, Ok(Item::Part(_)));
                    let mut hasher = blake3::Hasher::new();
                    hasher.update(&row.value);
                    while let Some(Ok(Item::Part(part))) = items.next_if(is_part) {
                        hasher.update(&part);
                    }
                    Some(Ok((PUTS, line, of_row(row, hasher.finalize().into()))))
                }
                Ok(Item::Bad(remark)) => Some(Err(wrong(PUTS, &remark))),
                Ok(_) => None,
                Err(error) => Some(Err(wrong(PUTS, &error))),
            })
        })
        .flatten();
        let lines = open(&folder.join(DELETES))?
            .into_iter()
            .flat_map(|it| BufReader::new(it).lines());
        let deletes = (1..)
            .zip(lines)
            .filter(|(_, it)| it.as_ref().map_or(true, |it| !it.trim().is_empty()));
        let deletes = deletes.map(move |(line, text)| {
            let delete = of_delete(&text.map_err(|e| wrong(DELETES, &e))?);
            let delete = delete
                .ok_or_else(|| wrong(DELETES, &format!("line {line} is no exported delete")))?;
            Ok((DELETES, line, delete))
        });
        Ok(puts.chain(deletes).map(|it| {
            let (name, line, mut write) = it?;
            write.is_serial = self
                .serial_keys_base64
                .contains(&BASE64_STANDARD.encode(write.key.as_bytes()));
            Ok((name, line, write))
        }))
    }
}

/// Returns the key as a field of a JSON object.
pub(super) fn key_field(key: &Key) -> (&'static str, Value) {
    match str::from_utf8(key.as_bytes()) {
        Ok(key) => ("key", key.into()),
        Err(_) => ("key_base64", BASE64_STANDARD.encode(key.as_bytes()).into()),
    }
}

fn open(path: &Path) -> Result<Option<File>, Failure> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        opened => opened
            .map(Some)
            .map_err(|e| Failure::local(format!("cannot read {}: {e}", path.display()))),
    }
}

/// Opens the puts of a folder, if it has any.
pub(super) fn puts(folder: &Path) -> Result<Option<Reader>, Failure> {
    let (path, mut options) = (folder.join(PUTS), ReadOptions::default());
    options.format = Some(Format::JsonLines);
    let reader = open(&path)?.map(|it| Reader::new(it, &options)).transpose();
    reader.map_err(|it| Failure::new(it.status, format!("{}: {it}", path.display())))
}

fn of_row(row: Row, hash: [u8; 32]) -> Redo {
    let expires_at = match row.expiry {
        Expiry::At(time) => time,
        _ => Millis::NONE,
    };
    Redo {
        large: (row.value_len > WHOLE_LEN as u64).then_some(hash),
        key: row.key,
        value: Some((row.value, row.attributes, expires_at)),
        conditions: row.conditions,
        is_serial: false,
    }
}

fn of_delete(line: &str) -> Option<Redo> {
    let item: Value = serde_json::from_str(line.trim_start_matches('\u{feff}')).ok()?;
    let key = match item["key"].as_str() {
        Some(key) => key.as_bytes().to_vec(),
        None => BASE64_STANDARD.decode(item["key_base64"].as_str()?).ok()?,
    };
    (item["op"] == "delete").then_some(Redo {
        key: Key::new(key).ok()?,
        value: None,
        large: None,
        conditions: vec![Condition::Version(
            item["if_version"].as_str()?.parse().ok()?,
        )],
        is_serial: false,
    })
}

pub(super) fn cannot(path: &Path, error: &io::Error) -> Failure {
    Failure::local(format!(
        "cannot write to {}: {error}. Choose another --out",
        path.display()
    ))
}

/// A file of either puts or deletes.
pub(super) struct Sink {
    draft: Draft,
    puts: Writer<File>,
    deletes: io::BufWriter<File>,
}

impl Sink {
    pub(super) fn open(folder: &Path, path: &Path) -> io::Result<Self> {
        dunlin_durable::create_folders(folder, 0o700)?;
        let draft = Draft::open(path, Kind::New(0o600))?;
        Ok(Self {
            puts: Writer::new(draft.writer()?, Format::JsonLines, false),
            deletes: io::BufWriter::new(draft.writer()?),
            draft,
        })
    }

    pub(super) async fn add(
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
            let (field, key) = key_field(key);
            let mut line = json!({ "op": "delete", field: key });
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
                let why = format!("no node of the region has chunk {index} of the key {key} any more: run the command again");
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

    pub(super) fn commit(mut self) -> io::Result<()> {
        self.deletes.flush()?;
        self.puts.finish()?;
        self.draft.commit()
    }
}
