//! The shape of every type that `dunlin-sim` exports.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_sim::invariants::Checked;
use dunlin_sim::timeline::{Fate, Note, Operation, Trouble};
use dunlin_sim::{Failure, Fault, Kind, LocalError, Noise, Site, Timeline};

fields! { Failure {
    seed: u64, why: String, faults: Vec<Fault>, left_out: usize, repeat: String, is_repeated: bool,
    timeline: Timeline, page: Option<PathBuf>
} }
literal! { Fault { kind: Kind, begins: Duration, ends: Duration } }
variants! { Kind {
    Partition { one: Vec<Site> }, OneWay { from: Vec<Site> }, Noise { noise: Noise },
    SlowNetwork { site: Option<Site>, by: Duration }, Crash { node: usize }, CrashAfter { mark: _ },
    Pause { node: usize }, Clock { node: usize, millis: i64 },
    Drift { node: usize, millionths: i64 }, SlowDisk { node: usize, by: Duration },
    FailingDisk { node: usize }, FullDisk { node: usize }, Rot { node: usize }
} .. _ }
literal! { Noise { loss: f64, twice: f64, damage: f64, late: f64 } }
variants! { LocalError { System(a: io::Error), Node(a: _), Certificate(a: _), NotReady } .. _ }
variants! { Site { Node(a: usize), Client(a: usize) } }
literal! { Timeline {
    title: String, failure: String, repeat: String, length: Duration, nodes: Vec<String>,
    clients: Vec<String>, operations: Vec<Operation>, faults: Vec<Trouble>, notes: Vec<Note>,
    contradiction: Vec<Operation>
} }
literal! { Operation {
    began: Duration, client: String, key: String, asked: String, answered: String, fate: Fate,
    ended: Option<Duration>
} }
variants! { Fate { Done, Refused, Unknown, Unfinished } }
literal! { Trouble { began: Duration, ended: Option<Duration>, what: String, lanes: Vec<String> } }
literal! { Note { at: Duration, text: String } }
literal! { Checked { calls: usize, undecided: Vec<String> } }
