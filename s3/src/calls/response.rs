//! What the responses of several operations share.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use dunlin_client::{current_trace, in_trace};
use dunlin_front::{Boxed, Reserved};
use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

use crate::error::{Error, Result};
use crate::store::{Checksum, Digests};
use crate::wire::xml::{DECLARATION, Xml, response_of};

/// How long slow work may leave its client without a byte.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

pub(super) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub(crate) fn of_error(error: &Error, request_id: Option<u64>) -> Response {
    let mut xml = Xml::of_error(error);
    xml.optional("RequestId", request_id);
    let mut response = xml.into_response();
    *response.status_mut() =
        StatusCode::from_u16(error.code.http()).expect("the table has valid statuses");
    set(&mut response, "cache-control", "no-store");
    response
}

/// Answers with a large document, which keeps its memory until the client has read it.
pub(super) fn held(xml: Xml, reserved: Reserved) -> Response {
    response_of(
        reserved
            .hold(xml.finish().into_bytes().into_boxed_slice().into())
            .into(),
    )
}

/// Answers the upload of an object or a part.
pub(super) fn stored(digests: &Digests) -> Response {
    let mut response = Response::default();
    set_etag(&mut response, digests);
    set_checksum(&mut response, digests.checksum.as_ref());
    response
}

/// Sets a header. Returns `false` if HTTP cannot carry its name or value.
pub(super) fn set(response: &mut Response, name: &str, value: &str) -> bool {
    let header = HeaderName::try_from(name)
        .ok()
        .zip(HeaderValue::from_bytes(value.as_bytes()).ok());
    header
        .map(|(name, value)| response.headers_mut().insert(name, value))
        .is_some()
}

pub(super) fn set_etag(response: &mut Response, digests: &Digests) {
    set(response, "etag", &format!("\"{}\"", digests.etag));
}

pub(super) fn set_checksum(response: &mut Response, checksum: Option<&Checksum>) {
    if let Some(checksum) = checksum {
        set(
            response,
            &format!("x-amz-checksum-{}", checksum.algorithm.name()),
            &checksum.value,
        );
        set(
            response,
            "x-amz-checksum-type",
            checksum_type(checksum.is_composite()),
        );
    }
}

pub(super) fn checksum_type(is_composite: bool) -> &'static str {
    if is_composite {
        "COMPOSITE"
    } else {
        "FULL_OBJECT"
    }
}

/// Answers with the result of work that may take minutes. Like S3, it then sends the status 200 and
/// white space, and reports an error only in the body.
pub(super) async fn keeping_alive(mut work: Boxed<'static, Result<Xml>>) -> Result<Response> {
    if let Ok(result) = timeout(KEEP_ALIVE, &mut work).await {
        return result.map(Xml::into_response);
    }
    let work = Box::pin(in_trace(current_trace(), work));
    let rest = stream::unfold(Some(work), |work| async {
        let mut work = work?;
        let Ok(result) = timeout(KEEP_ALIVE / 2, &mut work).await else {
            return Some((" ".to_owned(), Some(work)));
        };
        let xml = result.unwrap_or_else(|error| Xml::of_error(&error));
        Some((xml.finish().split_off(DECLARATION.len()), None))
    });
    let pieces = stream::iter([DECLARATION.to_owned()]).chain(rest);
    Ok(response_of(Body::from_stream(
        pieces.map(Ok::<_, Infallible>),
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Code;
    use crate::wire::xml::Element;

    #[tokio::test(start_paused = true)]
    async fn only_slow_work_reports_its_error_in_the_body() {
        let failing = |seconds| {
            keeping_alive(Box::pin(async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Err(Code::PreconditionFailed.because("no"))
            }))
        };
        assert_eq!(failing(9).await.unwrap_err().code, Code::PreconditionFailed);
        let body = axum::body::to_bytes(failing(22).await.unwrap().into_body(), 999)
            .await
            .unwrap();
        assert!(body.starts_with(format!("{DECLARATION}  <Error>").as_bytes()));
        assert_eq!(
            Element::parse(&body, "Error").unwrap().get("Code"),
            Some("PreconditionFailed")
        );
    }
}
