//! `--wan`: the emulated distances between the regions of a dev cluster. Each node reads them from
//! its configuration, so one that is started by hand or joins has them, too.

use std::fs::File;
use std::path::Path;

use dunlin_node::config::{ConfigFile, Wan, WanSection};
use dunlin_protocol::Status;
use dunlin_protocol::forms::read_text;

use super::layout::{Node, cannot, store_toml};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Dev;

/// Checks that the founders have regions whose distances are known.
pub(super) fn check(wan: Option<Wan>, founders: &[Node]) -> Result<(), Failure> {
    let Some(wan) = wan else {
        return Ok(());
    };
    if founders.iter().all(|node| node.region.is_empty()) {
        let message = "--wan delays packets between regions: name some with --regions";
        return Err(Failure::usage(message));
    }
    let checked = founders
        .iter()
        .try_for_each(|node| wan.round_trips.check(&node.region));
    checked.map_err(|why| Failure::usage(format!("--wan {why}")))
}

/// Gives a node that has joined the distances and the collector of this run. Leaves its file alone
/// if it has them.
pub(super) fn set(dev: &Dev, file: &Path) -> Result<(), Failure> {
    edit(file, |it| {
        it.wan = dev.wan.map(WanSection::from);
        it.tracing = super::traces::section(dev.traces.as_ref(), it.tracing.clone());
    })
}

/// Takes the options of a run out of a node's file, which `dunlin serve` may read next.
pub(super) fn unset(dev: &Dev, file: &Path) -> Result<(), Failure> {
    let has_format = dev.log_format != Default::default();
    if !(dev.wan.is_some() || dev.traces.is_some() || dev.redis_split || has_format)
        || !file.exists()
    {
        return Ok(());
    }
    edit(file, |it| {
        (it.wan, it.tracing) = (None, super::traces::section(None, it.tracing.clone()));
        if has_format {
            it.log_format = Default::default();
        }
        if let Some(redis) = it.redis.as_mut().filter(|_| dev.redis_split) {
            redis.cross_key = Default::default();
        }
    })
}

fn edit(file: &Path, change: impl FnOnce(&mut ConfigFile)) -> Result<(), Failure> {
    let text = File::open(file).and_then(read_text);
    let config: ConfigFile = toml::from_str(&text.map_err(|e| cannot("read", file, &e))?)
        .map_err(|e| Failure::new(Status::InvalidConfig, format!("{}: {e}", file.display())))?;
    let mut wanted = config.clone();
    change(&mut wanted);
    if wanted == config {
        Ok(())
    } else {
        store_toml(file, &wanted)
    }
}
