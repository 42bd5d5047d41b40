//! `Generator`: generates the faults of a seed.

use std::ops::Range;
use std::time::Duration;

use super::{Fault, Kind, Noise};
use crate::random::Random;
use crate::site::Site;

/// How the starts of the faults are spread.
#[derive(Clone, Debug)]
pub(crate) enum Pace {
    /// Over this time.
    Within(Range<Duration>),
    /// With about this time from one to the next.
    Gap(Duration),
}

/// How long a test can set things up before random faults begin.
const CALM: Duration = Duration::from_millis(300);

impl Pace {
    fn start(&self) -> Duration {
        match self {
            Self::Within(time) => time.start,
            Self::Gap(_) => CALM,
        }
    }
}

/// What the faults of a seed depend on.
#[derive(Clone, Debug)]
pub(crate) struct Generator {
    pub(crate) nodes: usize,
    /// Number of clients that faults may concern.
    pub(crate) clients: usize,
    pub(crate) replicas: u8,
    pub(crate) pace: Pace,
}

/// A kind of fault that can be generated. Each generator returns one or several faults.
type Generate = fn(&Generator, &mut Random) -> Vec<Fault>;

/// The kinds, each with its weight.
const GENERATORS: [(u64, Generate); 12] = [
    (4, partition),
    (2, one_way),
    (2, noise),
    (2, slow_network),
    (2, cut_off),
    (5, crashes),
    (2, clock),
    (1, drift),
    (2, slow_disk),
    (1, failing_disk),
    (1, full_disk),
    (2, pause),
];

/// How many times faults are generated.
const FEWEST: u64 = 9;
const MOST: u64 = 14;

impl Generator {
    /// Generates faults, ordered by their start.
    pub(crate) fn generate(&self, random: &mut Random) -> Vec<Fault> {
        let count = random.between(FEWEST, MOST);
        // Some seeds prefer one kind of fault, so that it occurs often and overlaps with itself.
        let favourite = random.chance(0.4).then(|| random.index(GENERATORS.len()));
        let mut faults = Vec::new();
        let mut begins = self.pace.start();
        for number in 0..count {
            match &self.pace {
                Pace::Within(time) => {
                    let slot = (time.end - time.start) / count as u32;
                    let earliest = time.start + slot * number as u32;
                    begins = random.duration(earliest, earliest + slot / 2);
                }
                Pace::Gap(gap) => begins += random.exponential(*gap),
            }
            let generate = match favourite.filter(|_| random.chance(0.6)) {
                Some(favourite) => GENERATORS[favourite].1,
                None => random.weighted(&GENERATORS),
            };
            faults.extend(generate(self, random).into_iter().map(|fault| {
                let at = begins + fault.begins;
                fault.at(at)
            }));
        }
        faults.extend(self.weather(random));
        faults.extend(self.rot(begins, random));
        if let Pace::Within(time) = &self.pace {
            for fault in &mut faults {
                fault.begins = fault.begins.min(time.end - Duration::from_millis(1));
                fault.ends = fault.ends.min(time.end);
            }
        }
        faults.sort_by_key(|fault| fault.begins);
        faults
    }

    /// Half of the runs have a network that is a little unreliable all the time.
    fn weather(&self, random: &mut Random) -> Option<Fault> {
        let mut random = random.fork("weather", 0);
        if random.chance(0.5) {
            return None;
        }
        let share = random.fraction();
        let noise = Noise {
            loss: 0.01 * share,
            twice: 0.01 * share,
            damage: 0.002 * share,
            late: 0.01 * share,
        };
        let fault = Fault::noise(noise).lasting(Duration::from_secs(3600));
        Some(fault.at(self.pace.start()))
    }

    /// At most one disk rots. A suspect partition stays suspect, and a majority of its replicas
    /// must remain.
    fn rot(&self, last: Duration, random: &mut Random) -> Option<Fault> {
        let mut random = random.fork("rot", 0);
        if self.replicas < 3 || !random.chance(0.3) {
            return None;
        }
        let first = self.pace.start();
        let fault = Fault::rot(self.node(&mut random));
        let begins = random.duration(first, last.max(first));
        Some(fault.at(begins).lasting(Duration::from_millis(1)))
    }

    fn node(&self, random: &mut Random) -> usize {
        1 + random.index(self.nodes)
    }

    /// Picks one side of a partition: a minority of the nodes, and some of the clients.
    fn side(&self, random: &mut Random) -> Vec<Site> {
        let mut nodes: Vec<Site> = (1..=self.nodes).map(Site::Node).collect();
        random.shuffle(&mut nodes);
        let most = (self.nodes as u64).saturating_sub(1) / 2;
        nodes.truncate(random.between(1, most.max(1)) as usize);
        let share = random.weighted(&[(2, 0.0), (3, 0.4)]);
        let clients = (1..=self.clients).map(Site::Client);
        nodes.extend(clients.filter(|_| random.chance(share)));
        nodes
    }
}

/// Picks a length around `usual`.
fn around(usual: Duration, random: &mut Random) -> Duration {
    random.duration(usual / 2, usual * 3 / 2)
}

/// Short partitions delay connections, and long ones end them.
fn partition_length(random: &mut Random) -> Duration {
    let usual = random.weighted(&[(3, 800), (3, 3_000), (2, 6_500)]);
    around(Duration::from_millis(usual), random)
}

fn one(kind: Kind, length: Duration) -> Vec<Fault> {
    vec![Fault::new(kind).lasting(length)]
}

const SHORT: Duration = Duration::from_millis(2_500);

fn partition(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let kind = Kind::Partition {
        one: generator.side(random),
    };
    one(kind, partition_length(random))
}

fn one_way(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let kind = Kind::OneWay {
        from: generator.side(random),
    };
    one(kind, partition_length(random))
}

/// Breaks all connections of one site, which takes longer than their idle timeout.
fn cut_off(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let site = match random.index(generator.nodes + generator.clients) {
        node if node < generator.nodes => Site::Node(node + 1),
        client => Site::Client(client - generator.nodes + 1),
    };
    one(Kind::Partition { one: vec![site] }, Duration::from_secs(5))
}

fn noise(_: &Generator, random: &mut Random) -> Vec<Fault> {
    let noise = Noise {
        loss: 0.02 + 0.25 * random.fraction(),
        ..Noise::default()
    };
    one(Kind::Noise { noise }, around(SHORT, random))
}

fn slow_network(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let site = random
        .chance(0.6)
        .then(|| Site::Node(generator.node(random)));
    let by = random.millis(5, 250);
    one(Kind::SlowNetwork { site, by }, around(SHORT, random))
}

/// One node crashes, or several ones after each other, or all lose power at once.
fn crashes(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let many = random.weighted(&[(5, 1), (3, 2), (2, 3), (3, generator.nodes)]);
    let mut nodes: Vec<usize> = (1..=generator.nodes).collect();
    random.shuffle(&mut nodes);
    nodes.truncate(many);
    let apart = Duration::from_millis(random.weighted(&[(2, 0), (1, 2), (1, 20), (1, 300)]));
    let down = random.millis(50, 2_500);
    let crash = |(i, node): (usize, usize)| {
        let length = down.mul_f64(0.5 + random.fraction());
        Fault::crash(node)
            .at(apart * i as u32)
            .lasting(length.max(Duration::from_millis(1)))
    };
    nodes.into_iter().enumerate().map(crash).collect()
}

/// Some clocks are wrong by less than the cluster tolerates, and some by more. Some nodes also
/// restart meanwhile.
fn clock(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let node = generator.node(random);
    let most = random.weighted(&[(3, 400), (3, 3_000), (1, 8_000), (1, 20_000)]);
    let millis = random.between(most / 2, most) as i64;
    let millis = if random.chance(0.5) { millis } else { -millis };
    let length = around(Duration::from_secs(5), random);
    let mut faults = one(Kind::Clock { node, millis }, length);
    if random.chance(0.4) {
        let at = length.mul_f64(random.fraction());
        faults.push(Fault::crash(node).at(at).lasting(random.millis(1, 500)));
    }
    faults
}

fn drift(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let millionths = random.weighted(&[(1, 500), (1, 20_000), (1, -500), (1, -20_000)]);
    let node = generator.node(random);
    let length = around(Duration::from_secs(10), random);
    one(Kind::Drift { node, millionths }, length)
}

fn slow_disk(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let kind = Kind::SlowDisk {
        node: generator.node(random),
        by: random.millis(20, 600),
    };
    one(kind, around(SHORT, random))
}

fn failing_disk(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let node = generator.node(random);
    one(Kind::FailingDisk { node }, Duration::from_millis(1))
}

fn full_disk(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let node = generator.node(random);
    one(Kind::FullDisk { node }, around(SHORT, random))
}

/// Some pauses are short, and others outlast the connections.
fn pause(generator: &Generator, random: &mut Random) -> Vec<Fault> {
    let node = generator.node(random);
    let usual = random.weighted(&[(2, 100), (2, 1_000), (1, 6_000)]);
    one(
        Kind::Pause { node },
        around(Duration::from_millis(usual), random),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedules_fit_their_time() {
        let time = Duration::from_secs(3)..Duration::from_secs(46);
        for seed in 0..200 {
            let generator = Generator {
                nodes: 5,
                clients: 6,
                replicas: 3,
                pace: Pace::Within(time.clone()),
            };
            let faults = generator.generate(&mut Random::new(seed));
            assert!(faults.len() >= FEWEST as usize);
            let fits = |f: &Fault| f.begins < f.ends && time.contains(&f.begins);
            assert!(
                faults.iter().all(|f| fits(f) && f.ends <= time.end),
                "{faults:?}"
            );
            assert!(faults.is_sorted_by_key(|f| f.begins));
        }
    }

    #[test]
    fn small_clusters_have_faults_too() {
        for (seed, nodes) in (0..100).zip([1, 2, 3].into_iter().cycle()) {
            let generator = Generator {
                nodes,
                clients: 0,
                replicas: 1,
                pace: Pace::Gap(Duration::from_millis(200)),
            };
            assert!(!generator.generate(&mut Random::new(seed)).is_empty());
        }
    }
}
