//! GetBucketCors, PutBucketCors and DeleteBucketCors.

use axum::http::StatusCode;
use axum::response::Response;
use dunlin_client::boxed;

use super::response::empty;
use super::{Body, Call};
use crate::error::{Code, Result};
use crate::store::{Bucket, CorsRule};
use crate::wire::head::number;
use crate::wire::xml::{Element, Xml};

const MAX_RULES: usize = 100;
const MAX_BYTES: usize = 64 << 10;
const MAX_SHOWN_BYTES: usize = 200;
const METHODS: [&str; 5] = ["GET", "PUT", "POST", "DELETE", "HEAD"];
const LISTS: [&str; 4] = [
    "AllowedOrigin",
    "AllowedMethod",
    "AllowedHeader",
    "ExposeHeader",
];

pub(super) async fn get(bucket: Bucket) -> Result<Response> {
    let rules = bucket.cors().await?;
    if rules.is_empty() {
        return Err(Code::NoSuchCORSConfiguration.because("the bucket has no CORS rules"));
    }
    let mut xml = Xml::new("CORSConfiguration");
    for rule in rules {
        xml.begin("CORSRule").optional("ID", rule.id);
        let lists = [rule.origins, rule.methods, rule.headers, rule.exposed];
        for (name, list) in LISTS.into_iter().zip(lists) {
            list.iter().for_each(|it| _ = xml.field(name, it));
        }
        xml.optional("MaxAgeSeconds", rule.max_age_seconds).end();
    }
    Ok(xml.into_response())
}

impl Call {
    pub(super) async fn put_cors(&self, bucket: Bucket, body: Body) -> Result<Response> {
        let checksum = self.head.checksum()?;
        let (document, _reserved) = self.document(body, "CORSConfiguration", checksum).await?;
        let fields = document.children.iter().flat_map(|it| &it.children);
        if !(1..=MAX_RULES).contains(&document.children.len())
            || fields
                .map(|it| it.name.len() + it.text.len())
                .sum::<usize>()
                > MAX_BYTES
        {
            let why = format!("send 1 to {MAX_RULES} rules, in at most {MAX_BYTES} bytes");
            return Err(Code::MalformedXML.because(why));
        }
        let rules: Vec<_> = document.children.iter().map(rule).collect::<Result<_>>()?;
        (self.audited("bucket.cors", boxed(bucket.set_cors(&rules)))).await?;
        let mut response = Response::default();
        let mut origins = rules.iter().flat_map(|it| &it.origins);
        if let Some(origin) = origins.find(|it| !can_match(it)) {
            let origin = &origin[..origin.len().min(MAX_SHOWN_BYTES)];
            let warning = format!(
                "the CORS origin {origin:?} never matches: browsers send SCHEME://HOST, without a path or a default port"
            );
            tracing::warn!(bucket = self.head.bucket, "{warning}");
            if let Ok(warning) = warning.try_into() {
                response.headers_mut().insert("x-dunlin-warning", warning);
            }
        }
        Ok(response)
    }

    pub(super) async fn delete_cors(&self, bucket: Bucket) -> Result<Response> {
        (self.audited("bucket.cors", boxed(bucket.set_cors(&[])))).await?;
        Ok(empty(StatusCode::NO_CONTENT))
    }
}

/// Whether a browser can send an `Origin` that matches the pattern.
fn can_match(pattern: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let (scheme, host) = match pattern.split_once("://") {
        Some(parts) => parts,
        None if pattern.starts_with('*') => ("", &*pattern),
        None => return pattern == "null" || pattern.starts_with("http") && pattern.contains('*'),
    };
    let port = host.rsplit_once(':').map(|(_, port)| port);
    let has_default_port = matches!(
        (scheme, port),
        ("http", Some("80")) | ("https", Some("443"))
    );
    !host.is_empty() && !host.contains(['/', '?', '#']) && !has_default_port
}

fn rule(element: &Element) -> Result<CorsRule> {
    let is_known = |name: &str| LISTS.contains(&name) || ["ID", "MaxAgeSeconds"].contains(&name);
    if element.name != "CORSRule" || !element.children.iter().all(|it| is_known(&it.name)) {
        return Err(Code::MalformedXML.because("a <CORSRule> has an unknown element"));
    }
    element.require("AllowedOrigin")?;
    element.require("AllowedMethod")?;
    let [origins, methods, headers, exposed] =
        LISTS.map(|name| Vec::from_iter(element.all(name).map(|it| it.text.trim().to_owned())));
    let is_odd = |it: &&String| {
        it.matches('*').count() > 1 || !it.bytes().all(|it| it.is_ascii_graphic() && it != b',')
    };
    let odd = [&origins, &headers, &exposed]
        .into_iter()
        .flatten()
        .find(is_odd);
    if let Some(odd) = odd.or(methods.iter().find(|it| !METHODS.contains(&it.as_str()))) {
        return Err(Code::InvalidRequest.because(format!(
            "{odd:?} is not valid: give each origin or header its own element, with at most one *. \
             The methods are GET, PUT, POST, DELETE and HEAD"
        )));
    }
    Ok(CorsRule {
        id: element.get("ID").map(Into::into),
        origins,
        methods,
        headers,
        exposed,
        max_age_seconds: number("MaxAgeSeconds", element.get("MaxAgeSeconds"))?,
    })
}
