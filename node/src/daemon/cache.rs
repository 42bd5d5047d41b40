//! Lets the cache of a node follow the memory of its machine.

use std::convert::Infallible;
use std::time::Duration;

use dunlin_storage::Options;
use tokio::time::sleep;

use super::on_disk;
use crate::Probe;
use crate::config::{available_memory, machine_memory};

const PERIOD: Duration = Duration::from_secs(1);

/// Limits the node's cache anew each second. `setting` is `storage.cache_bytes`.
pub(super) async fn follow_memory(probe: Probe, setting: u64) -> Infallible {
    let total = on_disk(machine_memory).await.ok().flatten().unwrap_or(0);
    loop {
        if let Some(engine) = probe.engine() {
            let adjust = move || {
                let (cached, tables) = engine.cache_memory();
                // The system is asked only when it matters, which spares a small node the files.
                let is_small = cached < Options::default().cache_bytes / 2;
                let available = (!is_small).then(available_memory).flatten();
                let available = available.unwrap_or(u64::MAX);
                let (most, growth) = limits(setting, cached, tables, total, available);
                engine.limit_cache(most, growth);
                // The binary's allocator would keep the freed pages until it needs others.
                #[cfg(feature = "cli")]
                if available < total / 16 && cached > most {
                    mimalloc::collect(true);
                }
            };
            // It fails only if the process is about to end.
            let _ = on_disk(adjust).await;
        }
        sleep(PERIOD).await;
    }
}

/// Returns how much the cache may take and how much more, if it has `cached` bytes, the filters and
/// indexes have `tables`, and `available` bytes are left of the machine's `total`.
///
/// It grows while an eighth is available, and shrinks below a sixteenth. The gap keeps it steady.
fn limits(setting: u64, cached: u64, tables: u64, total: u64, available: u64) -> (u64, u64) {
    let granted = Options::default().cache_bytes;
    let mut allowed = setting.saturating_sub(tables).max(setting / 8);
    if let Some(missing) = (total / 16).checked_sub(available) {
        allowed = allowed.min(cached.saturating_sub(missing).max(granted));
    }
    let spare = available.saturating_sub(total / 8);
    (allowed, spare.max(granted.saturating_sub(cached)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_leaves_space_for_tables_and_for_other_programs() {
        // In MiB, on a machine with 8,000.
        for (case, setting, used, available, expected) in [
            ("tables count", 1_000, (10, 300), 6_000, 700),
            ("but do not take all", 800, (10, 900), 6_000, 100),
            ("it grows as far as it can", 1_000, (200, 0), 1_150, 350),
            ("and keeps what it has", 1_000, (200, 0), 600, 200),
            ("until memory is short", 1_000, (900, 0), 300, 700),
            ("it keeps a minimum", 1_000, (200, 0), 0, 96),
            ("a full machine has some", 1_000, (0, 0), 0, 96),
            ("but not beyond the setting", 16, (0, 0), 0, 16),
        ] {
            let (cached, tables, total) = (used.0 << 20, used.1 << 20, 8_000 << 20);
            let (most, growth) = limits(setting << 20, cached, tables, total, available << 20);
            assert_eq!(most.min((used.0 << 20) + growth), expected << 20, "{case}");
        }
    }
}
