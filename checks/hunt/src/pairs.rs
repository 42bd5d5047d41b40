//! `Pairs`: in how many seeds each two parts have met.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use dunlin_sim::trial::Part;
use serde_json::Value;

/// The table shows this for all higher counts.
const MOST_SHOWN: u64 = 99;

#[derive(Default)]
pub(crate) struct Pairs(BTreeMap<(Part, Part), u64>);

impl Pairs {
    pub(crate) fn add(&mut self, met: &BTreeSet<(Part, Part)>) {
        met.iter()
            .for_each(|pair| *self.0.entry(*pair).or_default() += 1);
    }

    fn count(&self, one: Part, other: Part) -> u64 {
        self.0.get(&(one, other)).copied().unwrap_or(0)
    }

    /// Names the pairs that have never met, in a sentence for each part.
    pub(crate) fn missing(&self, left_out: &[Part]) -> Vec<String> {
        let parts = || {
            Part::ALL
                .iter()
                .copied()
                .filter(|it| !left_out.contains(it))
        };
        let sentence = |one: Part| {
            let unmet = Vec::from_iter(
                parts()
                    .filter(|it| *it < one && self.count(one, *it) == 0)
                    .map(Part::name),
            );
            (!unmet.is_empty())
                .then(|| format!("`{}` has never met {}", one.name(), unmet.join(", ")))
        };
        parts().filter_map(sentence).collect()
    }

    /// Returns the counts by the names of both parts.
    pub(crate) fn json(&self) -> Value {
        let row = |one: Part| {
            Value::from_iter(Part::ALL.iter().map(|it| (it.name(), self.count(one, *it))))
        };
        Part::ALL.iter().map(|it| (it.name(), row(*it))).collect()
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Seeds in which two parts have met, up to {MOST_SHOWN}:")?;
        for (row, one) in Part::ALL.iter().enumerate() {
            write!(f, "{:2} {:13}", row + 1, one.name())?;
            for other in &Part::ALL[..=row] {
                write!(f, " {:2}", self.count(*one, *other).min(MOST_SHOWN))?;
            }
            writeln!(f)?;
        }
        write!(f, "{:16}", "")?;
        (1..=Part::ALL.len()).try_for_each(|column| write!(f, " {column:2}"))
    }
}
