//! Faults in plain sentences, for reports.

use std::fmt;

use dunlin_protocol::Mark;

use super::{Fault, Kind, Noise};
use crate::site::Site;

/// Joins names: `node 1, node 2 and client 3`.
fn list(sites: &[Site]) -> String {
    let names: Vec<String> = sites.iter().map(Site::to_string).collect();
    match names.split_last() {
        Some((last, [])) => last.clone(),
        Some((last, others)) => format!("{} and {last}", others.join(", ")),
        None => "nobody".to_owned(),
    }
}

fn percent(share: f64) -> String {
    let text = format!("{:.2}", share * 100.0);
    let text = text.trim_end_matches('0').trim_end_matches('.');
    format!("{text} %")
}

impl fmt::Display for Noise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            (self.loss, "are lost"),
            (self.twice, "arrive twice"),
            (self.damage, "are damaged"),
            (self.late, "are late"),
        ];
        let parts: Vec<String> = parts
            .iter()
            .filter(|(share, _)| *share > 0.0)
            .map(|(share, what)| format!("{} {what}", percent(*share)))
            .collect();
        write!(f, "of all packets, {}", parts.join(", "))
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition { one } => write!(f, "{} cut off from all others", is_are(one)),
            Self::OneWay { from } => write!(f, "nobody hears {}", list(from)),
            Self::Noise { noise } => write!(f, "{noise}"),
            Self::SlowNetwork { site: None, by } => {
                write!(f, "all packets take about {} ms longer", by.as_millis())
            }
            Self::SlowNetwork {
                site: Some(site),
                by,
            } => write!(
                f,
                "packets from and to {site} take about {} ms longer",
                by.as_millis()
            ),
            Self::BadLinks {
                node,
                others,
                loss,
                by,
            } => write!(
                f,
                "between node {node} and {}, {} of the packets are lost, and the others take about {} ms longer",
                list(others),
                percent(*loss),
                by.as_millis()
            ),
            Self::Crash { node } => write!(f, "node {node} has crashed"),
            Self::CrashAfter {
                mark: Mark::Proposes,
            } => f.write_str("the next node that proposes crashes"),
            Self::CrashAfter { mark } => write!(f, "the next node that meets {mark:?} crashes"),
            Self::Pause { node } => write!(f, "the process of node {node} is paused"),
            Self::Clock { node, millis } => {
                let (by, way) = (millis.unsigned_abs(), side(*millis));
                write!(f, "the clock of node {node} is {by} ms {way}")
            }
            Self::Drift { node, millionths } => {
                let (by, way) = (millionths.unsigned_abs(), side(*millionths));
                write!(f, "the clock of node {node} gets {by} µs {way} each second")
            }
            Self::SlowDisk { node, by } if *by == std::time::Duration::MAX => {
                write!(f, "the disk of node {node} hangs")
            }
            Self::SlowDisk { node, by } => {
                let by = by.as_millis();
                write!(f, "the disk of node {node} takes {by} ms longer")
            }
            Self::FailingDisk { node } => write!(f, "a sync of node {node}'s disk fails"),
            Self::FullDisk { node } => write!(f, "the disk of node {node} is full"),
            Self::BadReads { node, is_garbled } => {
                if *is_garbled {
                    write!(f, "the disk of node {node} returns wrong bytes")
                } else {
                    write!(f, "reads from the disk of node {node} fail")
                }
            }
            Self::ShortReads { node } => write!(f, "reads from the disk of node {node} are short"),
            Self::Frozen { node } => write!(f, "the VM of node {node} is paused, with its clocks"),
            Self::EmptyVolume { node } => write!(f, "node {node} has an empty volume"),
            Self::Rot { node } => write!(f, "a bit flips on the disk of node {node}"),
            Self::CutOffRegion { region } => write!(f, "the region {region} is cut off"),
            Self::CutLink {
                regions: [one, other],
            } => write!(f, "the link between {one} and {other} is cut"),
            Self::CrashRegion { region } => write!(f, "all nodes in {region} have crashed"),
        }
    }
}

fn side(sign: i64) -> &'static str {
    if sign < 0 { "behind" } else { "ahead" }
}

fn is_are(sites: &[Site]) -> String {
    format!(
        "{} {}",
        list(sites),
        if sites.len() == 1 { "is" } else { "are" }
    )
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (begins, ends) = (self.begins.as_secs_f64(), self.ends.as_secs_f64());
        write!(f, "{begins:.3} to {ends:.3} s: {}", self.kind)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn faults_read_like_sentences() {
        let second = Duration::from_secs(1);
        for (fault, text) in [
            (
                Fault::partition([1, 3, 4]).at(second),
                "1.000 to 2.000 s: node 1, node 3 and node 4 are cut off from all others",
            ),
            (
                Fault::partition([2]).lasting(3 * second),
                "0.000 to 3.000 s: node 2 is cut off from all others",
            ),
            (
                Fault::clock(1, -250),
                "0.000 to 1.000 s: the clock of node 1 is 250 ms behind",
            ),
            (
                Fault::noise(Noise {
                    loss: 0.1,
                    late: 0.025,
                    ..Noise::default()
                }),
                "0.000 to 1.000 s: of all packets, 10 % are lost, 2.5 % are late",
            ),
        ] {
            assert_eq!(fault.to_string(), text);
        }
    }
}
