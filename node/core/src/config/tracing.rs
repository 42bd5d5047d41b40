//! `[tracing]`: the export of traces, and the log of slow requests.

use std::time::Duration;

use dunlin_protocol::forms::{field, trim};
use serde::{Deserialize, Serialize};

use super::{ConfigProblem, in_range};
use crate::core::TracerConfig;

/// Where a collector takes traces by OTLP over HTTP.
pub const TRACES_PATH: &str = "/v1/traces";

/// [Traces, and the log of slow requests](docs/tracing.md). The usual `OTEL_` variables of the
/// environment go before these settings.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TracingSection {
    /// Address of a collector that accepts OTLP over HTTP, such as `http://localhost:4318`. If it
    /// has no path, `/v1/traces` is added. Without an address, nothing is traced. Default: empty.
    pub endpoint: String,
    /// Sampling rate of requests, from `"0%"` to `"100%"`. Default: `"1%"`.
    #[serde(deserialize_with = "field::text")]
    pub sample: String,
    /// Whether a request with a `traceparent` follows its caller's sampling decision instead of
    /// `sample`. Default: true.
    #[serde(deserialize_with = "field::boolean")]
    pub follow_callers: bool,
    /// Whether spans and slow requests show the first 128 bytes of their key. Values are never
    /// shown. Default: false.
    #[serde(deserialize_with = "field::boolean")]
    pub show_keys: bool,
    /// Memory for the span export queue, 64 KiB to 1 GiB. Further spans are dropped. Default: 8
    /// MiB.
    #[serde(deserialize_with = "field::size::<_, usize, _>")]
    pub queue_bytes: usize,
    /// Threshold for logging a slow request with a breakdown of its latency, up to 3,600,000. 0
    /// disables it. No collector is needed. Default: 1,000.
    #[serde(deserialize_with = "field::millis")]
    pub slow_request_millis: u64,
    /// Like `slow_request_millis`, for the time spent waiting for the node's disk. Default: 250.
    #[serde(deserialize_with = "field::millis")]
    pub slow_disk_millis: u64,
}

/// The checked settings of traces and of the log of slow requests.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Tracing {
    /// What the node traces and logs.
    pub tracer: TracerConfig,
    /// The whole address to which spans are posted. Only the program `dunlin` exports them.
    pub url: Option<String>,
    /// Memory for the spans that wait in the process.
    pub queue_bytes: usize,
}

impl Default for Tracing {
    fn default() -> Self {
        Self {
            tracer: TracerConfig::default(),
            url: None,
            queue_bytes: 8 << 20,
        }
    }
}

impl Default for TracingSection {
    fn default() -> Self {
        let Tracing {
            tracer,
            queue_bytes,
            ..
        } = Tracing::default();
        Self {
            endpoint: String::new(),
            sample: format!("{}%", f64::from(tracer.sampled_millionths) / 1e4),
            follow_callers: tracer.follows_callers,
            show_keys: tracer.shows_keys,
            queue_bytes,
            slow_request_millis: tracer.slow_request.as_millis() as u64,
            slow_disk_millis: tracer.slow_disk.as_millis() as u64,
        }
    }
}

impl TracingSection {
    /// Files that `dunlin` writes leave the default out, so that older releases can read them.
    pub(super) fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn check(&self) -> Result<Tracing, ConfigProblem> {
        let wrong = |field: &str, why| ConfigProblem::Syntax(format!("tracing.{field}: {why}"));
        let (request, disk) = (self.slow_request_millis, self.slow_disk_millis);
        in_range("tracing.slow_request_millis", request, 0, 3_600_000)?;
        in_range("tracing.slow_disk_millis", disk, 0, 3_600_000)?;
        let queue_bytes = self.queue_bytes;
        in_range("tracing.queue_bytes", queue_bytes as u64, 64 << 10, 1 << 30)?;
        let url = Some(trim(&self.endpoint)).filter(|it| !it.is_empty());
        let url = url.map(traces_url).transpose();
        Ok(Tracing {
            tracer: TracerConfig {
                sampled_millionths: millionths(&self.sample).map_err(|it| wrong("sample", it))?,
                follows_callers: self.follow_callers,
                shows_keys: self.show_keys,
                slow_request: Duration::from_millis(request),
                slow_disk: Duration::from_millis(disk),
            },
            url: url.map_err(|why| wrong("endpoint", why))?,
            queue_bytes,
        })
    }
}

/// Returns the address to which traces are posted, for that of a collector.
///
/// # Errors
/// Returns a sentence that says what an address looks like. It does not repeat the text, which may
/// have a password.
pub fn traces_url(endpoint: &str) -> Result<String, String> {
    let endpoint = trim(endpoint);
    let is_http = |it: &str| it.eq_ignore_ascii_case("http") || it.eq_ignore_ascii_case("https");
    let rest = endpoint.split_once("://").filter(|(it, _)| is_http(it));
    let rest = rest.map_or("", |(_, rest)| rest);
    let (host, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let is_valid = !host.is_empty() && endpoint.bytes().all(|byte| byte.is_ascii_graphic());
    #[cfg(feature = "daemon")]
    let is_valid = is_valid && url::Url::parse(endpoint).is_ok();
    if !is_valid {
        return Err(
            "must be the address of a collector for OTLP over HTTP, such as http://localhost:4318"
                .to_owned(),
        );
    }
    Ok(match path {
        "" | "/" => format!("{}{TRACES_PATH}", endpoint.trim_end_matches('/')),
        _ => endpoint.to_owned(),
    })
}

/// Reads a share. A number without `%` could mean a fraction, so only zero may lack it.
fn millionths(text: &str) -> Result<u32, String> {
    let text = trim(text);
    let number = text.strip_suffix('%').or((text == "0").then_some(text));
    let percent = number.and_then(|number| trim(number).parse::<f64>().ok());
    let percent = percent.filter(|it| (0.0..=100.0).contains(it));
    let millionths = percent.map(|it| ((it * 1e4).round() as u32).max(u32::from(it > 0.0)));
    millionths
        .ok_or_else(|| format!("{text:?} is not a percentage from 0% to 100%, such as \"0.1%\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_and_shares_are_read_as_people_write_them() {
        for (typed, url) in [
            (" http://otel:4318/ ", Some("http://otel:4318/v1/traces")),
            ("HTTPS://[::1]", Some("HTTPS://[::1]/v1/traces")),
            ("http://otel/own/path", Some("http://otel/own/path")),
            ("otel:4318", None),
            ("grpc://otel:4317", None),
            ("http:///v1/traces", None),
            ("http://a b", None),
        ] {
            assert_eq!(traces_url(typed).ok().as_deref(), url, "{typed}");
        }
        for (typed, share) in [
            ("0", 0),
            ("0.00001%", 1),
            ("0.5 %", 5_000),
            ("100%", 1_000_000),
        ] {
            assert_eq!(millionths(typed), Ok(share), "{typed}");
        }
        for wrong in ["1", "0.01", "101%", "-1%", "NaN%", ""] {
            assert!(millionths(wrong).is_err(), "{wrong}");
        }
        let default = TracingSection::default().check();
        assert_eq!(default.ok(), Some(Tracing::default()));
    }
}
