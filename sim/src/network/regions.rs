//! `Regions`: the regions of a simulated cluster, which are those of a cloud provider.

use std::time::Duration;

use dunlin_membership::Provider;

/// Why regions cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RegionError {
    /// There is no region of this name.
    #[error("no region is named `{name}`: use one of {}", known.join(", "))]
    Unknown {
        /// The name.
        name: String,
        /// All names.
        known: Vec<String>,
    },
    /// The distance is not known, because the regions belong to different providers.
    #[error("the distance from `{0}` to `{1}` is not known: use regions of one provider")]
    Apart(String, String),
}

/// The regions of a simulated cluster, with the round trips between them.
#[derive(Clone, Debug)]
pub(crate) struct Regions {
    names: Vec<String>,
    /// Round trips from each region to each.
    round_trips: Vec<Vec<Duration>>,
}

impl Regions {
    /// Looks up regions by their names.
    pub(crate) fn new(names: &[&str]) -> Result<Self, RegionError> {
        let known = || Provider::ALL.iter().flat_map(|it| it.regions());
        if let Some(name) = names.iter().find(|name| !known().any(|it| it == **name)) {
            return Err(RegionError::Unknown {
                name: (*name).to_owned(),
                known: known().map(str::to_owned).collect(),
            });
        }
        let round_trip = |from: &&str, to: &&str| {
            let found = Provider::ALL.iter().find_map(|it| it.round_trip(from, to));
            found.ok_or_else(|| RegionError::Apart((*from).to_owned(), (*to).to_owned()))
        };
        let row = |from: &&str| names.iter().map(|to| round_trip(from, to)).collect();
        Ok(Self {
            round_trips: names.iter().map(row).collect::<Result<_, _>>()?,
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        })
    }

    /// Returns the region of the site with this number. The sites take the regions in turn.
    fn index_of(&self, number: usize) -> usize {
        (number - 1) % self.names.len()
    }

    /// Returns the name of the region of the node or client with this number.
    pub(crate) fn name_of(&self, number: usize) -> &str {
        &self.names[self.index_of(number)]
    }

    /// Returns how long a packet takes from one site to another, both by their numbers.
    pub(crate) fn one_way(&self, from: usize, to: usize) -> Duration {
        self.round_trips[self.index_of(from)][self.index_of(to)] / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_come_from_the_tables() {
        let regions = Regions::new(&["eu-west-1", "us-east-1"]).expect("both are known");
        let atlantic = regions.one_way(1, 2);
        assert!((30..60).contains(&atlantic.as_millis()), "{atlantic:?}");
        assert_eq!(atlantic, regions.one_way(4, 3), "it is as far back");
        assert!(regions.one_way(1, 3) < Duration::from_millis(1));
        assert_eq!(regions.name_of(4), "us-east-1");
    }

    #[test]
    fn unknown_regions_are_refused_with_the_known_ones() {
        let error = Regions::new(&["eu-west-9"]).expect_err("there is no such region");
        assert!(error.to_string().contains("eu-west-1, "), "{error}");
        let error = Regions::new(&["eu-west-1", "us-west2"]).expect_err("they are apart");
        assert!(error.to_string().contains("one provider"), "{error}");
    }
}
