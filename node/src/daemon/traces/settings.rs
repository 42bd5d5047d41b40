//! [`Settings`]: how spans are exported, by the configuration and the `OTEL_` variables.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_protocol::forms::is_word;
use reqwest::Url;
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};

use super::variables::Variables;
use crate::TracerConfig;
use crate::config::{TRACES_PATH, Tracing};
use crate::daemon::DaemonError;

const TIMEOUT: Duration = Duration::from_secs(10);
const DELAY: Duration = Duration::from_secs(1);
const BATCH_LEN: usize = 1_024;
/// The headers that describe the body, which only the exporter may set.
const OWN_HEADERS: [&str; 4] = [
    "content-type",
    "content-length",
    "content-encoding",
    "transfer-encoding",
];

#[derive(Debug)]
pub(super) struct Settings {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
    /// The file of the CAs that may certify the collector, instead of the system's.
    pub(super) authority: Option<PathBuf>,
    /// The files of the client certificate and its key, for mutual TLS.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    pub(super) is_gzip: bool,
    /// Maximum number of spans in the queue, and in one request.
    pub(super) queue_len: usize,
    pub(super) batch_len: usize,
    /// How long a batch may take, with its retries.
    pub(super) export_timeout: Option<Duration>,
    /// How long one request may take.
    pub(super) timeout: Duration,
    /// How long a span waits for others.
    pub(super) delay: Duration,
    /// Attributes of all nodes.
    pub(super) resource: BTreeMap<String, String>,
}

impl Settings {
    /// Returns `None` if no traces are exported. Otherwise gives `tracing` the sampler that the
    /// environment names.
    pub(super) fn read(
        tracing: &mut Tracing,
        variables: &mut Variables,
    ) -> Result<Option<Self>, DaemonError> {
        let configured = tracing.url.as_deref().map(Url::parse).transpose();
        let configured =
            configured.map_err(|why| DaemonError::Config(format!("tracing.endpoint: {why}")))?;
        if !is_enabled(variables) {
            return Ok(None);
        }
        let endpoint = variables.exporter_name("ENDPOINT");
        let named = url(variables, &endpoint);
        // Headers and certificates belong to the collector that the environment names.
        let is_for_another = named.is_none() && variables.text(&endpoint).is_some();
        let Some(url) = named.or(configured) else {
            let why = "no collector is named. Set OTEL_EXPORTER_OTLP_ENDPOINT or tracing.endpoint";
            if variables.text("OTEL_TRACES_EXPORTER").is_some() {
                variables.ignore("OTEL_TRACES_EXPORTER", why);
            }
            variables.ignore_unread(why);
            return Ok(None);
        };
        choose_sampler(variables, &mut tracing.tracer);
        check_propagators(variables);
        let mut resource = BTreeMap::from_iter(variables.pairs("OTEL_RESOURCE_ATTRIBUTES"));
        let service = variables.text("OTEL_SERVICE_NAME");
        resource.extend(service.map(|name| ("service.name".to_owned(), name)));
        let (authority, identity) = if url.scheme() == "https" && !is_for_another {
            (file(variables, "CERTIFICATE"), identity(variables))
        } else {
            (None, None)
        };
        let queue_len = variables
            .count("OTEL_BSP_MAX_QUEUE_SIZE")
            .unwrap_or(usize::MAX);
        let batch_len = variables.count("OTEL_BSP_MAX_EXPORT_BATCH_SIZE");
        if batch_len > Some(queue_len) {
            let warning = "OTEL_BSP_MAX_EXPORT_BATCH_SIZE is lowered to OTEL_BSP_MAX_QUEUE_SIZE";
            variables.warnings.push(warning.to_owned());
        }
        let compression =
            variables.of_exporter("COMPRESSION", |it, name| it.word(name, &["gzip", "none"]));
        let delay = variables.duration("OTEL_BSP_SCHEDULE_DELAY");
        let settings = Self {
            url,
            headers: if is_for_another {
                HeaderMap::new()
            } else {
                headers(variables)
            },
            authority,
            identity,
            is_gzip: compression == Some("gzip"),
            queue_len,
            batch_len: batch_len.unwrap_or(BATCH_LEN).min(queue_len),
            export_timeout: variables.timeout("OTEL_BSP_EXPORT_TIMEOUT"),
            timeout: variables
                .of_exporter("TIMEOUT", Variables::timeout)
                .unwrap_or(TIMEOUT),
            // An idle exporter must not spin.
            delay: delay.unwrap_or(DELAY).max(Duration::from_millis(1)),
            resource,
        };
        variables.ignore_unread(
            "not supported, or not applicable to this endpoint and sampler (docs/reference/monitoring.md)",
        );
        Ok(Some(settings))
    }
}

fn is_enabled(variables: &mut Variables) -> bool {
    if variables.word("OTEL_SDK_DISABLED", &["true", "false"]) == Some("true") {
        return false;
    }
    let Some(list) = variables.text("OTEL_TRACES_EXPORTER") else {
        return true;
    };
    let has = |word| list.split(',').any(|it| is_word(it, word));
    // An unknown value counts as unset.
    let others = [
        "none",
        "zipkin",
        "jaeger",
        "console",
        "logging",
        "otlp/stdout",
    ];
    let is_enabled = has("otlp") || !others.into_iter().any(has);
    if !is_word(&list, "otlp") && !is_word(&list, "none") {
        let result = if is_enabled {
            "otlp is used"
        } else {
            "no traces are exported"
        };
        let warning = format!("OTEL_TRACES_EXPORTER supports only otlp and none: {result}");
        variables.warnings.push(warning);
    }
    is_enabled
}

fn url(variables: &mut Variables, name: &str) -> Option<Url> {
    let url = variables.parse(name, "an address such as http://localhost:4318", |text| {
        Url::parse(text)
            .ok()
            .filter(|url| ["http", "https"].contains(&url.scheme()))
    });
    let protocol = variables.exporter_name("PROTOCOL");
    match variables.text(&protocol) {
        Some(word) if is_word(&word, "grpc") && url.is_some() => {
            variables.ignore(
                name,
                &format!("{protocol} is grpc, and Dunlin exports over HTTP"),
            );
            return None;
        }
        Some(word) if !is_word(&word, "http/json") => {
            variables.ignore(&protocol, "Dunlin sends only http/json")
        }
        _ => {}
    }
    let mut url = url?;
    if !name.contains("_TRACES_") {
        let path = format!("{}{TRACES_PATH}", url.path().trim_end_matches('/'));
        url.set_path(&path);
    }
    Some(url)
}

fn file(variables: &mut Variables, setting: &str) -> Option<PathBuf> {
    variables
        .of_exporter(setting, Variables::text)
        .map(PathBuf::from)
}

fn identity(variables: &mut Variables) -> Option<(PathBuf, PathBuf)> {
    let (certificate, key) = (
        file(variables, "CLIENT_CERTIFICATE"),
        file(variables, "CLIENT_KEY"),
    );
    if certificate.is_some() != key.is_some() {
        let warning = "mutual TLS is off: it needs both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY";
        variables.warnings.push(warning.to_owned());
    }
    certificate.zip(key)
}

fn headers(variables: &mut Variables) -> HeaderMap {
    let name = variables.exporter_name("HEADERS");
    let (mut headers, part) = (HeaderMap::new(), format!("a part of {name}"));
    for (key, value) in variables.pairs(&name) {
        match (HeaderName::try_from(key), HeaderValue::try_from(value)) {
            (Ok(key), _) if OWN_HEADERS.contains(&key.as_str()) => {
                variables.ignore(&part, &format!("the exporter sets {key}"));
            }
            (Ok(key), Ok(mut value)) => {
                value.set_sensitive(true);
                headers.append(key, value);
            }
            _ => variables.ignore(&part, "it is not a valid HTTP header"),
        }
    }
    headers
}

fn check_propagators(variables: &mut Variables) {
    let expected = "tracecontext, because Dunlin always reads `traceparent` and no other header";
    variables.parse("OTEL_PROPAGATORS", expected, |list| {
        // A node calls no other service, so it has nowhere to pass baggage.
        let mut names = list
            .split(',')
            .filter(|it| !is_word(it, "baggage"))
            .peekable();
        (names.peek().is_some() && names.all(|it| is_word(it, "tracecontext"))).then_some(())
    });
}

fn choose_sampler(variables: &mut Variables, tracer: &mut TracerConfig) {
    let expected = "always_on, always_off or traceidratio, with or without parentbased_";
    let sampler = variables.parse("OTEL_TRACES_SAMPLER", expected, |name| {
        let name = name.to_ascii_lowercase();
        let root = name.strip_prefix("parentbased_");
        let ratio = match root.unwrap_or(&name) {
            "always_on" => Some(1.0),
            "always_off" => Some(0.0),
            "traceidratio" => None,
            _ => return None,
        };
        Some((root.is_some(), ratio))
    });
    let Some((follows_callers, ratio)) = sampler else {
        return;
    };
    let ratio = ratio.or_else(|| {
        variables.parse(
            "OTEL_TRACES_SAMPLER_ARG",
            "a number from 0 to 1. The default, 1, is used",
            |text| {
                text.parse::<f64>()
                    .ok()
                    .filter(|it| (0.0..=1.0).contains(it))
            },
        )
    });
    let exact = ratio.unwrap_or(1.0) * 1e6;
    let millionths = (exact.round() as u32).max(u32::from(exact > 0.0));
    if (f64::from(millionths) - exact).abs() > 1e-6 {
        let warning = format!("OTEL_TRACES_SAMPLER_ARG is rounded to {millionths} in a million");
        variables.warnings.push(warning);
    }
    (tracer.follows_callers, tracer.sampled_millionths) = (follows_callers, millionths);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads variables without their `OTEL_`, beside a configuration with this address.
    fn read(url: Option<&str>, variables: &[(&str, &str)]) -> Option<(Settings, TracerConfig)> {
        let mut tracing = Tracing::default();
        tracing.url = url.map(str::to_owned);
        let settings = Settings::read(&mut tracing, &mut environment(variables)).expect("valid")?;
        Some((settings, tracing.tracer))
    }

    fn environment(variables: &[(&str, &str)]) -> Variables {
        Variables::new(
            variables
                .iter()
                .map(|(name, value)| (format!("OTEL_{name}").into(), value.into())),
        )
    }

    #[test]
    fn a_variable_takes_effect_or_gets_a_warning() {
        let warnings = |variables: &[(&str, &str)]| {
            let mut variables = environment(variables);
            Settings::read(&mut Tracing::default(), &mut variables).expect("the node starts");
            variables.warnings
        };
        let endpoint = ("EXPORTER_OTLP_ENDPOINT", "https://a");
        for (name, kept, warned) in [
            ("SDK_DISABLED", "False", "1"),
            ("TRACES_EXPORTER", "none", "zipkin"),
            ("TRACES_EXPORTER", "OTLP", "otlp,console"),
            ("METRICS_EXPORTER", "none", "otlp"),
            ("PROPAGATORS", "tracecontext,baggage", "b3"),
            ("PROPAGATORS", "tracecontext", "baggage"),
            ("TRACES_SAMPLER", "always_on", "xray"),
            ("TRACES_SAMPLER_ARG", "", "0.5"),
            ("EXPORTER_OTLP_PROTOCOL", "http/json", "http/protobuf"),
            ("EXPORTER_OTLP_TRACES_COMPRESSION", "GZIP", "zstd"),
            ("EXPORTER_OTLP_TIMEOUT", "0", "10s"),
            ("EXPORTER_OTLP_HEADERS", "a=1", "Content-Length=1"),
            ("EXPORTER_OTLP_CLIENT_KEY", "", "key.pem"),
            ("EXPORTER_OTLP_INSECURE", "", "true"),
            ("BSP_SCHEDULE_DELAY", "0", "-1"),
            ("BSP_EXPORT_TIMEOUT", "2147483647", "x"),
            ("BSP_MAX_QUEUE_SIZE", "1", "0"),
            ("BSP_MAX_EXPORT_BATCH_SIZE", "5000", "0"),
            ("SPAN_ATTRIBUTE_COUNT_LIMIT", "", "1"),
            ("CONFIG_FILE", "", "otel.yaml"),
        ] {
            assert_eq!(warnings(&[endpoint, (name, kept)]), [""; 0]);
            let told = warnings(&[endpoint, (name, warned)]);
            assert!(
                told.len() == 1 && told[0].contains(name),
                "{name}: {told:?}"
            );
        }
        assert!(warnings(&[]).is_empty());
        assert!(warnings(&[("TRACES_EXPORTER", "otlp")])[0].contains("no collector"));
        let variables = [
            endpoint,
            ("TRACES_EXPORTER", "oltp"),
            ("EXPORTER_OTLP_TRACES_TIMEOUT", "x"),
            ("EXPORTER_OTLP_TIMEOUT", "0"),
            ("BSP_MAX_QUEUE_SIZE", "7"),
            ("RESOURCE_ATTRIBUTES", "a%3Db=c"),
        ];
        let (settings, _) = read(None, &variables).expect("on");
        assert!(settings.timeout.as_secs() > 86_400);
        assert_eq!((settings.queue_len, settings.batch_len), (7, 7));
        assert_eq!(settings.resource["a=b"], "c");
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
            ("traceidratio", "1e-9", (false, 1)),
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
