//! `Query`: the parameters after the `?` of an address.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use dunlin_client::Consistency;
use dunlin_protocol::forms::{Integer, parse_bool, parse_integer};
use dunlin_protocol::{parse_duration, parse_ttl};

use super::target::percent_decoded;
use crate::problem::Problem;

/// The parameters of a request. Each is taken once, and none may be left.
///
/// A parameter that nobody knows is refused: with `?tll=10s` in place of `?ttl=10s`, a value would
/// stay for ever.
#[derive(Clone, Debug)]
pub(crate) struct Query {
    pairs: Vec<(String, Vec<u8>)>,
}

impl Query {
    /// Reads the query as it stands in the request.
    pub(crate) fn of(text: Option<&str>) -> Result<Self, Problem> {
        let mut pairs: Vec<(String, Vec<u8>)> = Vec::new();
        for pair in text
            .unwrap_or_default()
            .split('&')
            .filter(|pair| !pair.is_empty())
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = String::from_utf8_lossy(&percent_decoded(name)?).into_owned();
            if pairs.iter().any(|(other, _)| *other == name) {
                return Err(Problem::invalid(format!(
                    "the parameter `{name}` appears twice"
                )));
            }
            // Forms and most libraries write a space as `+`.
            pairs.push((name, percent_decoded(&value.replace('+', " "))?));
        }
        Ok(Self { pairs })
    }

    /// Takes the bytes of a parameter.
    pub(crate) fn bytes(&mut self, name: &str) -> Option<Bytes> {
        let at = self.pairs.iter().position(|(other, _)| other == name)?;
        Some(self.pairs.swap_remove(at).1.into())
    }

    /// Takes a parameter and parses it.
    pub(crate) fn parsed<T: FromStr<Err: ToString>>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, Problem> {
        self.with(name, |text| {
            text.parse().map_err(|error: T::Err| error.to_string())
        })
    }

    pub(crate) fn level(&mut self) -> Result<Option<Consistency>, Problem> {
        self.parsed("consistency")
    }

    /// Takes the wish for a receipt.
    pub(crate) fn wants_receipt(&mut self) -> Result<bool, Problem> {
        self.flag("receipt")
    }

    /// Takes a boolean. Its name alone means `true`.
    pub(crate) fn flag(&mut self, name: &str) -> Result<bool, Problem> {
        let flag = self.with(name, |text| match text {
            "" => Ok(true),
            text => parse_bool(text).map_err(|error| error.to_string()),
        });
        Ok(flag?.unwrap_or(false))
    }

    /// Takes a boolean that allows harm. Without a value it is `false`, because a script may have
    /// filled it in from a variable that is not set.
    pub(crate) fn consent(&mut self, name: &str) -> Result<bool, Problem> {
        let consent = self.with(name, |text| match text {
            "" => Ok(false),
            text => parse_bool(text).map_err(|error| error.to_string()),
        });
        Ok(consent?.unwrap_or(false))
    }

    /// Takes a whole number.
    pub(crate) fn integer<T: Integer>(&mut self, name: &str) -> Result<Option<T>, Problem> {
        self.with(name, |text| {
            parse_integer(text).map_err(|error| error.to_string())
        })
    }

    pub(crate) fn duration(&mut self, name: &str) -> Result<Option<Duration>, Problem> {
        self.with(name, |text| {
            parse_duration(text).map_err(|error| error.to_string())
        })
    }

    /// Takes the time to live of a value. Zero stands for `never`.
    pub(crate) fn ttl(&mut self) -> Result<Option<Duration>, Problem> {
        self.with("ttl", |text| {
            parse_ttl(text).map_err(|error| error.to_string())
        })
    }

    /// Takes the time limit of the request.
    pub(crate) fn timeout(&mut self, longest: Duration) -> Result<Option<Duration>, Problem> {
        let timeout = self.duration("timeout")?;
        if timeout.is_some_and(|timeout| timeout > longest) {
            let message = format!("timeout is at most {} ms", longest.as_millis());
            return Err(Problem::invalid(message));
        }
        Ok(timeout)
    }

    /// Reads the query of a request about the cluster or its keyspaces, and returns its time limit.
    ///
    /// Programs add their `consistency` to every request, and browser libraries add `_` to get past
    /// caches. Neither changes the answer.
    pub(crate) fn of_cluster(
        text: Option<&str>,
        longest: Duration,
    ) -> Result<Option<Duration>, Problem> {
        let mut query = Self::of(text)?;
        query.level()?;
        query.bytes("_");
        let timeout = query.timeout(longest)?;
        query.end()?;
        Ok(timeout)
    }

    /// Fails if there is a parameter that nobody took.
    pub(crate) fn end(self) -> Result<(), Problem> {
        match self.pairs.first() {
            None => Ok(()),
            Some((name, _)) => {
                let mut message = format!("there is no parameter `{name}` for this request");
                if name == "level" {
                    message += ": over HTTP a level is called `consistency`";
                }
                Err(Problem::invalid(message))
            }
        }
    }

    fn with<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Problem> {
        let Some(bytes) = self.bytes(name) else {
            return Ok(None);
        };
        let parsed = match std::str::from_utf8(&bytes) {
            Ok(text) => parse(text),
            Err(_) => Err("it is not UTF-8".to_owned()),
        };
        let wrong = |error| Problem::invalid(format!("the parameter `{name}` is wrong: {error}"));
        parsed.map(Some).map_err(wrong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_decoded_and_checked() {
        let text = "prefix=a+b%00%2B&consistency=one&ttl=5s&limit=7&empty";
        let mut query = Query::of(Some(text)).expect("valid");
        assert_eq!(query.bytes("prefix").as_deref(), Some(&b"a b\0+"[..]));
        assert_eq!(
            query.level().expect("valid"),
            Some(dunlin_client::Level::One.into())
        );
        assert_eq!(
            query.duration("ttl").expect("valid"),
            Some(Duration::from_secs(5))
        );
        assert_eq!(query.parsed::<u32>("limit").expect("valid"), Some(7));
        assert!(query.clone().end().is_err(), "one is left");
        assert_eq!(query.bytes("empty").as_deref(), Some(&b""[..]));
        assert_eq!(query.level().expect("valid"), None);
        assert!(query.end().is_ok());
        assert!(Query::of(Some("a=1&a=2")).is_err());
    }

    #[test]
    fn wrong_parameters_are_refused() {
        let second = Duration::from_secs(1);
        for text in [
            "consistency=most",
            "ttl=5",
            "limit=x",
            "limit=%ff",
            "timeout=2s",
        ] {
            let mut query = Query::of(Some(text)).expect("it can be read");
            let all = [
                query.level().err(),
                query.duration("ttl").err(),
                query.parsed::<u32>("limit").err(),
                query.timeout(second).err(),
            ];
            assert_eq!(all.iter().flatten().count(), 1, "{text}");
        }
    }
}
