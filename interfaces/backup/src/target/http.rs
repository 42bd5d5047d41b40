//! The HTTP client for S3. It follows no redirect, so that a server cannot send requests elsewhere,
//! and tells the object store which errors are transient.

use std::time::Duration;

use futures_util::future::BoxFuture;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::path::Path;
use object_store::{ClientConfigKey, ClientOptions};

use crate::error::{Cause, Denial, causes, with_causes};
use crate::store::Unsupported;

/// The transient errors that S3 reports with the status 400, by the beginnings of their codes.
const TRANSIENT: &[&str] = &[
    "BadDigest",
    "IncompleteBody",
    "InternalError",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "SlowDown",
    "Throttl",
    "XAmzContentChecksumMismatch",
    "XAmzContentSHA256Mismatch",
];

type AnyError = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug)]
pub(super) struct Connector {
    /// What replaces the system's CAs.
    pub(super) tls: Option<rustls::ClientConfig>,
    /// Whether the endpoint is `http://`.
    pub(super) is_plain: bool,
}

#[derive(Debug)]
struct Service(reqwest::Client);

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.client(options).map(|it| HttpClient::new(Service(it)));
        client.map_err(|source| object_store::Error::Generic {
            store: "S3",
            source,
        })
    }
}

impl Connector {
    fn client(&self, options: &ClientOptions) -> Result<reqwest::Client, AnyError> {
        if is_on(options.get_config_value(&ClientConfigKey::AllowInvalidCertificates)) {
            return Ok(builder(options)?
                .danger_accept_invalid_certs(true)
                .build()?);
        }
        if let Some(tls) = &self.tls {
            return Ok(builder(options)?
                .tls_backend_preconfigured(tls.clone())
                .build()?);
        }
        match builder(options)?.build() {
            Ok(client) => Ok(client),
            // The system has no CAs, which only a proxy or a source of credentials could need.
            Err(_) if self.is_plain => Ok(builder(options)?.tls_certs_only([]).build()?),
            Err(error) => Err(format!(
                "{}. Install the package ca-certificates, or name the server's CA in AWS_CA_BUNDLE",
                with_causes(&error)
            )
            .into()),
        }
    }
}

pub(super) fn is_on(value: Option<String>) -> bool {
    let text = value.unwrap_or_default().to_ascii_lowercase();
    ["1", "true", "on", "yes", "y"].contains(&text.as_str())
}

fn builder(options: &ClientOptions) -> Result<reqwest::ClientBuilder, AnyError> {
    let value = |key| options.get_config_value(&key);
    let mut builder = reqwest::Client::builder()
        .redirect(reqwest::redirect::Policy::none())
        .user_agent(concat!("dunlin/", env!("CARGO_PKG_VERSION")))
        .http1_only()
        .https_only(!is_on(value(ClientConfigKey::AllowHttp)));
    if let Some(time) = value(ClientConfigKey::Timeout) {
        builder = builder.timeout(timeout("AWS_TIMEOUT", &time)?);
    }
    if let Some(time) = value(ClientConfigKey::ConnectTimeout) {
        builder = builder.connect_timeout(timeout("AWS_CONNECT_TIMEOUT", &time)?);
    }
    if let Some(url) = value(ClientConfigKey::ProxyUrl) {
        let excluded = value(ClientConfigKey::ProxyExcludes);
        let excluded = excluded.and_then(|it| reqwest::NoProxy::from_string(&it));
        builder = builder.proxy(reqwest::Proxy::all(url)?.no_proxy(excluded));
    }
    if let Some(pem) = value(ClientConfigKey::ProxyCaCertificate) {
        builder = builder.tls_certs_merge([reqwest::Certificate::from_pem(pem.as_bytes())?]);
    }
    Ok(builder)
}

fn timeout(variable: &str, text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text)
        .ok()
        .filter(|it| !it.is_zero());
    time.ok_or_else(|| {
        format!("{variable} must be a time above 0 with its unit, such as 30s, not `{text}`")
    })
}

impl HttpService for Service {
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> BoxFuture<'b, Result<HttpResponse, HttpError>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.send(request))
    }
}

impl Service {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_list = request
            .uri()
            .query()
            .is_some_and(|it| it.contains("list-type="));
        // Writes and bulk deletes have one, and both have a fallback.
        let has_checksum = request.headers().contains_key("x-amz-checksum-sha256");
        let is_head = request.method() == "HEAD";
        let is_read = request.method() == "GET" && !is_list;
        // The object store has a fallback for an instance that refuses this request.
        let asks_for_token = request
            .headers()
            .contains_key("x-aws-ec2-metadata-token-ttl-seconds");
        let response = self.0.call(request).await.map_err(classify)?;
        let status = response.status();
        if status.is_success() && !is_list {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await.map_err(classify)?;
        let body = String::from_utf8_lossy(&body);
        let refusal = || format!("the server answered {status}: {body}");
        let code = between(&body, "<Code>", "</Code>").unwrap_or_default();
        let denied = || HttpError::new(HttpErrorKind::Unknown, Denial(refusal()));
        match status.as_u16() {
            200 => Ok(HttpResponse::from_parts(
                head,
                without_odd_keys(&body).into(),
            )),
            401 | 403 if !asks_for_token => Err(denied()),
            400 if matches!(code, "ExpiredToken" | "InvalidToken") => Err(denied()),
            404 if code == "NoSuchBucket" && !is_read => Err(denied()),
            409 => Err(transient(refusal().into())),
            // The answer to a HEAD has no code.
            400 if is_head || TRANSIENT.iter().any(|it| code.starts_with(it)) => {
                Err(transient(refusal().into()))
            }
            400 | 405 | 501 if has_checksum => Err(HttpError::new(
                HttpErrorKind::Unknown,
                Unsupported(refusal()),
            )),
            _ => Ok(HttpResponse::from_parts(head, body.into_owned().into())),
        }
    }
}

/// Returns an error after which the object store repeats any request, with its backoff. That is
/// safe, because all requests of a backup are idempotent.
fn transient(error: AnyError) -> HttpError {
    HttpError::new_boxed(HttpErrorKind::Request, error)
}

/// Treats every failure of a connection as transient, except for a rejected certificate.
fn classify(error: HttpError) -> HttpError {
    let text = with_causes(std::error::Error::source(&error).unwrap_or(&error));
    let is_untrusted = |cause: &Cause| {
        matches!(
            cause.downcast_ref(),
            Some(rustls::Error::InvalidCertificate(_))
        )
    };
    if !causes(&error).any(is_untrusted) {
        return transient(text.into());
    }
    let advice = "AWS_CA_BUNDLE names a PEM file with the CAs to trust";
    // The CAs are read only at the start, so a renewed bundle needs a restart.
    HttpError::new(HttpErrorKind::Unknown, Denial(format!("{text}. {advice}")))
}

/// Removes strangers' keys such as `data//x` from a list, since the object store would fail at
/// them.
fn without_odd_keys(list: &str) -> String {
    let is_control = |reference: &str| {
        let number = reference.split(';').next().unwrap_or_default();
        let number = number
            .strip_prefix('x')
            .map_or_else(|| number.parse(), |it| u32::from_str_radix(it, 16));
        number
            .ok()
            .and_then(char::from_u32)
            .is_none_or(char::is_control)
    };
    let is_odd = |key: &str| {
        key.ends_with('/') || Path::parse(key).is_err() || key.split("&#").skip(1).any(is_control)
    };
    let parts = list.split_inclusive("</Contents>");
    parts
        .map(|part| match part.split_once("<Contents>") {
            Some((before, entry)) if between(entry, "<Key>", "</Key>").is_some_and(is_odd) => {
                before
            }
            _ => part,
        })
        .collect()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}
