//! A value as the body of a response.

use std::ops::Range;

use axum::body::Body;
use axum::http::header::{CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use dunlin_client::{Download, Error};
use dunlin_protocol::CHUNK_LEN;

use super::body::send;
use crate::budget::{Budget, Reserved};

/// Memory for a large value on its way: four chunks that are stored or fetched, and one that is
/// received or sent. Uploads to far regions hold more, which the client bounds for all together.
pub const STREAM_BYTES: usize = 5 * CHUNK_LEN as usize;
/// Memory for a download that fetches one chunk at a time.
const LEAN_BYTES: usize = 2 * CHUNK_LEN as usize;

/// Adds the headers that keep a browser from guessing the type of a value, or running it as a page
/// of this interface. A value may be anybody's script.
pub fn isolate(headers: &mut HeaderMap) {
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let policy = HeaderValue::from_static("default-src 'none'; sandbox");
    headers.insert(CONTENT_SECURITY_POLICY, policy);
}

/// Returns a part of a value as a body, which takes no more memory than that part needs.
pub async fn body_of(
    found: Download,
    part: Range<u64>,
    mut reserved: Reserved,
    budget: &Budget,
) -> Result<Body, Error> {
    let len = usize::try_from(found.len).unwrap_or(usize::MAX);
    let is_short = part.end - part.start <= Budget::LITTLE as u64;
    let found = found.range(part);
    if len <= Budget::LITTLE {
        reserved.shrink(len);
        return send(found, reserved).await;
    }
    drop(reserved);
    if is_short {
        // The part is cut out of its chunks, which need not wait for a slow client.
        let reserved = budget.reserve(len.min(LEAN_BYTES)).await?;
        let part = Bytes::copy_from_slice(&found.into_bytes().await?);
        return Ok(reserved.hold(part).into());
    }
    let (found, bytes) = if budget.is_ample() {
        (found.read_ahead(4), STREAM_BYTES)
    } else {
        (found.read_ahead(1), LEAN_BYTES)
    };
    send(found, budget.reserve_for_transfer(len.min(bytes)).await?).await
}
