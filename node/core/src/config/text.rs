//! Reads a [`Config`] from TOML. Only a server needs this, so it comes with the feature `daemon`.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use dunlin_protocol::forms::{field, read_text};
use serde::Deserialize;

use super::{Config, ConfigError, ConfigFile, ConfigProblem, LogFormat};

impl LogFormat {
    /// Returns the format that the text of a configuration names. It ignores all other settings,
    /// because their errors are logged in this format.
    pub fn of_config(text: &str) -> Self {
        #[derive(Deserialize)]
        struct Named {
            #[serde(deserialize_with = "field::word")]
            log_format: LogFormat,
        }
        toml::from_str(text).map_or(Self::default(), |named: Named| named.log_format)
    }
}

impl Config {
    /// Reads and checks a file. Returns the configuration of each of its nodes, of which there is
    /// at least one. `listen` overrides the field of this name.
    pub fn load(file: &Path, listen: Option<SocketAddr>) -> Result<Vec<Self>, ConfigError> {
        Self::parse(&Self::read(file)?, file, listen)
    }

    /// Returns the text of a file, for [`parse`](Self::parse).
    pub fn read(file: &Path) -> Result<String, ConfigError> {
        let text = File::open(file).and_then(read_text);
        text.map_err(|error| ConfigError {
            file: file.to_owned(),
            problem: ConfigProblem::Read(error),
        })
    }

    /// Checks the text of a file. Otherwise the same as [`load`](Self::load).
    pub fn parse(
        text: &str,
        file: &Path,
        listen: Option<SocketAddr>,
    ) -> Result<Vec<Self>, ConfigError> {
        toml::from_str(text)
            .map_err(|e| ConfigProblem::Syntax(e.to_string().trim_end().to_owned()))
            .map(|parsed: ConfigFile| ConfigFile {
                listen: listen.or(parsed.listen),
                ..parsed
            })
            .and_then(|parsed| parsed.check(file.parent().unwrap_or(Path::new(""))))
            .map(|mut configs| {
                for config in &mut configs {
                    config.bootstrap.config_file = Some(file.to_owned());
                }
                configs
            })
            .map_err(|problem| ConfigError {
                file: file.to_owned(),
                problem,
            })
    }
}
