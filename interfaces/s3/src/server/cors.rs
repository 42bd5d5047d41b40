//! Applies the CORS rules of a bucket to the requests of web pages.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use axum::http::{HeaderMap, HeaderValue};
use dunlin_client::KeyspaceId;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::Server;
use crate::error::{Code, Result};
use crate::store::{Bucket, CorsRule};
use crate::wire::head::Head;

type Rules = Result<Arc<[CorsRule]>>;
type Cached = (Instant, Arc<OnceCell<Rules>>);

/// The rules that were read lately. It bounds the reads that strangers can cause.
#[derive(Default)]
pub(super) struct Cache(Mutex<BTreeMap<KeyspaceId, Cached>>);

/// Marks a request that a rule allows.
#[derive(Clone)]
pub(super) struct Allowed;

impl Server {
    pub(super) async fn preflight(&self, head: &Head) -> Result<HeaderMap> {
        let asked = head.header("access-control-request-method");
        let (origin, method) = head.header("origin").zip(asked).ok_or_else(|| {
            Code::InvalidRequest.because("OPTIONS needs Origin and Access-Control-Request-Method")
        })?;
        let names = head.header("access-control-request-headers");
        let rules = self.rules(&head.bucket).await?;
        let allows = |it: &&CorsRule| it.allows(origin, method, names.unwrap_or_default());
        let rule = rules.iter().find(allows).ok_or_else(|| {
            Code::AccessForbidden.because("no CORS rule allows this request: see PutBucketCors")
        })?;
        let mut headers = headers_of(rule, origin);
        add(&mut headers, "access-control-allow-headers", names);
        let max_age = rule.max_age_seconds.map(|it| it.to_string());
        add(&mut headers, "access-control-max-age", max_age.as_deref());
        let vary = "origin, access-control-request-method, access-control-request-headers";
        add(&mut headers, "vary", Some(vary));
        Ok(headers)
    }

    /// Returns the headers that let a page read the response, if a rule allows its request.
    pub(super) async fn allow(&self, head: &mut Head) -> HeaderMap {
        let rules = self.rules(&head.bucket).await.unwrap_or_default();
        let (origin, method) = (head.header("origin").unwrap_or_default(), &head.http.method);
        let Some(rule) = rules
            .iter()
            .find(|it| it.allows(origin, method.as_str(), ""))
        else {
            return HeaderMap::new();
        };
        // A browser's client certificate must not lend its rights to a page.
        let is_signed = head
            .header("authorization")
            .is_some_and(|it| !it.is_empty())
            || (["X-Amz-Signature", "AWSAccessKeyId"].iter())
                .any(|it| head.parameter(it).is_some());
        if !is_signed && !self.front.settings.is_open {
            return HeaderMap::new();
        }
        let headers = headers_of(rule, origin);
        head.http.extensions.insert(Allowed);
        headers
    }

    /// A missing bucket has no rules, so strangers cannot tell which ones exist.
    async fn rules(&self, name: &str) -> Rules {
        let client = self
            .front
            .link
            .client()?
            .without_session()
            .in_keyspace(name);
        let bucket = Bucket::new(&client, None);
        let found = match client.keyspace_id() {
            Some(id) => Ok(id),
            None => bucket.client.resolve_keyspace().await,
        };
        let is_bucket = |id: &KeyspaceId| *id != KeyspaceId::SYSTEM && !client.is_merging(*id);
        let Some(id) = found.ok().filter(is_bucket) else {
            return Ok(Arc::default());
        };
        let cell = {
            let mut all = self.cors.0.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, it| it.0.elapsed() < CorsRule::CACHED_FOR);
            let new = || (Instant::now(), Arc::default());
            Arc::clone(&all.entry(id).or_insert_with(new).1)
        };
        let read = async || Ok(bucket.cors().await?.into());
        cell.get_or_init(read).await.clone()
    }
}

fn headers_of(rule: &CorsRule, origin: &str) -> HeaderMap {
    let (mut all, is_any) = (HeaderMap::new(), rule.origins.iter().any(|it| it == "*"));
    let allowed = if is_any { "*" } else { origin };
    add(&mut all, "access-control-allow-origin", Some(allowed));
    let credentials = (!is_any).then_some("true");
    add(&mut all, "access-control-allow-credentials", credentials);
    for (name, list) in [
        ("access-control-allow-methods", &rule.methods),
        ("access-control-expose-headers", &rule.exposed),
    ] {
        add(&mut all, name, Some(&list.join(", ")));
    }
    all
}

fn add(headers: &mut HeaderMap, name: &'static str, value: Option<&str>) {
    if let Some(Ok(value)) = value.filter(|it| !it.is_empty()).map(HeaderValue::from_str) {
        headers.insert(name, value);
    }
}
