//! The rows of the table: what is measured, and in which unit.

use std::fmt;

use crate::measure::Meter;
use crate::work::Work;

/// A row of the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Row {
    Load,
    DurableMany,
    DurableOne,
    Get,
    GetAbsent,
    Scan,
    LargePuts,
    LargeWritten,
    Space,
    Reopen,
    Memory,
    LoadMany,
    ScanMany,
    GetBeyondCache,
    LoadMost,
    SlowestSecond,
    SlowPuts,
    LoadWritten,
}

/// What the table says about a row.
struct About {
    name: &'static str,
    is_of: &'static str,
    unit: Unit,
    work: Work,
}

impl Row {
    pub(crate) const ALL: [Self; 11] = [
        Self::Load,
        Self::DurableMany,
        Self::DurableOne,
        Self::Get,
        Self::GetAbsent,
        Self::Scan,
        Self::LargePuts,
        Self::LargeWritten,
        Self::Space,
        Self::Reopen,
        Self::Memory,
    ];

    /// Rows that take long. They are measured only if the command line names them.
    const LONG: [Self; 7] = [
        Self::LoadMany,
        Self::ScanMany,
        Self::GetBeyondCache,
        Self::LoadMost,
        Self::SlowestSecond,
        Self::SlowPuts,
        Self::LoadWritten,
    ];

    fn about(self) -> About {
        let about = |name, is_of, unit, work| About {
            name,
            is_of,
            unit,
            work,
        };
        match self {
            Self::Load => about(
                "load",
                "1 M puts, no sync, one thread",
                Unit::Rate,
                Work::Load,
            ),
            Self::DurableMany => about(
                "durable-64",
                "durable puts, 64 writers, group commit",
                Unit::Rate,
                Work::PutDurably(64),
            ),
            Self::DurableOne => about(
                "durable-1",
                "durable puts, one writer",
                Unit::Rate,
                Work::PutDurably(1),
            ),
            Self::Get => about(
                "get",
                "random warm gets of 1 M keys, one thread",
                Unit::Rate,
                Work::Read,
            ),
            Self::GetAbsent => about("get-absent", "gets of absent keys", Unit::Rate, Work::Read),
            Self::Scan => about(
                "scan",
                "ordered scan with values, 1 M entries",
                Unit::Rate,
                Work::Read,
            ),
            Self::LargePuts => about(
                "large",
                "16 KiB puts, 512 MiB, synced at the end",
                Unit::Bytes,
                Work::PutLarge,
            ),
            Self::LargeWritten => {
                let is_of = "bytes written for each logical byte, 16 KiB values";
                about("large-written", is_of, Unit::Factor, Work::PutLarge)
            }
            Self::Space => {
                let is_of = "space for each live byte after 5 overwrites, at rest";
                about("space", is_of, Unit::Factor, Work::Overwrite)
            }
            Self::Reopen => {
                let is_of = "reopen after kill -9, 5 M keys, until the first get";
                about("reopen", is_of, Unit::Seconds, Work::Reopen)
            }
            Self::Memory => about(
                "memory",
                "memory with 5 M keys open, after 10,000 gets",
                Unit::Memory,
                Work::Reopen,
            ),
            Self::LoadMany => {
                let is_of = "most memory ever in use while 20 M keys are loaded";
                about("load-20m", is_of, Unit::Memory, Work::LoadMany)
            }
            Self::GetBeyondCache => {
                let is_of = "random gets of 8 M keys, ten times the cache";
                about("get-10x", is_of, Unit::Rate, Work::ReadBeyondCache)
            }
            Self::LoadMost => {
                let is_of = "100 M random puts by one thread that waits for no sync";
                about("load-100m", is_of, Unit::Rate, Work::LoadMost)
            }
            Self::SlowestSecond => {
                let is_of = "the second with the fewest of them";
                about("load-100m-slowest", is_of, Unit::Rate, Work::LoadMost)
            }
            Self::SlowPuts => about(
                "load-100m-p99.9",
                "p99.9 of the time for 1,000 of them",
                Unit::Millis,
                Work::LoadMost,
            ),
            Self::LoadWritten => {
                let is_of = "bytes written for each logical byte";
                about("load-100m-written", is_of, Unit::Factor, Work::LoadMost)
            }
            Self::ScanMany => about(
                "scan-5m",
                "ordered scan with values, 5 M entries",
                Unit::Rate,
                Work::ScanMany,
            ),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.about().name
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .chain(Self::LONG)
            .find(|row| row.name() == name)
    }

    pub(crate) fn is_of(self) -> &'static str {
        self.about().is_of
    }

    /// The work that gives this row. It may give other rows, too.
    pub(crate) fn work(self) -> Work {
        self.about().work
    }

    pub(crate) fn show(self, value: f64) -> String {
        match self.about().unit {
            Unit::Rate if value >= 1e6 => format!("{:.2} M/s", value / 1e6),
            Unit::Rate if value < 1e3 => format!("{value:.0} /s"),
            Unit::Rate => format!("{:.1} k/s", value / 1e3),
            Unit::Bytes => format!("{:.0} MB/s", value / 1e6),
            Unit::Factor => format!("{value:.2}"),
            Unit::Seconds => format!("{value:.2} s"),
            Unit::Millis => format!("{value:.1} ms"),
            Unit::Memory => format!("{:.0} MB", value / 1e6),
        }
    }
}

enum Unit {
    Rate,
    Bytes,
    Factor,
    Seconds,
    Millis,
    Memory,
}

/// The result of a row, and the CPU time of one operation if that makes sense.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Measured {
    pub(crate) row: Row,
    pub(crate) value: f64,
    pub(crate) cpu_micros: Option<f64>,
}

impl Measured {
    pub(crate) fn of(row: Row, value: f64) -> Self {
        Self {
            row,
            value,
            cpu_micros: None,
        }
    }

    /// Makes a result of `value` and the CPU time since the meter's start.
    pub(crate) fn with_cpu(row: Row, value: f64, operations: u64, meter: &Meter) -> Self {
        let cpu_micros = Some(meter.cpu().as_secs_f64() * 1e6 / operations as f64);
        Self {
            row,
            value,
            cpu_micros,
        }
    }

    pub(crate) fn rate(row: Row, operations: u64, meter: &Meter) -> Self {
        Self::with_cpu(
            row,
            operations as f64 / meter.elapsed().as_secs_f64(),
            operations,
            meter,
        )
    }

    /// Parses what [`Display`](fmt::Display) writes.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let [row, value, cpu] = *line.split(' ').collect::<Vec<_>>() else {
            return None;
        };
        Some(Self {
            row: Row::named(row)?,
            value: value.parse().ok()?,
            cpu_micros: cpu.parse().ok(),
        })
    }
}

impl fmt::Display for Measured {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpu = self
            .cpu_micros
            .map_or_else(|| "-".to_owned(), |cpu| cpu.to_string());
        write!(f, "{} {} {cpu}", self.row.name(), self.value)
    }
}
