//! [`Unit`]: the settings of the installed systemd service. See systemd.unit(5).
//!
//! It reads the files, because systemd need not run yet while a host is provisioned.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

pub(super) const NAME: &str = "dunlin.service";
/// The folders of units, by precedence.
const FOLDERS: &str = "/etc/systemd/system.control:/run/systemd/system.control:\
    /etc/systemd/system:/run/systemd/system:/usr/local/lib/systemd/system:/usr/lib/systemd/system:\
    /lib/systemd/system";

/// The assignments of a unit and its drop-ins, in order.
pub(super) struct Unit(Vec<(String, String)>);

impl Unit {
    /// Returns `None` unless the service is installed, and not masked.
    pub(super) fn load() -> Option<Self> {
        let folders = match std::env::var("SYSTEMD_UNIT_PATH") {
            Ok(own) if own.ends_with(':') => own + FOLDERS,
            Ok(own) => own,
            Err(_) => FOLDERS.to_owned(),
        };
        let folders: Vec<_> = std::env::split_paths(&folders).collect();
        let read = |folder: &PathBuf| fs::read_to_string(folder.join(NAME)).ok();
        let unit = folders.iter().find_map(read).filter(|it| !it.is_empty())?;
        let mut drop_ins = BTreeMap::new();
        for name in [NAME, "service"] {
            let list = |folder: &PathBuf| fs::read_dir(folder.join(format!("{name}.d"))).ok();
            for file in folders.iter().filter_map(list).flatten().flatten() {
                drop_ins.entry(file.file_name()).or_insert(file.path());
            }
        }
        drop_ins.retain(|_, file| file.extension().is_some_and(|it| it == "conf"));
        let drop_ins = drop_ins.values().flat_map(fs::read_to_string);
        let texts: Vec<_> = [unit].into_iter().chain(drop_ins).collect();
        Some(Self::parse(&texts.join("\n")))
    }

    pub(super) fn parse(text: &str) -> Self {
        let text = text.replace("\\\n", " ");
        // A comment becomes a setting that nobody asks for.
        let settings = text.lines().filter_map(|line| line.split_once('='));
        let settings = settings.map(|(name, value)| (name.trim().into(), value.trim().into()));
        Self(settings.collect())
    }

    /// Returns the value that was assigned last.
    pub(super) fn value(&self, name: &str) -> Option<&str> {
        let last = self.0.iter().rfind(|it| it.0 == name);
        last.map(|it| &*it.1)
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        matches!(self.value(name), Some("1" | "yes" | "true" | "on"))
    }

    /// Returns the words of a list. Assignments add up, and an empty one resets the list.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        let mut list = Vec::new();
        for (_, value) in self.0.iter().filter(|it| it.0 == name) {
            if value.is_empty() {
                list.clear();
            }
            for (at, part) in value.split(['"', '\'']).enumerate() {
                match at % 2 {
                    0 => list.extend(part.split_whitespace().map(str::to_owned)),
                    _ => list.push(part.to_owned()),
                }
            }
        }
        list
    }

    /// Returns the paths of a list, without their flags. Of a bind mount, returns the destination.
    pub(super) fn paths(&self, name: &str) -> Vec<PathBuf> {
        let path = |word: &String| {
            let path = word.split(':').take(2).last().unwrap_or_default();
            PathBuf::from(path.trim_start_matches(['-', '+']))
        };
        self.list(name).iter().map(path).collect()
    }

    /// Returns the configuration file with which the service starts.
    pub(super) fn config(&self) -> Option<PathBuf> {
        let command = self.list("ExecStart").join("\n").replace('=', "\n");
        if let Some(file) = command.lines().skip_while(|it| *it != "--config").nth(1) {
            return Some(file.into());
        }
        let mut lines = self.list("Environment");
        let files = self.paths("EnvironmentFile");
        lines.extend(files.iter().flat_map(fs::read_to_string));
        let variables = Self::parse(&lines.join("\n"));
        let file = variables.value("DUNLIN_CONFIG")?;
        Some(file.trim_matches(['"', '\'']).into())
    }
}
