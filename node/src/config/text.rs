//! Reads a [`Config`] from TOML. Only a server needs this, so it comes with the feature `daemon`.

use std::fs::File;
use std::net::SocketAddr;
use std::path::Path;

use dunlin_protocol::forms::read_text;

use super::{Config, ConfigError, ConfigFile, ConfigProblem};

impl Config {
    /// Reads and checks a file. Returns the configuration of each of its nodes, of which there is
    /// at least one. `listen` overrides the field of this name.
    pub fn load(file: &Path, listen: Option<SocketAddr>) -> Result<Vec<Self>, ConfigError> {
        let fail = |problem| ConfigError {
            file: file.to_owned(),
            problem,
        };
        let text = File::open(file).and_then(read_text);
        let text = text.map_err(|e| fail(ConfigProblem::Read(e)))?;
        Self::parse(&text, file, listen)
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
            .map_err(|problem| ConfigError {
                file: file.to_owned(),
                problem,
            })
    }
}
