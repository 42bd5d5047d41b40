//! What the responses of several operations share.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use dunlin_client::{current_trace, in_trace};
use dunlin_front::{Boxed, Reserved};
use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

use crate::error::{Code, Error, Result};
use crate::store::{Checksum, Digests};
use crate::wire::xml::{DECLARATION, Xml, response_of};

/// How long slow work may leave its client without a byte, at first and later. The C++ SDK gives up
/// after three seconds below one byte a second.
const SILENCE: Duration = Duration::from_secs(2);
const KEEP_ALIVE: Duration = Duration::from_millis(500);
const PADDING: &str = "        ";

pub(super) fn empty(status: StatusCode) -> Response {
    let mut response = Response::default();
    *response.status_mut() = status;
    response
}

pub(crate) fn of_error(error: &Error, request_id: Option<u64>) -> Response {
    let mut xml = Xml::of_error(error);
    xml.optional("RequestId", request_id);
    with_status_of(error, xml)
}

pub(super) fn with_status_of(error: &Error, xml: Xml) -> Response {
    let mut response = xml.into_response();
    *response.status_mut() =
        StatusCode::from_u16(error.code.http()).expect("the table has valid statuses");
    set(&mut response, "cache-control", "no-store");
    response
}

/// Answers with a large document, which keeps its memory until the client has read it.
pub(super) fn held(xml: Xml, reserved: Reserved) -> Response {
    response_of(holding(xml.finish(), Some(reserved)).into())
}

fn holding(text: String, reserved: Option<Reserved>) -> Bytes {
    let bytes = text.into_bytes().into_boxed_slice().into();
    reserved.into_iter().fold(bytes, |bytes, it| it.hold(bytes))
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
/// white space, and reports an error only in the body. `reserved` is the document's memory.
pub(super) async fn keeping_alive(
    work: Boxed<'static, Result<Xml>>,
    reserved: Option<Reserved>,
) -> Result<Response> {
    let mut work = Box::pin(async move { (work.await, reserved) });
    if let Ok((result, reserved)) = timeout(SILENCE, &mut work).await {
        return Ok(response_of(holding(result?.finish(), reserved).into()));
    }
    let work = Box::pin(in_trace(current_trace(), work));
    let rest = stream::unfold(Some(work), |work| async {
        let mut work = work?;
        let Ok((result, reserved)) = timeout(KEEP_ALIVE, &mut work).await else {
            return Some((Bytes::from(PADDING), Some(work)));
        };
        let xml = result.unwrap_or_else(late_error);
        Some((
            holding(xml.finish().split_off(DECLARATION.len()), reserved),
            None,
        ))
    });
    let pieces = stream::iter([Bytes::from(DECLARATION)]).chain(rest);
    Ok(response_of(Body::from_stream(
        pieces.map(Ok::<_, Infallible>),
    )))
}

/// After the status 200, the CRT retries only `SlowDown` and `InternalError`. object_store takes a
/// body without these words for a success.
fn late_error(mut error: Error) -> Xml {
    if error.code == Code::ServiceUnavailable {
        error.code = Code::SlowDown;
    }
    let mut xml = Xml::of_error(&error);
    xml.field("Class", &"InternalError");
    xml
}

/// Runs work to its end, even if its client disconnects.
pub(super) async fn detached<T: Send + 'static>(work: Boxed<'static, Result<T>>) -> Result<T> {
    let ended = tokio::spawn(in_trace(current_trace(), work)).await;
    ended.unwrap_or_else(|_| Err(Code::InternalError.because("the node is stopping")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::xml::Element;

    #[tokio::test(start_paused = true)]
    async fn only_slow_work_reports_its_error_in_the_body() {
        let failing = |seconds| {
            keeping_alive(
                Box::pin(async move {
                    tokio::time::sleep(Duration::from_secs(seconds)).await;
                    Err(Code::PreconditionFailed.because("no"))
                }),
                None,
            )
        };
        assert_eq!(failing(1).await.unwrap_err().code, Code::PreconditionFailed);
        let body = axum::body::to_bytes(failing(3).await.unwrap().into_body(), 999)
            .await
            .unwrap();
        assert!(body.starts_with(format!("{DECLARATION}{PADDING}<Error>").as_bytes()));
        assert!(str::from_utf8(&body).unwrap().contains("InternalError"));
        assert_eq!(
            Element::parse(&body, "Error").unwrap().get("Code"),
            Some("PreconditionFailed")
        );
    }
}
