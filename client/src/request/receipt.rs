//! `Slot`: where a request leaves its receipt.

use std::sync::{Arc, Mutex, PoisonError};

use dunlin_protocol::RegionalReceipt;

/// The place for the receipt of a request. All clones are the same place.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    receipt: Arc<Mutex<Option<RegionalReceipt>>>,
    has_regions: bool,
}

impl Slot {
    pub(super) fn new(has_regions: bool) -> Self {
        Self {
            receipt: Arc::default(),
            has_regions,
        }
    }

    /// Whether the receipt shall name the regions that answered.
    pub(super) fn has_regions(&self) -> bool {
        self.has_regions
    }

    pub(super) fn set(&self, receipt: Option<RegionalReceipt>) {
        *self.receipt.lock().unwrap_or_else(PoisonError::into_inner) = receipt;
    }

    pub(super) fn take(&self) -> Option<RegionalReceipt> {
        self.receipt
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take()
    }
}
