//! `Count`: counts keys without fetching them.

use std::future::{Future, IntoFuture};
use std::pin::Pin;

use dunlin_protocol::message::ScanCursor;

use crate::error::Error;
use crate::scan::Pages;

/// A count of the keys that a [`Scan`](crate::Scan) would return. Await it for their number.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let users = client.scan().prefix("user:").count_keys().await?;
/// # Ok(())
/// # }
/// ```
///
/// The nodes count their own keys and compare the results, so no values travel. Each key counts as
/// a read at the scan's level would find it. A count is not a snapshot: it may include some of the
/// writes that are made meanwhile. It continues as long as it advances.
#[derive(Clone, Debug)]
#[must_use = "a count begins when it is awaited"]
pub struct Count {
    pages: Pages,
}

impl Count {
    pub(crate) fn new(pages: Pages) -> Self {
        Self { pages }
    }

    /// Counts for at most the scan's [time limit](crate::Scan::timeout). Returns `true` if the
    /// count is complete, or has reached the scan's [limit](crate::Scan::limit).
    ///
    /// # Errors
    /// Fails if the count does not advance in time. Another call continues it.
    pub async fn advance(&mut self) -> Result<bool, Error> {
        self.pages.advance().await?;
        Ok(self.pages.is_over())
    }

    /// Returns the number of keys so far.
    pub fn keys(&self) -> u64 {
        self.pages.counted()
    }

    /// Returns where the count continues, for [`Scan::resume`](crate::Scan::resume). Add up the
    /// numbers of both counts. Returns `None` at the beginning, and once it is over.
    pub fn cursor(&self) -> Option<&ScanCursor> {
        self.pages.cursor().filter(|_| !self.pages.is_over())
    }
}

impl IntoFuture for Count {
    type Output = Result<u64, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async move {
            while !self.advance().await? {}
            Ok(self.keys())
        })
    }
}
