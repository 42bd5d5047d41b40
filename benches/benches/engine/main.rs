//! The engine beside RocksDB, in one run and with the same work:
//! `cargo bench -p dunlin-benches --bench engine`. `--features rocksdb` adds RocksDB (Debian:
//! librocksdb-dev).
//!
//! Every measurement runs in a process of its own on a new directory, so that no store suffers from
//! the memory or the caches of another one. The stores take turns, and the table shows medians.

#![expect(
    clippy::disallowed_methods,
    reason = "this measures real time, and waits for real disks"
)]

mod keys;
mod measure;
mod row;
mod store;
mod table;
mod work;

mod ours;
#[cfg(feature = "rocksdb")]
mod rocksdb;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use row::{Measured, Row};
use store::Kind;
use table::Table;

/// The parsed command line.
struct Arguments {
    rows: Vec<Row>,
    stores: Vec<Kind>,
    runs: usize,
    scale: f64,
    dir: PathBuf,
}

const HELP: &str = "cargo bench -p dunlin-benches --bench engine [--features rocksdb] -- [OPTIONS]

  --rows a,b     only these rows (see the first column of the table); also these, which take long:
                 load-20m, scan-5m, get-10x, load-100m, load-100m-slowest, load-100m-p99.9,
                 load-100m-written
  --stores a,b   only these stores: ours, rocksdb
  --runs N       runs of each measurement; the table shows medians (3)
  --scale F      multiplies the numbers of keys (1.0)
  --dir DIR      where the data directories are made; on the disk to be measured (target/bench-engine)";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args()
        .skip(1)
        .filter(|word| word != "--bench")
        .collect();
    if words.iter().any(|word| word == "--help" || word == "-h") {
        println!("{HELP}");
        return ExitCode::SUCCESS;
    }
    if words.first().is_some_and(|word| word == "--child") {
        child(&words[1..]);
        return ExitCode::SUCCESS;
    }
    match parse(&words) {
        Ok(arguments) => compare(&arguments),
        Err(message) => {
            eprintln!("{message}\n\n{HELP}");
            ExitCode::from(2)
        }
    }
}

fn parse(words: &[String]) -> Result<Arguments, String> {
    let mut arguments = Arguments {
        rows: Row::ALL.to_vec(),
        stores: Kind::all(),
        runs: 3,
        scale: 1.0,
        dir: PathBuf::from(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../target/bench-engine"
        )),
    };
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let value = words
            .next()
            .ok_or_else(|| format!("{word} wants a value"))?;
        let wrong = || format!("{word} {value}: not understood");
        match word.as_str() {
            "--rows" => {
                let rows: Option<Vec<Row>> = value.split(',').map(Row::named).collect();
                arguments.rows = rows.ok_or_else(wrong)?;
            }
            "--stores" => {
                let stores: Option<Vec<Kind>> = value.split(',').map(Kind::named).collect();
                arguments.stores = stores.ok_or_else(wrong)?;
            }
            "--runs" => {
                arguments.runs = value
                    .parse()
                    .ok()
                    .filter(|runs| *runs > 0)
                    .ok_or_else(wrong)?
            }
            "--scale" => {
                arguments.scale = value
                    .parse()
                    .ok()
                    .filter(|scale| *scale > 0.0)
                    .ok_or_else(wrong)?
            }
            "--dir" => arguments.dir = PathBuf::from(value),
            _ => return Err(format!("{word}: unknown")),
        }
    }
    Ok(arguments)
}

/// Measures every row with every store, and prints each row when it is ready.
fn compare(arguments: &Arguments) -> ExitCode {
    let mut code = ExitCode::SUCCESS;
    let mut table = Table::new(&arguments.stores);
    table.head();
    // Rows that come from the same work are next to each other.
    for rows in arguments.rows.chunk_by(|a, b| a.work() == b.work()) {
        let mut runs: Vec<Vec<Measured>> = vec![Vec::new(); arguments.stores.len()];
        for run in 0..arguments.runs {
            for (place, kind) in arguments.stores.iter().enumerate() {
                match measure_in_child(rows[0], *kind, arguments, run) {
                    Ok(measured) => runs[place].extend(measured),
                    Err(message) => {
                        eprintln!("{} with {}: {message}", rows[0].name(), kind.name());
                        code = ExitCode::FAILURE;
                    }
                }
            }
        }
        rows.iter().for_each(|row| table.row(*row, &runs));
    }
    code
}

/// Does the work for a row. Returns everything that it has measured.
fn measure_in_child(
    row: Row,
    kind: Kind,
    arguments: &Arguments,
    run: usize,
) -> Result<Vec<Measured>, String> {
    let dir = arguments
        .dir
        .join(format!("{}-{}-{run}", row.name(), kind.name()));
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    let mut measured = Err("it measured nothing".to_owned());
    for step in 0..row.work().steps() {
        let mut command = Command::new(std::env::current_exe().map_err(|e| e.to_string())?);
        command
            .arg("--child")
            .args([
                row.name(),
                kind.name(),
                &arguments.scale.to_string(),
                &step.to_string(),
            ])
            .arg(&dir);
        let output = command.output().map_err(|e| e.to_string())?;
        let results: Option<Vec<_>> = String::from_utf8_lossy(&output.stdout)
            .lines()
            .map(Measured::parse)
            .collect();
        // A step that ends with a kill has no result, so the last result counts.
        measured = results
            .filter(|results| !results.is_empty())
            .ok_or_else(|| {
                format!(
                    "{}: {}",
                    output.status,
                    String::from_utf8_lossy(&output.stderr).trim()
                )
            });
    }
    std::fs::remove_dir_all(&dir).map_err(|e| format!("{}: {e}", dir.display()))?;
    measured
}

/// Does one step of the work for a row, in this process.
fn child(words: &[String]) {
    let [row, kind, scale, step, dir] = words else {
        panic!("--child ROW STORE SCALE STEP DIR")
    };
    // A writer would wait for ever for a thread that has panicked.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort();
    }));
    let work = Row::named(row).expect("a row").work();
    let kind = Kind::named(kind).expect("a store");
    let scale: f64 = scale.parse().expect("a number");
    let step: usize = step.parse().expect("a number");
    work.measure(kind, Path::new(dir), scale, step)
        .iter()
        .for_each(|measured| println!("{measured}"));
}
