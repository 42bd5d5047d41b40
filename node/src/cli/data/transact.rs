//! `dunlin transact`, and `dunlin outcome --transaction`.

use std::path::PathBuf;

use dunlin_client::{Error, TransactError};
use dunlin_http::{parse_transaction_item, transaction_result};
use dunlin_protocol::OpId;
use dunlin_protocol::transaction::MAX_KEYS;
use serde_json::{Value, json};

use super::batch::{no_item, open, read_lines, warn_of_nulls};
use super::key::outcome_failure;
use super::terms::op_id;
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, json_bytes};

/// Check, read and write up to 100 keys atomically
///
/// Reads one JSON object per line, and prints the results in the same order. The items are those
/// of `dunlin batch`, `check`, which has only conditions, and `check_lock`, which has a lock's name
/// as its `key`, and the `token` under which it must still be held. Each key appears once.
///
/// If any item fails, nothing changes, and the error names the failed lines.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin transact transfer.ndjson
  echo '{\"op\": \"incr\", \"key\": \"ada\", \"by\": -5, \"min\": 0}' | dunlin transact")]
pub(crate) struct Transact {
    /// Read the items from this file instead of stdin
    file: Option<PathBuf>,
    /// Idempotency key: a UUIDv7, or the operation id from an error. Retries with the same id apply
    /// the transaction at most once
    #[arg(long, value_name = "ID")]
    op_id: Option<String>,
}

pub(crate) async fn run(
    common: &Common,
    task: Transact,
    output: &mut Output,
) -> Result<(), Failure> {
    let id = task.op_id.map(|it| op_id("--op-id", &it)).transpose()?;
    let (input, name) = open(common, task.file).await?;
    with_client(common, async |client| {
        let (mut lines, mut number) = (read_lines(input), 0);
        let (mut items, mut numbers, mut warned) = (Vec::new(), Vec::new(), Vec::new());
        while let Some(line) = lines.recv().await {
            number += 1;
            let line = line.map_err(|error| Failure::unreadable(number, &name, &error))?;
            if line.trim_ascii().is_empty() {
                continue;
            }
            if items.len() == MAX_KEYS {
                let why = format!(
                    "{name} has more than {MAX_KEYS} items: split it, or use `dunlin batch`"
                );
                return Err(Failure::usage(why));
            }
            let item = parse_transaction_item(client, &line);
            items.push(item.map_err(|why| no_item(&name, number, &line, &why))?);
            numbers.push(number);
            warn_of_nulls(&name, number, &line, &mut warned);
        }
        let results = client.transact(items).op_id(id.unwrap_or(OpId::ZERO)).await;
        for result in results.map_err(|error| failure(error, &name, &numbers))? {
            output.json(&format!("{}\n", transaction_result(&result)))?;
        }
        output.flush()
    })
    .await
}

/// `lines` has the line number of each item in the file `name`.
fn failure(error: TransactError, name: &str, lines: &[u64]) -> Failure {
    if error.failed.is_empty() {
        let failure = Failure::from(error.error);
        let id = failure.facts.get("op_id").and_then(Value::as_str);
        let advice = id.map(|id| format!("To find out, run `dunlin outcome --transaction {id}`"));
        return advice.as_deref().into_iter().fold(failure, Failure::advice);
    }
    let (mut message, mut failed) = ("the transaction changed nothing".to_owned(), Vec::new());
    for it in error.failed {
        let line = lines[it.index];
        message += &format!("\n{name}, line {line}: {}", it.error);
        let mut failure = Failure::from(it.error.clone());
        if let Error::Precondition {
            found: Some(found), ..
        } = &it.error
        {
            let (name, value) = json_bytes("value", &found.value);
            message += &format!(", with the {name} {value}");
            failure = failure.fact(
                "current",
                json!({name: value, "version": found.version.to_string()}),
            );
        }
        failed.push(json!(
            failure.fact("index", it.index).fact("line", line).to_json()
        ));
    }
    Failure::new(error.error.status(), message).fact("failed", failed)
}

pub(crate) async fn outcome(common: &Common, id: OpId, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| {
        match client.transaction_outcome(id).await {
            Ok(Some(results)) => {
                let results = results.iter().map(transaction_result).collect();
                output.result(
                    "applied",
                    [("outcome", "applied".into()), ("results", results)],
                )
            }
            Ok(None) => output.result("not-applied", [("outcome", "not-applied".into())]),
            Err(error) => outcome_failure(error, output),
        }
    })
    .await
}
