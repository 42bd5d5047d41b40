//! Names the edits of the configuration file that a reload does not apply.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dunlin_protocol::ClusterSetting;
use toml::{Table, Value};

use crate::config::{Config, ConfigFile};
use crate::daemon::{DaemonError, Reloader, on_disk, with_causes};

/// Reads the file now. Returns a task that compares it at each reload.
pub(in crate::daemon) fn report(
    file: PathBuf,
    reloader: &Reloader,
) -> impl Future<Output = ()> + use<> {
    let mut reloads = reloader.0.subscribe();
    // A pipe cannot be read again.
    let started = file.is_file().then(|| read(&file));
    async move {
        let Some(Ok(started)) = started else { return };
        while reloads.changed().await.is_ok() {
            let file = file.clone();
            match on_disk(move || read(&file)).await.and_then(|it| it) {
                Ok(present) => warn(edited(&started, &present)),
                Err(error) => {
                    tracing::warn!(%error, "the configuration is invalid, so a restart would fail")
                }
            }
        }
    }
}

fn warn(names: Vec<String>) {
    let (shared, own): (Vec<_>, _) = names
        .into_iter()
        .partition(|it| ClusterSetting::named(it).is_some());
    for (names, advice) in [
        (own, "restart the node"),
        (shared, "use `dunlin cluster set`"),
    ] {
        if !names.is_empty() {
            tracing::warn!(
                settings = names.join(", "),
                "edited settings were not applied: {advice}"
            );
        }
    }
}

/// Returns the settings with their defaults, so that another spelling is no edit.
fn read(file: &Path) -> Result<Table, DaemonError> {
    let invalid = |error: &dyn std::error::Error| DaemonError::Config(with_causes(error));
    let text = Config::read(file).map_err(|e| invalid(&e))?;
    let parsed: ConfigFile = toml::from_str(&text).map_err(|e| invalid(&e))?;
    // `--listen` may supply what the file lacks.
    let listen = parsed.listen.or(Some(([0; 4], 0).into()));
    Config::parse(&text, file, listen).map_err(|e| invalid(&e))?;
    Table::try_from(parsed).map_err(DaemonError::local)
}

/// Returns the names of the settings that differ. A section that only one side has is named whole.
fn edited(old: &Table, new: &Table) -> Vec<String> {
    let names = BTreeSet::from_iter(old.keys().chain(new.keys()));
    let compare = |name: &String| match (old.get(name), new.get(name)) {
        (old, new) if old == new => Vec::new(),
        (Some(Value::Table(old)), Some(Value::Table(new))) => edited(old, new)
            .iter()
            .map(|it| format!("{name}.{it}"))
            .collect(),
        _ => vec![name.clone()],
    };
    names.into_iter().flat_map(compare).collect()
}
