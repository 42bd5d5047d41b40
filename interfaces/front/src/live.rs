//! `Live`: settings that change while a front end serves.

use std::sync::Arc;

use tokio::sync::watch;

/// The settings of a front end, which its process may replace at any time. Clones share them.
#[derive(Clone, Debug)]
pub struct Live<T> {
    value: watch::Sender<Arc<T>>,
    is_demanded: watch::Sender<bool>,
}

impl<T: PartialEq> Live<T> {
    /// Begins with these settings.
    pub fn new(value: T) -> Self {
        Self {
            value: watch::Sender::new(Arc::new(value)),
            is_demanded: watch::Sender::new(false),
        }
    }

    /// Returns the current settings.
    pub fn get(&self) -> Arc<T> {
        self.value.borrow().clone()
    }

    /// Replaces the settings, if they differ.
    pub fn set(&self, value: T) {
        if *self.get() != value {
            self.value.send_replace(Arc::new(value));
        }
    }

    /// Returns a receiver that learns of each change.
    pub fn subscribe(&self) -> watch::Receiver<Arc<T>> {
        self.value.subscribe()
    }

    /// Says that a client waits for a setting that the cluster has yet to decide.
    pub fn demand(&self) {
        self.is_demanded.send_replace(true);
    }

    /// Returns once [`demand`](Self::demand) has been called.
    pub async fn demanded(&self) {
        drop(self.is_demanded.subscribe().wait_for(|it| *it).await);
    }
}
