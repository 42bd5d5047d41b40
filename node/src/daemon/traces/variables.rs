//! [`Variables`]: parses the `OTEL_` variables, and collects a warning for each that has no effect.
//!
//! A platform may set these variables for all its programs, so none of them stops a node. Warnings
//! never show a value, which may be a secret.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::time::Duration;

use dunlin_protocol::forms::{is_word, unquote};
use percent_encoding::percent_decode_str;

/// The `OTEL_` variables of an environment. An empty one counts as unset.
#[derive(Default)]
pub(super) struct Variables {
    values: BTreeMap<String, String>,
    unread: BTreeSet<String>,
    pub(super) warnings: Vec<String>,
}

impl Variables {
    pub(super) fn new(environment: impl IntoIterator<Item = (OsString, OsString)>) -> Self {
        let mut variables = Self::default();
        for (name, value) in environment {
            let Some(name) = name.to_str().filter(|it| it.starts_with("OTEL_")) else {
                continue;
            };
            match value.to_str().map(unquote) {
                None => variables.ignore(name, "it is not UTF-8"),
                Some("") => {}
                // A node exports neither of them anyway.
                Some(value)
                    if is_word(value, "none")
                        && ["OTEL_METRICS_EXPORTER", "OTEL_LOGS_EXPORTER"].contains(&name) => {}
                Some(value) => {
                    variables.values.insert(name.to_owned(), value.to_owned());
                    variables.unread.insert(name.to_owned());
                }
            }
        }
        variables
    }

    pub(super) fn ignore(&mut self, name: &str, why: &str) {
        self.warnings.push(format!("{name} is ignored: {why}"));
    }

    /// Adds one warning for all variables that have not been read.
    pub(super) fn ignore_unread(&mut self, why: &str) {
        let names = Vec::from_iter(std::mem::take(&mut self.unread));
        if !names.is_empty() {
            let verb = if names.len() == 1 { "is" } else { "are" };
            let names = names.join(", ");
            self.warnings.push(format!("{names} {verb} ignored: {why}"));
        }
    }

    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.unread.remove(name);
        self.values.get(name).cloned()
    }

    /// Reads a variable, and warns if it is not what is `expected`.
    pub(super) fn parse<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: fn(&str) -> Option<T>,
    ) -> Option<T> {
        let parsed = parse(&self.text(name)?);
        if parsed.is_none() {
            self.ignore(name, &format!("it must be {expected}"));
        }
        parsed
    }

    /// Returns the name of the exporter's variable for traces if that is set, or else of the one
    /// for all signals.
    pub(super) fn exporter_name(&mut self, setting: &str) -> String {
        let [own, all] = self.exporter_names(setting);
        if self.values.contains_key(&own) {
            own
        } else {
            all
        }
    }

    /// Reads the exporter's variable for traces or, if that is unset or invalid, for all signals.
    pub(super) fn of_exporter<T>(
        &mut self,
        setting: &str,
        read: fn(&mut Self, &str) -> Option<T>,
    ) -> Option<T> {
        let [own, all] = self.exporter_names(setting);
        read(self, &own).or_else(|| read(self, &all))
    }

    fn exporter_names(&mut self, setting: &str) -> [String; 2] {
        let all = format!("OTEL_EXPORTER_OTLP_{setting}");
        self.unread.remove(&all);
        [format!("OTEL_EXPORTER_OTLP_TRACES_{setting}"), all]
    }

    /// Reads one of these words, in any case.
    pub(super) fn word(&mut self, name: &str, words: &[&'static str]) -> Option<&'static str> {
        let text = self.text(name)?;
        let word = words.iter().copied().find(|word| is_word(&text, word));
        if word.is_none() {
            self.ignore(name, &format!("it must be {}", words.join(" or ")));
        }
        word
    }

    pub(super) fn count(&mut self, name: &str) -> Option<usize> {
        self.parse(name, "a positive number", |it| {
            it.parse().ok().filter(|it| *it > 0)
        })
    }

    pub(super) fn duration(&mut self, name: &str) -> Option<Duration> {
        let millis = self.parse(name, "a number of milliseconds", |it| {
            it.parse::<u32>().ok()
        })?;
        Some(Duration::from_millis(millis.into()))
    }

    /// Reads a duration in which 0 means no limit.
    pub(super) fn timeout(&mut self, name: &str) -> Option<Duration> {
        Some(match self.duration(name)? {
            Duration::ZERO => Duration::from_millis(u32::MAX.into()),
            timeout => timeout,
        })
    }

    /// Reads a list such as `a=1,b=two%20words`.
    pub(super) fn pairs(&mut self, name: &str) -> Vec<(String, String)> {
        fn pair(text: &str) -> Option<(String, String)> {
            let decode = |it: &str| {
                Some(
                    percent_decode_str(it.trim())
                        .decode_utf8()
                        .ok()?
                        .into_owned(),
                )
            };
            let (key, value) = text.split_once('=')?;
            decode(key).filter(|key| !key.is_empty()).zip(decode(value))
        }
        let all = self.parse(name, "a list such as a=1,b=2", |text| {
            let parts = text.split(',').filter(|part| !part.trim().is_empty());
            parts.map(pair).collect()
        });
        all.unwrap_or_default()
    }
}
