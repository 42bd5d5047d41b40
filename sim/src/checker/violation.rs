//! A violated claim, and how it is printed.

use std::fmt;

use super::history::{Ending, Event};

/// A promise of the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    /// C1 and C3: one order explains all answers.
    Linearizable,
    /// A version never names two different records.
    OneVersionOneValue,
    /// A client that saw a value expired never sees it again.
    EndedStaysEnded,
    /// Every value that is read comes from a write that had begun.
    ReadsWhatWasWritten,
    /// C2 for quorum reads.
    WriteIsRead,
    /// C2 for serial operations.
    WriteSurvivesCas,
    /// A counter counts each increment once.
    SumsAddUp,
    /// The stamps of quorum reads never fall while the key is plain.
    ReadsRise,
}

impl Claim {
    /// Returns a sentence that says what the history shows.
    pub(crate) fn broken(self) -> &'static str {
        match self {
            Self::Linearizable => "no order of these operations explains what was answered",
            Self::OneVersionOneValue => "one version was told of two values",
            Self::EndedStaysEnded => {
                "a client was shown a value again after it was told that it has ended"
            }
            Self::ReadsWhatWasWritten => {
                "a value was read that no write before the answer can have left"
            }
            Self::WriteIsRead => "an acknowledged quorum write was not seen by a later quorum read",
            Self::WriteSurvivesCas => {
                "an acknowledged quorum write was not seen by a later serial operation"
            }
            Self::SumsAddUp => "a counter lost an increment, or counted one twice",
            Self::ReadsRise => "a later quorum read told an older version",
        }
    }
}

/// A claim that does not hold, with the fewest events that show it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Violation {
    /// Number of the key.
    pub(crate) key: u32,
    pub(crate) claim: Claim,
    /// The events that break the claim, in order of invocation.
    pub(crate) window: Vec<Event>,
}

/// Width of the timeline in characters.
const WIDTH: u64 = 48;

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "key {}: {} ({:?})",
            self.key,
            self.claim.broken(),
            self.claim
        )?;
        let first = self.window.iter().map(|e| e.invoked_at).min().unwrap_or(0);
        let last = self
            .window
            .iter()
            .map(|e| e.returned.map_or(e.invoked_at, |(at, _)| at))
            .max()
            .unwrap_or(0);
        let column = |at: u64| {
            let span = u128::from((last - first).max(1));
            (u128::from(at.clamp(first, last) - first) * u128::from(WIDTH - 1) / span) as usize
        };
        for event in &self.window {
            let mut bar = vec![b' '; WIDTH as usize];
            let from = column(event.invoked_at);
            let (to, end) = match event.returned {
                Some((at, Ending::Done(_) | Ending::Failed)) => (column(at), b'|'),
                Some((_, Ending::Unknown)) | None => (WIDTH as usize - 1, b'>'),
            };
            bar[from..=to].fill(b'-');
            bar[from] = b'|';
            bar[to] = end;
            let returned = event
                .returned
                .map_or_else(|| "..".to_owned(), |(at, _)| at.to_string());
            let bar = String::from_utf8_lossy(&bar);
            writeln!(
                f,
                "  {:>12} {returned:>12}  c{:<3} {bar} {event}",
                event.invoked_at, event.client
            )?;
        }
        Ok(())
    }
}

impl std::error::Error for Violation {}
