//! Layers: writes them, reads several as one, and merges them.
//!
//! Records pass through in the order of partitions and keys, so memory does not grow with their
//! number. This part knows nothing of a cluster.

mod merged;
mod reader;
mod writer;

use std::collections::BTreeSet;

use dunlin_protocol::Millis;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use crate::error::Error;
use crate::format::{ChunkName, Extent, Index, Layer};
use crate::store::{READS, Store};

pub(crate) use merged::Merged;
pub(crate) use writer::{Segments, Writer};

/// Reads the indexes of a layer's segments, the oldest first.
pub(crate) async fn indexes(
    store: &Store,
    head: Extent,
) -> Result<impl Stream<Item = Result<(Extent, Index), Error>> + Unpin + Send + use<>, Error> {
    let mut last = store.index(head).await?;
    let store = store.clone();
    let earlier = stream::iter(std::mem::take(&mut last.earlier)).map(move |extent| {
        let store = store.clone();
        async move { Ok((extent, store.index(extent).await?)) }
    });
    Ok(earlier
        .buffered(READS)
        .chain(stream::iter([Ok((head, last))])))
}

/// Returns the chunks that a layer names.
pub(crate) async fn chunks_of(store: &Store, head: Extent) -> Result<BTreeSet<ChunkName>, Error> {
    let (mut chunks, mut indexes) = (BTreeSet::new(), indexes(store, head).await?);
    while let Some((_, index)) = indexes.try_next().await? {
        chunks.extend(index.chunks);
    }
    Ok(chunks)
}

/// Writes one layer that says the same as these, from `now` on. `is_bottom` means that no layer
/// lies below them. Returns `None` if nothing is left to say.
pub(crate) async fn merge(
    mut writer: Writer,
    layers: &[Layer],
    is_bottom: bool,
    now: Millis,
) -> Result<Option<Layer>, Error> {
    let mut merged = Merged::open(writer.store(), layers).await?;
    for partition in merged.partitions() {
        let is_reset = merged.enter(partition).await?;
        if is_reset && !is_bottom {
            writer.reset(partition);
        }
        while let Some(mut record) = merged.next().await? {
            record.value.take_if(|value| value.has_expired(now));
            if record.value.is_some() || !(is_reset || is_bottom) {
                writer.push(partition, &record);
            }
            writer.flush_if_full().await?;
        }
        // Shares the thread with the runs that run meanwhile.
        tokio::task::yield_now().await;
    }
    writer.layer().await
}

#[cfg(test)]
mod tests;
