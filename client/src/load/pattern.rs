//! `Pattern`: which keys a load asks for, and how it mixes reads and writes.

use rand::{Rng, RngExt};
use rand_distr::Zipf;

use super::plan::{Plan, Workload};

/// The exponent of YCSB's Zipfian distribution (Cooper et al. 2010).
const SKEW: f64 = 0.99;
/// A prime above every number of keys. So a product with it maps the ranks to the keys one to one.
const SCATTER: u128 = 0x9e37_79b9_7f4a_7c55;

/// YCSB's core workloads, with their names on the command line.
pub const YCSB: &[(&str, Workload, Pattern)] = {
    use Distribution::{Latest, Zipfian};
    const fn of(mix: Mix, distribution: Distribution) -> Pattern {
        Pattern {
            distribution,
            mix,
            stored: 0,
        }
    }
    &[
        ("ycsb-a", Workload::Mixed, of(Mix::A, Zipfian)),
        ("ycsb-b", Workload::Mixed, of(Mix::B, Zipfian)),
        ("ycsb-c", Workload::Get, of(Mix::A, Zipfian)),
        ("ycsb-d", Workload::Mixed, of(Mix::D, Latest)),
        ("ycsb-e", Workload::Mixed, of(Mix::E, Zipfian)),
        ("ycsb-f", Workload::Mixed, of(Mix::F, Zipfian)),
    ]
};

/// What a [`Plan`] leaves open. The default has uniform keys, and as many reads as writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Pattern {
    /// How often each key is used. Compare-and-set takes its keys in turn instead.
    pub distribution: Distribution,
    /// The operations of [`Workload::Mixed`].
    pub mix: Mix,
    /// How many of the keys are stored already. [`Load::prepare`](super::Load::prepare) stores
    /// the others, and all keys of compare-and-set.
    pub stored: u64,
}

/// How requests are spread over the keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Distribution {
    /// All keys are equally likely.
    #[default]
    Uniform,
    /// The key of rank r has a share in proportion to 1 / r^0.99. The seed scatters the ranks over
    /// the keys.
    Zipfian,
    /// Zipfian, with the most recently inserted key at rank 1.
    Latest,
}

/// A mix of operations from YCSB. Its workload C only reads, and so is [`Workload::Get`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum Mix {
    /// Half reads, half writes.
    #[default]
    A,
    /// 95 % reads, 5 % writes.
    B,
    /// Half reads. The others read a key and then write it, without a condition.
    F,
    /// 95 % reads, 5 % inserts of new keys.
    D,
    /// 95 % [scans](super::Store::send_scan) of 1 to 100 keys, 5 % inserts of new keys.
    E,
}

impl Distribution {
    /// Returns the name that is used on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Zipfian => "zipfian",
            Self::Latest => "latest",
        }
    }
}

/// Samples the numbers of keys, from 1 to [`Plan::keys`]. With [`Distribution::Latest`], 1 is the
/// oldest and [`Plan::keys`] the newest of that many recent keys.
#[derive(Debug)]
pub(crate) struct Sampler {
    keys: u64,
    seed: u64,
    ranks: Option<Zipf<f64>>,
    pub(crate) is_latest: bool,
}

impl Sampler {
    pub(crate) fn new(plan: &Plan, distribution: Distribution) -> Self {
        let zipf = || Zipf::new(plan.keys as f64, SKEW).expect("a plan has a key");
        Self {
            keys: plan.keys,
            seed: plan.seed,
            ranks: (distribution != Distribution::Uniform).then(zipf),
            is_latest: distribution == Distribution::Latest,
        }
    }

    pub(crate) fn next(&self, random: &mut impl Rng) -> u64 {
        let Some(ranks) = self.ranks else {
            return random.random_range(1..=self.keys);
        };
        if self.is_latest {
            return self.keys.saturating_sub(random.sample(ranks) as u64) + 1;
        }
        let place = random.sample(ranks) as u128 * SCATTER + u128::from(self.seed);
        1 + (place % u128::from(self.keys)) as u64
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    /// Returns how often each of 1,000 keys is sampled in 200,000 times, the most frequent first.
    fn counts(distribution: Distribution, seed: u64) -> Vec<(u32, usize)> {
        let plan = Plan {
            keys: 1_000,
            seed,
            ..Plan::new(Workload::Get)
        };
        let (sampler, mut random) = (
            Sampler::new(&plan, distribution),
            StdRng::seed_from_u64(seed),
        );
        let mut counts = vec![0; 1_000];
        (0..200_000).for_each(|_| counts[sampler.next(&mut random) as usize - 1] += 1);
        let mut counts: Vec<_> = counts.into_iter().zip(0..).collect();
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn zipfian_keys_follow_the_law_and_all_are_used() {
        let seen = counts(Distribution::Zipfian, 1);
        let weight = |rank: usize| (rank as f64).powf(-SKEW);
        let all: f64 = (1..=1_000).map(weight).sum();
        for rank in [1, 2, 10] {
            let ratio = f64::from(seen[rank - 1].0) / (200_000.0 * weight(rank) / all);
            assert!((0.9..1.1).contains(&ratio), "rank {rank}: {ratio}");
        }
        assert!(seen[999].0 > 0);
        assert!(seen[0].1.abs_diff(seen[1].1) > 1, "they are scattered");
        assert_ne!(counts(Distribution::Zipfian, 2)[0].1, seen[0].1);
        assert!(counts(Distribution::Uniform, 1)[0].0 < 300);
    }
}
