//! Clients whose bulk work yields to interactive requests.

use dunlin_protocol::Content;
use dunlin_protocol::message::EntryView;

use crate::client::Client;

impl Client {
    /// Returns a client for bulk work, which shares the connections of this one.
    ///
    /// ```no_run
    /// # async fn run(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
    /// let mut all = client.background().scan();
    /// while let Some(entry) = all.next().await {
    ///     println!("{}", entry?.key);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Its scans, writes, batches, large values and [changes](Self::changes) slow down while they
    /// delay other clients, and run at full speed on an idle cluster. A request waits for up to a
    /// second before its timeout begins. This has no effect before cluster version 3.
    #[must_use]
    pub fn background(&self) -> Self {
        let mut client = self.clone();
        client.is_background = true;
        client
    }

    /// Undoes [`background`](Self::background).
    #[doc(hidden)]
    #[must_use]
    pub fn foreground(&self) -> Self {
        Self {
            is_background: false,
            ..self.clone()
        }
    }

    /// Returns when a background request that is made now would be sent.
    #[doc(hidden)]
    pub fn next_step_at(&self) -> tokio::time::Instant {
        self.core.next_step_at()
    }

    /// Waits for the turn of a step, if this is a background client.
    pub(crate) async fn pace(&self, keys: usize, bytes: usize) {
        if self.is_background {
            self.core.pace(keys, bytes).await;
        }
    }

    /// Returns how many keys a step should have at most.
    pub(crate) fn step_keys(&self) -> u32 {
        if self.is_background {
            self.core.step_keys()
        } else {
            u32::MAX
        }
    }
}

/// Returns the size of the keys and values in a page.
pub(crate) fn bytes_of(entries: &[EntryView]) -> usize {
    let value_len = |it: &EntryView| it.content.as_ref().map_or(0, Content::byte_len);
    entries
        .iter()
        .map(|it| it.key.as_bytes().len() + value_len(it))
        .sum()
}
