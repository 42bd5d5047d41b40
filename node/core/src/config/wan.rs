//! `[wan]`: the delays and losses between regions that a node emulates.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use dunlin_membership::Provider;
use dunlin_protocol::forms::{is_word, trim};
use dunlin_protocol::parse_duration;
use serde::{Deserialize, Serialize};

use super::ConfigProblem;

/// The longest round trip. An attempt to connect to another region has a second.
const LONGEST: Duration = Duration::from_millis(800);
/// The highest loss in percent.
const MOST_PERCENT: f64 = 20.0;

/// Simulates a WAN for testing on one machine: the node delays and drops packets to other regions.
/// Packets to clients are unaffected. `dunlin dev --wan` writes this section.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct WanSection {
    /// `aws` or `gcp` for that provider's cross-region latencies, or a fixed round-trip time from
    /// `1ms` to `800ms`. Default: `aws`.
    pub round_trips: String,
    /// Packet loss in each direction, up to `20%`. Default: `0%`.
    pub loss: String,
}

/// The network between regions that a node emulates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Wan {
    /// The distances.
    pub round_trips: RoundTrips,
    /// The packets that are lost.
    pub loss: Loss,
}

/// How far regions are from each other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum RoundTrips {
    /// As far as those of a cloud provider.
    Of(Provider),
    /// All are equally far apart.
    Equal(Duration),
}

/// A share of packets, written in percent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Loss {
    millionths: u32,
}

impl Default for WanSection {
    fn default() -> Self {
        Wan::new(RoundTrips::Of(Provider::Aws), Loss::default()).into()
    }
}

impl From<Wan> for WanSection {
    fn from(wan: Wan) -> Self {
        Self {
            round_trips: wan.round_trips.to_string(),
            loss: wan.loss.to_string(),
        }
    }
}

impl WanSection {
    pub(super) fn check(&self) -> Result<Wan, ConfigProblem> {
        let wrong = |field, why| ConfigProblem::Syntax(format!("wan.{field}: {why}"));
        let round_trips = self.round_trips.parse();
        Ok(Wan::new(
            round_trips.map_err(|why: String| wrong("round_trips", why))?,
            self.loss.parse().map_err(|why| wrong("loss", why))?,
        ))
    }
}

impl Wan {
    /// Describes a network with these distances and this loss.
    pub fn new(round_trips: RoundTrips, loss: Loss) -> Self {
        Self { round_trips, loss }
    }
}

impl RoundTrips {
    /// Returns the round trip between two different regions, or `None` if it is not known.
    pub fn between(self, from: &str, to: &str) -> Option<Duration> {
        match self {
            Self::Of(provider) => provider.round_trip(from, to),
            Self::Equal(time) => Some(time),
        }
    }

    /// Checks that the distances to a region are known.
    ///
    /// # Errors
    /// Returns a sentence that names the known regions.
    pub fn check(self, region: &str) -> Result<(), String> {
        match self {
            Self::Of(provider) if !provider.regions().any(|name| name == region) => Err(format!(
                "{self} has no region `{region}`: use some of {}",
                Vec::from_iter(provider.regions()).join(", ")
            )),
            _ => Ok(()),
        }
    }
}

impl FromStr for RoundTrips {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let provider = Provider::ALL.iter().find(|it| is_word(text, it.name()));
        let time = parse_duration(text).ok().filter(|time| *time <= LONGEST);
        let found = provider.copied().map(Self::Of).or(time.map(Self::Equal));
        found.ok_or_else(|| {
            format!("`{text}` is neither `aws`, `gcp` nor a round trip from 1ms to 800ms")
        })
    }
}

impl fmt::Display for RoundTrips {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Of(provider) => f.write_str(provider.name()),
            Self::Equal(time) => write!(f, "{}ms", time.as_millis()),
        }
    }
}

impl Loss {
    /// Returns the share of lost packets, from 0 to 1.
    pub(crate) fn share(self) -> f64 {
        f64::from(self.millionths) / 1e6
    }
}

impl FromStr for Loss {
    type Err = String;

    /// A number without `%` could mean a fraction, so only zero may lack it.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = trim(text);
        let number = text.strip_suffix('%').or((text == "0").then_some(text));
        let percent = number.and_then(|number| trim(number).parse::<f64>().ok());
        let percent = percent.filter(|it| (0.0..=MOST_PERCENT).contains(it));
        let millionths = percent.map(|percent| (percent * 1e4).round() as u32);
        let loss = millionths.map(|millionths| Self { millionths });
        loss.ok_or_else(|| format!("`{text}` is not a percentage from 0% to 20%, such as 0.1%"))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}%", f64::from(self.millionths) / 1e4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_read_as_people_write_them_and_written_back() {
        let read = |round_trips: &str, loss: &str| {
            let (round_trips, loss) = (round_trips.to_owned(), loss.to_owned());
            let section = WanSection::from(WanSection { round_trips, loss }.check().ok()?);
            Some(format!("{} {}", section.round_trips, section.loss))
        };
        assert_eq!(read("GCP", "0").as_deref(), Some("gcp 0%"));
        assert_eq!(read("0.2s", " 0.1 %").as_deref(), Some("200ms 0.1%"));
        for wrong in ["azure", "0ms", "1s", ""] {
            assert_eq!(read(wrong, "1%"), None, "{wrong}");
        }
        for wrong in ["0.1", "-1%", "21%", "NaN%", "%"] {
            assert_eq!(read("aws", wrong), None, "{wrong}");
        }
    }
}
