//! [`Provider`]: how far the regions of a cloud provider are from each other.
//!
//! The tables have average round trips in milliseconds between virtual machines. They were
//! published by the fantoch project for AWS (June 2020) and Google Cloud, under the MIT and the
//! Apache 2.0 licence. The simulator and `dunlin dev --wan` delay packets by them.

use std::time::Duration;

/// A cloud provider whose distances are known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Provider {
    /// Amazon Web Services.
    Aws,
    /// Google Cloud.
    Gcp,
}

impl Provider {
    /// All providers.
    pub const ALL: &[Self] = &[Self::Aws, Self::Gcp];

    /// The provider's short name, such as `aws`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Aws => "aws",
            Self::Gcp => "gcp",
        }
    }

    /// The names of its regions.
    pub fn regions(self) -> impl Iterator<Item = &'static str> {
        let head = self.table().lines().next().unwrap_or_default();
        head.split(',').skip(1)
    }

    /// Returns the round trip between two regions, or `None` if the provider lacks one of them.
    pub fn round_trip(self, from: &str, to: &str) -> Option<Duration> {
        let column = self.regions().position(|name| name == to)?;
        let mut rows = self.table().lines().skip(1);
        let row = rows.find(|row| row.split(',').next() == Some(from))?;
        let millis: f64 = row.split(',').nth(column + 1)?.parse().ok()?;
        Some(Duration::from_secs_f64(millis / 1e3))
    }

    fn table(self) -> &'static str {
        match self {
            Self::Aws => include_str!("aws.csv"),
            Self::Gcp => include_str!("gcp.csv"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_two_regions_of_a_provider_have_a_distance() {
        for provider in Provider::ALL {
            for (from, to) in provider
                .regions()
                .flat_map(|from| provider.regions().map(move |to| (from, to)))
            {
                let time = provider.round_trip(from, to).expect("it is in the table");
                assert_eq!(time < Duration::from_millis(1), from == to, "{from} {to}");
            }
        }
        assert_eq!(Provider::Aws.round_trip("eu-west-1", "us-west2"), None);
    }
}
