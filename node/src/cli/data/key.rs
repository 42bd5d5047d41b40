//! The commands that work on one key.

use std::time::Duration;

use dunlin_client::{Download, PutStream, Uploaded, Write, Written};
use dunlin_protocol::{Key, Status};
use serde_json::{Map, Value};

use super::receipt;
use super::values::is_stdout;
use super::values::{Input, for_json, hex, print, save, send};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, Comparison, Get, Outcome, Put};
use crate::cli::terminal::output::{Output, done, json_bytes, say};
use crate::cli::terminal::progress::Meter;

/// Default timeout of an outcome query, which may have to wait until no attempt can be in flight.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn put(common: &Common, put: Put, output: &mut Output) -> Result<(), Failure> {
    let input = Input::open(common, put.value).await?;
    if let Some(comparison) = put.comparison {
        let value = input.whole().await?;
        let written = with_client(common, async |client| {
            let write = client.put(put.key.to_bytes(), value).consistency(put.level);
            let mut write = put.ttl.into_iter().fold(write, Write::ttl);
            for (name, value) in put.attributes {
                write = write.attribute(name, value);
            }
            let write = match comparison {
                Comparison::Greater => write.if_greater(),
                Comparison::Less => write.if_less(),
                Comparison::After => write.if_after(),
                Comparison::Before => write.if_before(),
            };
            put.terms.send(write, output).await
        });
        return say_version(written.await?, &[], output);
    }
    with_client(common, async |client| {
        let meter = input.meter();
        let write = input.put(client, &put.key);
        let write = write.consistency(put.level);
        let mut write = put.ttl.into_iter().fold(write, PutStream::ttl);
        for (name, value) in put.attributes {
            write = write.attribute(name, value);
        }
        for condition in put.terms.conditions {
            write = write.condition(condition);
        }
        if let Some(op_id) = put.terms.op_id {
            write = write.op_id(op_id);
        }
        if let Some(upload) = put.resume {
            write = write.resume(upload);
        }
        let wants_receipt = put.terms.wants_receipt;
        let uploaded = send(common, write, &meter, wants_receipt, output).await?;
        say_uploaded(uploaded, output)
    })
    .await
}

pub(crate) async fn get(common: &Common, get: Get, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| {
        if get.want_version {
            let read = client
                .get(get.key.to_bytes())
                .consistency(get.level)
                .head_only();
            let (found, receipt) = if get.wants_receipt {
                read.with_regional_receipt().await
            } else {
                (read.await, None)
            };
            let found = receipt::show(found, receipt, output)?;
            let found = found.ok_or_else(|| absent(&get.key))?;
            let version = found.version.to_string();
            return output.result(&version, [("version", version.clone().into())]);
        }
        let read = client.get_stream(get.key.to_bytes()).consistency(get.level);
        let (found, receipt) = if get.wants_receipt {
            read.with_regional_receipt().await
        } else {
            (read.await, None)
        };
        let found = receipt::show(found, receipt, output)?;
        let mut found = found.ok_or_else(|| absent(&get.key))?;
        let mut object = output.is_json().then(|| to_json(&mut found));
        let mut len = found.len;
        if let Some((from, to)) = get.range {
            if from >= len {
                return Err(Failure::usage(format!(
                    "--range begins after the end of the value, which has {len} bytes"
                )));
            }
            let end = to.map_or(len, |to| len.min(to.saturating_add(1)));
            found = found.range(from..end);
            len = end - from;
        }
        let to_terminal = get.out.as_deref().is_none_or(is_stdout) && output.is_terminal();
        let meter = Meter::new(common.json || to_terminal, Some(len));
        let hash = found.hash;
        match (&get.out, &mut object) {
            (Some(file), _) if is_stdout(file) => print(&mut found, output, &meter).await?,
            (Some(file), _) => save(&mut found, file, &meter).await?,
            (None, None) => print(&mut found, output, &meter).await?,
            (None, Some(object)) => object.extend([json_bytes("value", &for_json(found).await?)]),
        }
        meter.finish(get.range.is_none().then_some(&hash));
        object.map_or(Ok(()), |object| output.object(object))
    })
    .await
}

/// Returns what there is to say about a value, without the value itself.
fn to_json(found: &mut Download) -> Map<String, Value> {
    let mut object = done("found");
    object.insert("version".to_owned(), found.version.to_string().into());
    if found.expires_at.is_some() {
        object.insert("expires_at_millis".to_owned(), found.expires_at.0.into());
    }
    object.insert("len".to_owned(), found.len.into());
    object.insert("blake3".to_owned(), hex(&found.hash).into());
    let attributes = std::mem::take(&mut found.attributes).0.into_iter();
    let attributes = attributes.map(|(name, value)| (name, Value::from(value)));
    object.insert("attributes".to_owned(), Value::Object(attributes.collect()));
    object
}

pub(crate) async fn outcome(
    common: &Common,
    outcome: Outcome,
    output: &mut Output,
) -> Result<(), Failure> {
    with_client(common, async |client| {
        let asked = client
            .outcome(outcome.key.to_bytes(), outcome.op_id)
            .timeout(settling_time(common))
            .await;
        match asked {
            Ok(Some(version)) => {
                let version = version.to_string();
                output.result(
                    &format!("applied {version}"),
                    [("outcome", "applied".into()), ("version", version.into())],
                )
            }
            Ok(None) => output.result("not-applied", [("outcome", "not-applied".into())]),
            Err(error) => outcome_failure(error, output),
        }
    })
    .await
}

/// Reports an outcome query that has failed.
pub(super) fn outcome_failure(
    error: dunlin_client::Error,
    output: &mut Output,
) -> Result<(), Failure> {
    if error.status() != Status::OutcomeUnknown {
        return Err(error.into());
    }
    if !output.is_json() {
        output.line("unknown")?;
    }
    Err(Failure::from(error).fact("outcome", "unknown"))
}

fn settling_time(common: &Common) -> Duration {
    if common.own_timeout {
        common.timeout
    } else {
        OUTCOME_TIMEOUT
    }
}

/// The error for a key that must have a value.
pub(crate) fn absent(key: &Key) -> Failure {
    Failure::new(Status::NotFound, format!("the key `{key}` has no value"))
}

fn say_uploaded(uploaded: Uploaded, output: &mut Output) -> Result<(), Failure> {
    let facts = [
        ("len", uploaded.len.into()),
        ("blake3", hex(&uploaded.hash).into()),
    ];
    say_version(uploaded.written, &facts, output)
}

/// Notes that plain writes may have had no effect.
pub(super) fn say_superseded(what: &str) {
    say(&format!(
        "note: superseded: {what} met a higher version, and may have lost to an earlier write"
    ));
}

/// Prints the version of a write, and with `--json` also these facts.
pub(crate) fn say_version(
    written: Written,
    facts: &[(&str, Value)],
    output: &mut Output,
) -> Result<(), Failure> {
    if written.is_superseded {
        say_superseded("the write");
        output.add("superseded", true.into());
    }
    let version = written.version.to_string();
    if !output.is_json() {
        return output.line(version);
    }
    let op_id = if written.op_id.is_zero() {
        Value::Null
    } else {
        written.op_id.to_string().into()
    };
    let mut object = done(&version);
    object.insert("version".to_owned(), version.into());
    object.insert("op_id".to_owned(), op_id);
    let facts = facts.iter();
    object.extend(facts.map(|(name, value)| ((*name).to_owned(), value.clone())));
    output.object(object)
}
