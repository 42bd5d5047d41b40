//! `Failure`: why a test failed, and how to repeat it.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use super::shrink::Smallest;
use super::story;
use crate::faults::Fault;
use crate::timeline::Timeline;

/// A seed with which a test fails.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// What went wrong: a panic with its place, or an error.
    pub why: String,
    /// The faults that the failure needs.
    pub faults: Vec<Fault>,
    /// Number of faults of the seed that make no difference.
    pub left_out: usize,
    /// The command that runs the seed again.
    pub repeat: String,
    /// Whether the seed failed again when the simulator repeated it. If not, something in the test
    /// is not decided by the seed, and the timeline shows a run that passed.
    pub is_repeated: bool,
    /// What happened in the run.
    pub timeline: Timeline,
    /// The page with the timeline, if it could be written.
    pub page: Option<PathBuf>,
}

impl Failure {
    /// Describes the failure, and writes its timeline.
    pub(super) fn new(test: Option<String>, seed: u64, found: Smallest) -> Self {
        let name = test
            .as_ref()
            .map_or_else(String::new, |name| format!(" {name}"));
        let ignored = std::env::args_os().any(|it| it == "--ignored" || it == "--include-ignored");
        let options = if ignored { " -- --include-ignored" } else { "" };
        let repeat = format!("DUNLIN_SEED={seed} cargo test{name}{options}");
        let mut timeline = story::tell(&found.world);
        let test = test.unwrap_or_else(|| "test".to_owned());
        timeline.title = format!("{test}, seed {seed}");
        timeline.failure.clone_from(&found.broken.why);
        timeline.repeat.clone_from(&repeat);
        if let Some((violation, start)) = &found.broken.violation {
            violation.show_in(&mut timeline, *start);
        }
        let file = format!("{}-{seed}.html", test.replace("::", "-"));
        Self {
            seed,
            why: found.broken.why,
            faults: found.faults,
            left_out: found.left_out,
            repeat,
            is_repeated: found.is_repeated,
            // The failure matters more than a page that cannot be written.
            page: write(&file, &timeline.html()).ok(),
            timeline,
        }
    }
}

/// Writes a page into the folder `dunlin` of cargo's target folder, or of the temporary folder if
/// this program does not run from there.
pub(crate) fn write(file: &str, page: &str) -> io::Result<PathBuf> {
    let program = std::env::current_exe()?;
    let is_target = |folder: &&Path| folder.join("CACHEDIR.TAG").exists();
    let target = program.ancestors().skip(1).find(is_target);
    let folder = target.map_or_else(std::env::temp_dir, Path::to_owned);
    let folder = folder.join("dunlin");
    dunlin_durable::create_folders(&folder, 0o777)?;
    let file = folder.join(file);
    dunlin_durable::write(&file, page, dunlin_durable::Kind::Output)?;
    Ok(file)
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "the test fails with seed {}: {}", self.seed, self.why)?;
        match self.faults.len() {
            _ if !self.is_repeated => writeln!(
                f,
                "  It passed when it ran again: the seed does not decide all that the test does."
            )?,
            0 => writeln!(f, "  It fails even without faults.")?,
            1 => writeln!(f, "  It fails only with this fault:")?,
            _ => writeln!(f, "  It fails only with these faults:")?,
        }
        for fault in &self.faults {
            writeln!(f, "    {fault}")?;
        }
        if let Some(page) = &self.page {
            writeln!(f, "  See what happened: {}", page.display())?;
        }
        write!(f, "  Repeat it: {}", self.repeat)
    }
}

impl std::error::Error for Failure {}
