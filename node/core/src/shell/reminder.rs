//! [`Reminder`]: limits how often the same warning is logged.

use std::time::Duration;

use tokio::time::Instant;

/// Remembers the last warning. The same one is due again after a while, another one at once.
#[derive(Debug)]
pub struct Reminder {
    every: Duration,
    last: Option<(String, Instant)>,
}

impl Reminder {
    /// Usual time between two identical warnings.
    pub const USUAL: Duration = Duration::from_secs(300);
    /// Time between two identical warnings of something that can wait for days.
    pub const DAILY: Duration = Duration::from_secs(86_400);

    /// `every` is the time between two identical warnings.
    pub fn new(every: Duration) -> Self {
        Self { every, last: None }
    }

    /// Returns whether to log this warning now, and remembers it then.
    pub fn is_due(&mut self, warning: &str) -> bool {
        let is_due = self
            .last
            .as_ref()
            .is_none_or(|(last, at)| last != warning || at.elapsed() >= self.every);
        if is_due {
            self.last = Some((warning.to_owned(), Instant::now()));
        }
        is_due
    }

    /// Forgets the warning, because its cause is gone.
    pub fn clear(&mut self) {
        self.last = None;
    }

    /// Returns whether the last warning is so old that it would be logged again.
    pub(crate) fn is_over(&self) -> bool {
        self.last
            .as_ref()
            .is_none_or(|(_, at)| at.elapsed() >= self.every)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_warning_is_repeated_when_it_changes_and_after_a_while() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.expect("a runtime").block_on(async {
            let mut reminder = Reminder::new(Duration::from_secs(300));
            assert!(reminder.is_over());
            let mut logged = Vec::new();
            for second in 0..700 {
                let warning = if second < 10 { "refused" } else { "expired" };
                if reminder.is_due(warning) {
                    logged.push(second);
                }
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            assert_eq!(logged, [0, 10, 310, 610]);
            reminder.clear();
            assert!(reminder.is_due("expired") && !reminder.is_over());
        });
    }
}
