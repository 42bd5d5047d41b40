//! [`Target`]: a folder or a place in S3, as people name it.

mod http;
mod tls;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use dunlin_protocol::forms::unquote;
use dunlin_protocol::system::Schedule;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, RetryConfig};

use self::http::{Connector, is_on};
use crate::error::{Cause, Error};
use crate::store::{Fallback, Store};

/// A folder, or a place in S3.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Target(Place);

#[derive(Clone, PartialEq, Eq, Debug)]
enum Place {
    Folder(PathBuf),
    S3 {
        bucket: String,
        prefix: object_store::path::Path,
        asks_instance: bool,
    },
}

impl Target {
    /// Parses the name of a folder, or `s3://BUCKET/PREFIX`. With `asks_instance`, S3 may be used
    /// with the credentials that the cloud gives this machine.
    ///
    /// # Errors
    /// Fails for an empty name, and for any other kind of address.
    pub fn parse(name: &OsStr, asks_instance: bool) -> Result<Self, Error> {
        let wrong = |why: &str| {
            let name = name.display();
            Error::Invalid(format!(
                "`{name}` is neither a folder nor s3://BUCKET/PREFIX{why}"
            ))
        };
        let text = name.to_str().unwrap_or_default();
        let Some((scheme, rest)) = text.split_once("://") else {
            // A lost slash must not turn a bucket into a folder on this machine.
            return if name.is_empty() || text.to_lowercase().starts_with("s3:") {
                Err(wrong(""))
            } else {
                Ok(Self(Place::Folder(name.into())))
            };
        };
        if !scheme.eq_ignore_ascii_case("s3") {
            return Err(wrong(": AWS_ENDPOINT_URL names the server of a bucket"));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_part = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_part) {
            return Err(wrong(": a bucket has letters, digits, `-`, `_` and `.`"));
        }
        let prefix = object_store::path::Path::parse(prefix);
        Ok(Self(Place::S3 {
            bucket: bucket.to_owned(),
            prefix: prefix.map_err(|error| wrong(&format!(": {error}")))?,
            asks_instance,
        }))
    }

    /// Like [`open`](Self::open), and first creates a missing folder. Only its owner can read it.
    ///
    /// # Errors
    /// Fails likewise.
    pub fn create(&self) -> Result<Store, Error> {
        if let Place::Folder(folder) = &self.0 {
            dunlin_durable::create_folders(folder, 0o700)
                .map_err(|e| Error::store(format!("create {self}"), &e))?;
        }
        self.open()
    }

    /// Whether this is a folder that all users of the machine may enter.
    pub fn is_open_to_all(&self) -> bool {
        let Place::Folder(folder) = &self.0 else {
            return false;
        };
        fs::metadata(folder).is_ok_and(|it| it.permissions().mode() & 0o001 != 0)
    }

    /// Returns a warning if the environment turns off the verification of the server's certificate.
    pub fn warning(&self) -> Option<&'static str> {
        let key = AmazonS3ConfigKey::Client(ClientConfigKey::AllowInvalidCertificates);
        let is_off = matches!(self.0, Place::S3 { .. })
            && is_on(s3(variables(), true).ok()?.get_config_value(&key));
        is_off.then_some("AWS_ALLOW_INVALID_CERTIFICATES turns off the verification of the server's certificate, so anyone on the network path can read and alter the backup. Name the server's CA in AWS_CA_BUNDLE instead")
    }

    /// Returns the store, and sends nothing yet. The variables `AWS_*` say how to reach S3.
    ///
    /// # Errors
    /// Fails if there is no such folder, or if S3 has no credentials.
    pub fn open(&self) -> Result<Store, Error> {
        self.open_with(&variables().collect())
    }

    /// Returns the name that means the same target on other machines.
    ///
    /// # Errors
    /// Fails if a folder's path is not UTF-8.
    pub fn absolute(&self) -> Result<String, Error> {
        let Place::Folder(folder) = &self.0 else {
            return Ok(self.to_string());
        };
        let path =
            std::path::absolute(folder).map_err(|e| Error::store(format!("find {self}"), &e))?;
        let path = PathBuf::from_iter(path.components())
            .into_os_string()
            .into_string();
        path.map_err(|_| Error::Invalid(format!("the path {self} is not UTF-8")))
    }

    /// Gives a schedule what other machines need to reach this target.
    ///
    /// # Errors
    /// Fails if the credentials are temporary.
    pub fn lend_to(&self, schedule: &mut Schedule) -> Result<(), Error> {
        let Place::S3 { asks_instance, .. } = self.0 else {
            return Ok(());
        };
        let is_lent = |name: &str| {
            let is_own = |it| name.starts_with(it);
            let has_role = ["AWS_ROLE_", "AWS_WEB_IDENTITY_", "AWS_CONTAINER_"]
                .into_iter()
                .any(is_own);
            let is_key = ["AWS_ACCESS_KEY", "AWS_SECRET_", "AWS_SESSION_", "AWS_TOKEN"]
                .into_iter()
                .any(is_own);
            is_own("AWS_") && !has_role && !(is_key && asks_instance)
        };
        schedule.variables = variables()
            .filter(|(name, value)| is_lent(name) && !unquote(value).is_empty())
            .collect();
        schedule.asks_instance = asks_instance;
        if schedule.variables.contains_key("AWS_SESSION_TOKEN") {
            let message = "AWS_SESSION_TOKEN will expire: use permanent access keys, or --instance-credentials for the nodes' own role";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(())
    }

    /// Opens the target of a schedule.
    ///
    /// # Errors
    /// Fails like [`open`](Self::open).
    pub fn open_scheduled(name: &str, schedule: &Schedule) -> Result<Store, Error> {
        let own = variables().filter(|_| schedule.asks_instance);
        let target = Self::parse(name.as_ref(), schedule.asks_instance)?;
        target.open_with(&own.chain(schedule.variables.clone()).collect())
    }

    fn open_with(&self, variables: &BTreeMap<String, String>) -> Result<Store, Error> {
        let variables = || variables.clone().into_iter();
        let cannot = |e: &Cause| Error::store(format!("open {self}"), e);
        match &self.0 {
            Place::Folder(folder) => {
                match fs::read_dir(folder) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {
                        return Err(Error::NoRun(format!("there is no folder {self}")));
                    }
                    found => found.map_err(|e| cannot(&e))?,
                };
                let files = LocalFileSystem::new_with_prefix(folder).map_err(|e| cannot(&e))?;
                let files = files.with_fsync(true).with_automatic_cleanup(true);
                let mut store = Store::new(Arc::new(files));
                store.folder = Some(Arc::new(folder.clone()));
                Ok(store)
            }
            Place::S3 {
                bucket,
                prefix,
                asks_instance,
            } => {
                let builder = s3(variables(), *asks_instance)?.with_bucket_name(bucket);
                // This fails only if the process has a provider already.
                #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
                let _ = rustls::crypto::ring::default_provider().install_default();
                let is_plain = endpoint(&builder).is_some_and(|it| it.starts_with("http://"));
                let bundle = variables().find(|(name, _)| name == "AWS_CA_BUNDLE");
                let bundle = bundle
                    .as_ref()
                    .map(|(_, path)| unquote(path))
                    .filter(|it| !it.is_empty());
                let proxy = builder.get_config_value(&AmazonS3ConfigKey::Client(
                    ClientConfigKey::ProxyCaCertificate,
                ));
                let tls = match bundle.map(|path| tls::trusting(path, &proxy.unwrap_or_default())) {
                    Some(Err(_)) if is_plain => None,
                    loaded => loaded.transpose()?,
                };
                let builder = builder.with_http_connector(Connector { tls, is_plain });
                let build = |builder: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>, Error> {
                    let bucket = builder.build().map_err(|e| cannot(&e))?;
                    Ok(Arc::new(PrefixStore::new(bucket, prefix.clone())))
                };
                // Amazon's buckets with Object Lock refuse a write without a checksum.
                let mut store = Store::new(build(
                    match builder.get_config_value(&AmazonS3ConfigKey::Checksum) {
                        None => builder.clone().with_checksum_algorithm(Checksum::SHA256),
                        Some(_) => builder.clone(),
                    },
                )?);
                store.fallback = Some(Arc::new(Fallback {
                    objects: build(builder.with_disable_bulk_delete(true))?,
                    takes_puts: false.into(),
                    takes_deletes: false.into(),
                }));
                Ok(store)
            }
        }
    }
}

fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    let value = |key| builder.get_config_value(&key);
    value(AmazonS3ConfigKey::S3Endpoint).or(value(AmazonS3ConfigKey::Endpoint))
}

/// Returns the settings that these variables make.
fn s3(
    variables: impl Iterator<Item = (String, String)>,
    asks_instance: bool,
) -> Result<AmazonS3Builder, Error> {
    let mut builder = AmazonS3Builder::new().with_retry(RetryConfig {
        backoff: BackoffConfig {
            max_backoff: Duration::from_secs(3),
            ..BackoffConfig::default()
        },
        ..RetryConfig::default()
    });
    for (name, value) in variables.filter(|(name, _)| name.starts_with("AWS_")) {
        let value = unquote(&value);
        if let (Ok(key), false) = (name.to_ascii_lowercase().parse(), value.is_empty()) {
            builder = builder.with_config(key, value);
        }
    }
    let has = |key| builder.get_config_value(&key);
    // Without keys, the library would ask the cloud's metadata service.
    let keys = has(AmazonS3ConfigKey::AccessKeyId).and(has(AmazonS3ConfigKey::SecretAccessKey));
    if keys.is_none() && !asks_instance {
        return Err(Error::Invalid(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or add --instance-credentials to use the role of this machine".to_owned(),
        ));
    }
    match endpoint(&builder) {
        Some(endpoint) if !is_endpoint(&endpoint) => Err(Error::Invalid(format!(
            "AWS_ENDPOINT_URL must be an address such as https://s3.example:9000, not `{endpoint}`"
        ))),
        Some(endpoint) if endpoint.starts_with("http://") => Ok(builder.with_config(
            AmazonS3ConfigKey::Client(ClientConfigKey::AllowHttp),
            "true",
        )),
        _ => Ok(builder),
    }
    .and_then(check_headers)
}

fn is_endpoint(text: &str) -> bool {
    let has_scheme = text.starts_with("http://") || text.starts_with("https://");
    has_scheme && text.bytes().all(|it| it.is_ascii_graphic()) && reqwest::Url::parse(text).is_ok()
}

/// Refuses what cannot be part of a request, since the library would panic when it signs one.
fn check_headers(builder: AmazonS3Builder) -> Result<AmazonS3Builder, Error> {
    let in_header: fn(u8) -> bool = |byte| byte.is_ascii_graphic();
    let in_host: fn(u8) -> bool = |byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    for (key, variable, is_part) in [
        (
            AmazonS3ConfigKey::AccessKeyId,
            "AWS_ACCESS_KEY_ID",
            in_header,
        ),
        (AmazonS3ConfigKey::Token, "AWS_SESSION_TOKEN", in_header),
        (AmazonS3ConfigKey::Region, "AWS_REGION", in_host),
    ] {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if !value.bytes().all(is_part) {
            let message = format!("{variable} contains a space or another invalid character");
            return Err(Error::Invalid(message));
        }
    }
    Ok(builder)
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::Folder(folder) => folder.display().fmt(f),
            Place::S3 { bucket, prefix, .. } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_folder_or_a_bucket_and_never_a_guess() {
        let parse = |name: &str| Target::parse(name.as_ref(), false).map(|it| it.to_string());
        for (name, shown) in [
            ("a/b", "a/b"),
            ("S3://b/x/y/", "s3://b/x/y"),
            ("s3://b", "s3://b/"),
        ] {
            assert_eq!(parse(name).expect(name), shown);
        }
        for name in [
            "",
            "s3://",
            "s3:/b/x",
            "s3://a b",
            "s3://b/x/../y",
            "gs://b",
        ] {
            assert!(matches!(parse(name), Err(Error::Invalid(_))), "{name}");
        }
    }

    /// No client is built, so nothing can be sent.
    #[test]
    fn s3_needs_both_keys_and_valid_variables() {
        let check = |variables: &str| {
            let pairs = variables.split(',').filter_map(|pair| pair.split_once('='));
            let pairs = pairs.map(|(name, value)| (format!("AWS_{name}"), value.to_owned()));
            s3(pairs, false).err().map(|error| error.to_string())
        };
        let keys = "ACCESS_KEY_ID=a,SECRET_ACCESS_KEY=b";
        assert_eq!(check(keys), None);
        for (variables, said) in [
            ("", "needs credentials"),
            ("ACCESS_KEY_ID=a", "needs credentials"),
            ("ACCESS_KEY_ID=,SECRET_ACCESS_KEY= ", "needs credentials"),
            (
                &format!("{keys},ENDPOINT_URL=127.0.0.1:9"),
                "AWS_ENDPOINT_URL",
            ),
            (&format!("{keys},REGION=eu west"), "AWS_REGION"),
        ] {
            assert!(
                check(variables).is_some_and(|it| it.contains(said)),
                "{variables}"
            );
        }
    }
}
