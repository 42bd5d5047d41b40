//! [`Settings`]: how spans are exported, by the configuration and the `OTEL_` variables.
//!
//! A platform may set these variables for all its programs. So a wrong one gets a warning, and does
//! not keep the node from starting.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_protocol::forms::{is_word, unquote};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

use crate::TracerConfig;
use crate::config::{TRACES_PATH, Tracing};
use crate::daemon::DaemonError;

const TIMEOUT: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// The file of the authorities that may certify the collector, instead of the system's.
    pub(super) authority: Option<PathBuf>,
    /// How long one request may take.
    pub(super) timeout: Duration,
    /// How long a span waits for others.
    pub(super) delay: Duration,
    /// Attributes of all nodes.
    pub(super) resource: BTreeMap<String, String>,
}

/// The environment. An empty variable counts as not set.
struct Variables<F>(F);

impl Settings {
    /// Returns `None` if no traces are exported. Otherwise gives `tracing` the sampler that the
    /// environment names.
    pub(super) fn read(
        tracing: &mut Tracing,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, DaemonError> {
        let variables = Variables(variable);
        let configured = tracing.url.as_deref().map(Url::parse).transpose();
        let configured =
            configured.map_err(|why| DaemonError::Config(format!("tracing.endpoint: {why}")))?;
        let is_otlp = |list: String| list.split(',').any(|it| is_word(it, "otlp"));
        let is_disabled =
            (variables.text("OTEL_SDK_DISABLED")).is_some_and(|it| is_word(&it, "true"));
        if is_disabled || !variables.text("OTEL_TRACES_EXPORTER").is_none_or(is_otlp) {
            return Ok(None);
        }
        let named = variables.url();
        // Headers and certificate belong to the collector that the environment names.
        let is_for_another =
            named.is_none() && variables.text(&variables.of_exporter("ENDPOINT")).is_some();
        let Some(url) = named.or(configured) else {
            return Ok(None);
        };
        variables.choose_sampler(&mut tracing.tracer);
        let mut resource = BTreeMap::from_iter(variables.pairs("OTEL_RESOURCE_ATTRIBUTES"));
        let service = variables.text("OTEL_SERVICE_NAME");
        resource.extend(service.map(|name| ("service.name".to_owned(), name)));
        let authority = variables.text(&variables.of_exporter("CERTIFICATE"));
        Ok(Some(Self {
            url,
            headers: match is_for_another {
                true => Default::default(),
                false => variables.headers(),
            },
            authority: authority.filter(|_| !is_for_another).map(PathBuf::from),
            timeout: (variables.millis(&variables.of_exporter("TIMEOUT"))).unwrap_or(TIMEOUT),
            delay: variables.millis("OTEL_BSP_SCHEDULE_DELAY").unwrap_or(DELAY),
            resource,
        }))
    }
}

impl<F: Fn(&str) -> Option<String>> Variables<F> {
    fn text(&self, name: &str) -> Option<String> {
        Some(unquote(&self.0(name)?).to_owned()).filter(|text| !text.is_empty())
    }

    /// Reads a variable, and warns if it is not what is `expected`.
    fn parse<T>(&self, name: &str, expected: &str, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let parsed = parse(&self.text(name)?);
        if parsed.is_none() {
            tracing::warn!("{name} is ignored: it must be {expected}");
        }
        parsed
    }

    /// Returns the name of the variable that counts: that for traces, or that for all signals.
    fn of_exporter(&self, setting: &str) -> String {
        let own = format!("OTEL_EXPORTER_OTLP_TRACES_{setting}");
        match self.text(&own) {
            Some(_) => own,
            None => format!("OTEL_EXPORTER_OTLP_{setting}"),
        }
    }

    fn url(&self) -> Option<Url> {
        let name = self.of_exporter("ENDPOINT");
        let expected = "an address such as http://localhost:4318";
        let is_http = |url: &Url| ["http", "https"].contains(&url.scheme());
        let mut url = self.parse(&name, expected, |it| Url::parse(it).ok().filter(is_http))?;
        let protocol = self.of_exporter("PROTOCOL");
        if self.text(&protocol).is_some_and(|it| is_word(&it, "grpc")) {
            tracing::warn!("{name} is ignored: {protocol} is grpc, and Dunlin exports over HTTP");
            return None;
        }
        if !name.contains("_TRACES_") {
            let path = format!("{}{TRACES_PATH}", url.path().trim_end_matches('/'));
            url.set_path(&path);
        }
        Some(url)
    }

    fn millis(&self, name: &str) -> Option<Duration> {
        let parse = |it: &str| it.parse().ok().filter(|it| (1..=3_600_000).contains(it));
        let millis = self.parse(name, "milliseconds from 1 to 3600000", parse);
        millis.map(Duration::from_millis)
    }

    /// Reads a list such as `a=1,b=two%20words`.
    fn pairs(&self, name: &str) -> Vec<(String, String)> {
        let pair = |text: &str| {
            let (key, value) = text.split_once('=')?;
            let value = percent_decode_str(value.trim()).decode_utf8().ok()?;
            Some((key.trim().to_owned(), value.into_owned())).filter(|(key, _)| !key.is_empty())
        };
        let all = |text: &str| {
            let parts = text.split(',').filter(|part| !part.trim().is_empty());
            parts.map(pair).collect()
        };
        (self.parse(name, "a list such as a=1,b=2", all)).unwrap_or_default()
    }

    fn headers(&self) -> HeaderMap {
        let name = self.of_exporter("HEADERS");
        let mut headers = HeaderMap::new();
        for (key, value) in self.pairs(&name) {
            match (HeaderName::try_from(key), HeaderValue::try_from(value)) {
                (Ok(key), Ok(mut value)) => {
                    value.set_sensitive(true);
                    headers.append(key, value);
                }
                _ => tracing::warn!("a part of {name} is ignored: it is no header of HTTP"),
            }
        }
        headers
    }

    fn choose_sampler(&self, tracer: &mut TracerConfig) {
        let ratio = || {
            let parse = |it: &str| it.parse::<f64>().ok().filter(|it| (0.0..=1.0).contains(it));
            self.parse("OTEL_TRACES_SAMPLER_ARG", "a number from 0 to 1", parse)
        };
        let parse = |name: &str| {
            let name = name.to_ascii_lowercase();
            let root = name.strip_prefix("parentbased_");
            let share = match root.unwrap_or(&name) {
                "always_on" => 1.0,
                "always_off" => 0.0,
                "traceidratio" => ratio().unwrap_or(1.0),
                _ => return None,
            };
            Some((root.is_some(), (share * 1e6).round() as u32))
        };
        let expected = "always_on, always_off or traceidratio, with or without parentbased_";
        if let Some(sampler) = self.parse("OTEL_TRACES_SAMPLER", expected, parse) {
            (tracer.follows_callers, tracer.sampled_millionths) = sampler;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads variables without their `OTEL_`, beside a configuration with this address.
    fn read(url: Option<&str>, variables: &[(&str, &str)]) -> Option<(Settings, TracerConfig)> {
        let mut tracing = Tracing {
            url: url.map(str::to_owned),
            ..Tracing::default()
        };
        let variable = |name: &str| {
            let mut all = variables.iter();
            let found = all.find(|(it, _)| name.strip_prefix("OTEL_") == Some(it));
            found.map(|(_, value)| (*value).to_owned())
        };
        let settings = Settings::read(&mut tracing, variable).expect("a valid configuration")?;
        Some((settings, tracing.tracer))
    }

    #[test]
    fn the_environment_goes_before_the_file_unless_it_is_wrong() {
        let (all, own) = ("EXPORTER_OTLP_ENDPOINT", "EXPORTER_OTLP_TRACES_ENDPOINT");
        let (file, grpc) = (Some("http://file/"), ("EXPORTER_OTLP_PROTOCOL", "grpc"));
        let check = |file: Option<&str>, variables: &[(&str, &str)], url: Option<&str>| {
            let read = read(file, variables).map(|(it, _)| it.url.to_string());
            assert_eq!(read.as_deref(), url, "{variables:?}");
        };
        check(None, &[("TRACES_SAMPLER", "always_on")], None);
        check(file, &[(all, "")], file);
        check(file, &[(all, "http://a/b/")], Some("http://a/b/v1/traces"));
        check(
            None,
            &[(all, "http://a"), (own, "http://b")],
            Some("http://b/"),
        );
        check(file, &[(all, "otel:4318")], file);
        check(None, &[(all, "http://a:4317"), grpc], None);
        let secret = ("EXPORTER_OTLP_HEADERS", "authorization=secret");
        let headers = |variables: &[_]| read(file, variables).map(|(it, _)| it.headers.len());
        assert_eq!(headers(&[secret]), Some(1));
        assert_eq!(headers(&[(all, "http://a:4317"), grpc, secret]), Some(0));
        check(file, &[("SDK_DISABLED", "TRUE")], None);
        check(file, &[("TRACES_EXPORTER", "none")], None);

        for (name, ratio, sampler) in [
            ("traceidratio", "0.25", (false, 250_000)),
            ("parentbased_always_off", "1", (true, 0)),
            ("parentbased_traceidratio", "", (true, 1_000_000)),
            ("jaeger_remote", "", (true, 10_000)),
        ] {
            let variables = [("TRACES_SAMPLER", name), ("TRACES_SAMPLER_ARG", ratio)];
            let (_, tracer) = read(file, &variables).expect("on");
            assert_eq!((tracer.follows_callers, tracer.sampled_millionths), sampler);
        }

        let variables = [
            (
                "EXPORTER_OTLP_HEADERS",
                "Authorization=Basic%20YQ==, a b=c,",
            ),
            ("RESOURCE_ATTRIBUTES", "service.name=a,team=b%2Cc"),
            ("SERVICE_NAME", "store"),
            ("EXPORTER_OTLP_TIMEOUT", "-1"),
        ];
        let (settings, _) = read(file, &variables).expect("on");
        assert_eq!(settings.headers.len(), 1);
        assert_eq!(settings.headers["authorization"], "Basic YQ==");
        assert_eq!(Vec::from_iter(settings.resource.values()), ["store", "b,c"]);
        assert_eq!(settings.timeout, TIMEOUT);
    }
}
