//! What `dunlin recover` and `dunlin region remove` say of each keyspace.

use dunlin_node::admin::loss::{Doubt, KeyspaceLoss, Loss};
use dunlin_node::admin::recovery::Undecided;
use dunlin_protocol::{KeyspaceId, NodeList};
use serde_json::{Value, json};

use crate::cli::cluster::{format_lag, ids};
use crate::cli::terminal::output::{counted, say};

pub(crate) fn lines(keyspaces: &[KeyspaceLoss]) -> impl Iterator<Item = String> {
    let line = |it: &KeyspaceLoss| format!("`{}`: {}", it.name, sentences(it));
    keyspaces.iter().map(line)
}

pub(crate) fn to_json(keyspaces: &[KeyspaceLoss]) -> Value {
    let each = keyspaces.iter().map(|it| {
        json!({
            "keyspace": it.name,
            "loss": it.loss.word(),
            "unless_failed_over": it.unless_failed_over,
            "empty_partitions": it.empty,
            "fresh_millis": it.fresh_millis,
            "complete_millis": it.complete_millis,
            "new_options": it.new_options,
            "waits_for": ids(&it.waits_for),
            "message": sentences(it),
        })
    });
    each.collect()
}

/// Names the undecided keys, one per line.
pub(crate) fn undecided_lines(undecided: &Undecided) -> Vec<String> {
    let mut lines = Vec::new();
    for (keyspace, keys) in &undecided.keys {
        lines.push(format!(
            "`{keyspace}`: a serial write to each of these keys was in flight. It may have been acknowledged, so it is kept unless a survivor has a newer one. It may also have been refused: check these keys afterwards"
        ));
        lines.extend(keys.iter().map(|key| format!("  {key}")));
    }
    if undecided.has_unlisted {
        lines.push("Some survivors cannot list all keys with a serial write in flight. Such a write may take effect even if it was refused".to_owned());
    }
    lines
}

/// Names the keys at once. If the command fails later, no other run can find them.
pub(crate) fn say_undecided(undecided: &Undecided) {
    if !undecided.keys.is_empty() {
        say(&undecided_lines(undecided).join("\n"));
    }
}

pub(crate) fn undecided_json(undecided: &Undecided) -> Value {
    let each = undecided.keys.iter().flat_map(|(keyspace, keys)| {
        keys.iter()
            .map(move |key| match str::from_utf8(key.as_bytes()) {
                Ok(text) => json!({ "keyspace": keyspace, "key": text }),
                Err(_) => {
                    let hex =
                        String::from_iter(key.as_bytes().iter().map(|it| format!("{it:02x}")));
                    json!({ "keyspace": keyspace, "key_hex": hex })
                }
            })
    });
    json!({ "keys": each.collect::<Value>(), "complete": !undecided.has_unlisted })
}

/// Says what a keyspace may lose, and what becomes of its settings.
fn sentences(keyspace: &KeyspaceLoss) -> String {
    let mut all = vec![match keyspace.loss {
        _ if keyspace.partial > 0 => format!(
            "all keys of {} may be lost, because no other node is known to have a complete and undamaged replica. Any other partition may lose its latest writes",
            counted(keyspace.empty as u64, "partition")
        ),
        _ if keyspace.empty > 0 => format!(
            "all keys of {} are lost, because no other node has them. Any other partition may lose its latest writes",
            counted(keyspace.empty as u64, "partition")
        ),
        Loss::Nothing if !keyspace.warnings.is_empty() => {
            "it has no current replica there".to_owned()
        }
        Loss::Nothing => "the region holds nothing of it".to_owned(),
        Loss::BelowQuorum if let Some(region) = &keyspace.unless_failed_over => format!(
            "no write that a quorum acknowledged is lost, unless you have failed over {region:?} while it was unreachable. Then all later writes are lost. Writes below a quorum may be lost in any case"
        ),
        Loss::BelowQuorum => {
            "no write that a quorum acknowledged is lost. Writes below a quorum may be".to_owned()
        }
        Loss::Local => format!(
            "writes at local-quorum, session and lower levels are lost if only these nodes have them. {}",
            surviving_writes(keyspace, "local-quorum")
        ),
        _ => format!(
            "{}, so the latest writes at any level may be lost. {}",
            cause(keyspace),
            surviving_writes(keyspace, "quorum")
        ),
    }];
    if keyspace.doubt == Some(Doubt::OldRelease) {
        all.push("To keep every quorum write, first restart a node with this release".to_owned());
    }
    if keyspace.id == KeyspaceId::SYSTEM && matches!(keyspace.loss, Loss::Home | Loss::Majority) {
        all.push("Revoked tokens may be valid again: check `dunlin token list`".to_owned());
    }
    if keyspace.id == KeyspaceId::SYSTEM && keyspace.empty + keyspace.partial > 0 {
        all.push("Tokens, backup schedules and the issuer may be gone: check `dunlin backup schedule`, and run `dunlin certificate delegate` if renewals fail".to_owned());
    }
    if !keyspace.new_options.is_empty() {
        all.push(format!("It gets `{}`", keyspace.new_options.join("`, `")));
    }
    if !keyspace.waits_for.is_empty() {
        let nodes = NodeList(&keyspace.waits_for);
        all.push(format!("It may have no quorum until you start {nodes}"));
    }
    all.extend_from_slice(&keyspace.warnings);
    all.join(". ")
}

fn cause(keyspace: &KeyspaceLoss) -> &'static str {
    match keyspace.doubt {
        Some(Doubt::Damaged) => "nodes that are left have damaged replicas",
        Some(Doubt::Moved) => "its partitions may have finished moving to these nodes",
        Some(Doubt::OldRelease) => "half of its replicas are left, on an older release",
        _ if keyspace.loss == Loss::Home => "its home was there",
        _ => "these nodes had a quorum of its replicas",
    }
}

/// Says which writes the survivors have. `fresh` vouches only for writes at `level` and above.
fn surviving_writes(keyspace: &KeyspaceLoss, level: &str) -> String {
    let (fresh, complete) = (keyspace.fresh_millis, keyspace.complete_millis);
    let (covered, all) = (format_lag(fresh), format_lag(complete));
    match (fresh, complete) {
        (None, _) => "The lag of the other regions is unknown".to_owned(),
        _ if covered == all => format!("Other regions have every write from before {all}"),
        (_, None) => format!("Other regions have the writes at {level} from before {covered}"),
        _ => format!(
            "Other regions have every write from before {all}, and the writes at {level} from before {covered}"
        ),
    }
}
