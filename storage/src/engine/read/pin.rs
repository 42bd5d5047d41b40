//! Pinning a moment, and letting go of it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::engine::Engine;
use crate::engine::read::pinned::Pinned;
use crate::error::PinError;
use crate::index::pin::Pin;
use crate::index::view::View;
use crate::sync::MutexGuard;

/// Maximum number of open pins. Each one slows writes slightly.
const MAX_PINS: usize = 64;
/// Pins may keep this many memtables' worth of memory that nothing else needs.
const MAX_KEPT_MEMTABLES: u64 = 4;

impl Engine {
    /// Pins this moment, without I/O. Cheap, but until the next flush the first write to each key
    /// copies what it replaces.
    ///
    /// # Errors
    /// There are too many pins, or they keep too much memory. Some have to be dropped first.
    #[deprecated(note = "use `scan_with`, and then `changes` for what was written meanwhile")]
    pub fn pin(self: &Arc<Self>) -> Result<Pinned, PinError> {
        Ok(Pinned {
            pin: self.make_pin()?,
            engine: self.clone(),
        })
    }

    fn make_pin(&self) -> Result<Arc<Pin>, PinError> {
        let mut pins = self.lock_pins();
        if pins.len() >= MAX_PINS {
            return Err(PinError::TooMany { max: MAX_PINS });
        }
        let kept_bytes = kept_bytes(&pins, &self.view());
        let max = MAX_KEPT_MEMTABLES * self.options.memtable_bytes;
        if kept_bytes > max {
            return Err(PinError::TooMuchMemory { kept_bytes, max });
        }
        let pin = self.memtable.pin(|| {
            let (view, end) = (self.view(), self.log.end());
            Arc::new(Pin::new(view, end, self.segments.to_map()))
        });
        pins.push(pin.clone());
        Ok(pin)
    }

    /// Removes a pin, and frees everything that only it keeps.
    pub(super) fn remove_pin(&self, pin: &Arc<Pin>) {
        let mut pins = self.lock_pins();
        pins.retain(|other| !Arc::ptr_eq(other, pin));
        self.memtable.unpin(pin);
    }

    /// Returns the number of pins, and how much memory only they keep.
    pub(crate) fn pinned(&self) -> (u64, u64) {
        let pins = self.lock_pins();
        (pins.len() as u64, kept_bytes(&pins, &self.view()))
    }

    fn lock_pins(&self) -> MutexGuard<'_, Vec<Arc<Pin>>> {
        self.pins
            .lock()
            .expect("no thread panics while it holds the pins")
    }
}

/// Bytes of saved entries, and of memtables that were flushed. Each memtable counts once.
fn kept_bytes(pins: &[Arc<Pin>], now: &View) -> u64 {
    let saved: u64 = pins.iter().map(|pin| pin.saved_bytes()).sum();
    let mut counted: BTreeSet<_> = now.frozen.iter().map(Arc::as_ptr).collect();
    let flushed = pins
        .iter()
        .flat_map(|pin| pin.frozen().into_iter().chain(&pin.view.frozen))
        .filter(|frozen| counted.insert(Arc::as_ptr(frozen)))
        .map(|frozen| frozen.bytes());
    saved + flushed.sum::<u64>()
}
