//! The header `X-Dunlin-Receipt`: what the cluster did for a request.

use axum::http::{HeaderName, HeaderValue};
use axum::response::{IntoResponse, Response};
use dunlin_client::{Client, Error, Receipt, RegionAnswers, RegionalReceipt, Write, Written};

use crate::problem::Problem;

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-dunlin-receipt");

/// Sends a write, and asks for its receipt if that is wanted.
pub(crate) async fn send(
    write: Write,
    is_wanted: bool,
) -> (Result<Written, Error>, Option<RegionalReceipt>) {
    if is_wanted {
        write.with_regional_receipt().await
    } else {
        (write.await, None)
    }
}

/// Adds the receipt to the answer of a request, whether it succeeded or not. It names regions
/// only if the cluster has several.
pub(crate) fn show(
    answer: Result<Response, Problem>,
    mut receipt: Option<RegionalReceipt>,
    client: &Client,
) -> Response {
    if let Some(receipt) = &mut receipt
        && client.topology().regions().len() == 1
    {
        receipt.regions.clear();
    }
    let mut response = answer.into_response();
    let value = receipt.map(|receipt| HeaderValue::from_str(&text(&receipt)));
    if let Some(Ok(value)) = value {
        response.headers_mut().insert(HEADER, value);
    }
    response
}

/// Writes a receipt as a dictionary of RFC 8941.
fn text(whole: &RegionalReceipt) -> String {
    let Receipt {
        level: _,
        confirmed,
        replicas,
        round_trips,
        repaired,
        version,
    } = whole.receipt;
    let (level, repaired) = (whole.consistency, u8::from(repaired));
    let mut text = format!(
        "level=\"{level}\", confirmed={confirmed}, replicas={replicas}, round-trips={round_trips}, \
         repaired=?{repaired}"
    );
    if !version.is_zero() {
        text += &format!(", version=\"{version}\"");
    }
    if !whole.regions.is_empty() {
        let regions: Vec<_> = whole.regions.iter().map(region).collect();
        text += &format!(", regions=({})", regions.join(" "));
    }
    if let Some(age) = whole.age {
        text += &format!(", age-millis={}", age.as_millis());
    }
    text
}

/// Writes the answers of a region. What no string of RFC 8941 can have is percent-encoded.
fn region(answers: &RegionAnswers) -> String {
    let escaped = |byte: u8| match byte {
        b' '..=b'~' if !b"\"%\\".contains(&byte) => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    let name: String = answers.region.bytes().map(escaped).collect();
    let (replicas, micros) = (answers.replicas, answers.round_trip.as_micros());
    format!("\"{name}\";replicas={replicas};micros={micros}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_of_a_region_fits_into_the_header() {
        let shown = region(&RegionAnswers::none("s\u{fc}d \"1\"\n"));
        assert_eq!(shown, "\"s%C3%BCd %221%22%0A\";replicas=0;micros=0");
    }
}
