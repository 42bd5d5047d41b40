//! The header `X-Dunlin-Receipt`: what the cluster did for a request.

use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use dunlin_client::{Error, Receipt, Write, Written};

use crate::problem::Problem;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-dunlin-receipt");

/// Sends a write, and asks for its receipt if that is wanted.
pub(crate) async fn send(
    write: Write,
    is_wanted: bool,
) -> (Result<Written, Error>, Option<Receipt>) {
    match is_wanted {
        true => write.with_receipt().await,
        false => (write.await, None),
    }
}

/// Adds the receipt to the answer of a request, whether it succeeded or not.
pub(crate) fn show(answer: Result<Response, Problem>, receipt: Option<Receipt>) -> Response {
    let mut response = answer.into_response();
    let value = receipt.map(|receipt| HeaderValue::from_str(&text(&receipt)));
    if let Some(Ok(value)) = value {
        response.headers_mut().insert(HEADER, value);
    }
    response
}

/// Writes a receipt as a dictionary of RFC 8941.
fn text(receipt: &Receipt) -> String {
    let Receipt {
        level,
        confirmed,
        replicas,
        round_trips,
        repaired,
        version,
    } = receipt;
    let repaired = u8::from(*repaired);
    let text = format!(
        "level=\"{level}\", confirmed={confirmed}, replicas={replicas}, round-trips={round_trips}, \
         repaired=?{repaired}"
    );
    match version.is_zero() {
        true => text,
        false => format!("{text}, version=\"{version}\""),
    }
}
