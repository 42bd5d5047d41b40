//! The environment of a test command, which must lead to its cluster and never to production.

use std::ffi::OsString;

use dunlin_s3::{OPEN_ACCESS_KEY, OPEN_SECRET_KEY};

use crate::cli::dev::layout::Layout;
use crate::cli::lock::Variable;

/// A variable with one of these words in its name may hold an endpoint or a credential.
const WORDS: [&str; 9] = [
    "DUNLIN", "AWS", "S3", "S3CMD", "BOTO", "MINIO", "MC", "RCLONE", "RESTIC",
];
const SCHEMES: [&str; 7] = [
    "sentinel://",
    "redis://",
    "rediss://",
    "valkey://",
    "valkeys://",
    "s3:http",
    ".amazonaws.com",
];

fn leads_elsewhere(name: &str, value: &str) -> bool {
    let (name, value) = (name.to_ascii_uppercase(), value.to_ascii_lowercase());
    let is_telling = |word: &str| {
        WORDS.contains(&word) || word.starts_with("REDIS") || word.starts_with("VALKEY")
    };
    let is_bucket = name.ends_with("_BUCKET") || name.ends_with("_BUCKET_NAME");
    name != "DUNLIN_LOG"
        && name != "NO_PROXY"
        && (name.split('_').any(is_telling) && !is_bucket
            || SCHEMES.iter().any(|it| value.contains(it)))
}

/// Returns the names of the inherited variables that the command must not get.
pub(super) fn cleared() -> Vec<OsString> {
    let all = std::env::vars_os();
    let all = all.filter(|it| leads_elsewhere(&it.0.to_string_lossy(), &it.1.to_string_lossy()));
    all.map(|it| it.0).collect()
}

/// Returns the changes to the environment, in order, or `None` if a front end is off.
pub(super) fn changes(layout: &Layout, api: &str) -> Option<Vec<Variable>> {
    let urls = layout
        .nodes
        .iter()
        .filter_map(|it| Some(format!("http://{}", it.http?)));
    let s3 = format!("http://{}", layout.front_ends.s3(1)?);
    let direct = ["NO_PROXY", "no_proxy"].into_iter().flat_map(std::env::var);
    let mut direct = Vec::from_iter(direct.filter(|it| !it.is_empty()).take(1));
    if direct != ["*"] {
        direct.push("127.0.0.1".to_owned());
    }
    let (urls, direct) = (Vec::from_iter(urls).join(","), direct.join(","));
    let redis = layout.front_ends.redis(1)?;
    let (redis, redis_port) = (format!("redis://{redis}"), redis.port().to_string());
    let texts = [
        ("DUNLIN_URL", urls.as_str()),
        ("DUNLIN_CHAOS_URL", api),
        ("REDIS_URL", &redis),
        ("REDIS_HOST", "127.0.0.1"),
        ("REDIS_PORT", &redis_port),
        ("AWS_ENDPOINT_URL", &s3),
        ("AWS_ENDPOINT_URL_S3", &s3),
        ("S3_ENDPOINT_URL", &s3),
        ("AWS_ACCESS_KEY_ID", OPEN_ACCESS_KEY),
        ("AWS_SECRET_ACCESS_KEY", OPEN_SECRET_KEY),
        ("AWS_REGION", "us-east-1"),
        ("AWS_DEFAULT_REGION", "us-east-1"),
        ("AWS_ALLOW_HTTP", "true"),
        // The SDKs also find credentials in files, and at the metadata service.
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ("BOTO_CONFIG", "/dev/null"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("NO_PROXY", &direct),
        ("no_proxy", &direct),
    ];
    let paths = [
        ("DUNLIN_CONTEXT", Some(layout.context.clone())),
        ("DUNLIN_PROGRAM", std::env::current_exe().ok()),
    ];
    let mut changes = Vec::from_iter(cleared().into_iter().map(|name| (name, None)));
    changes.extend(texts.map(|(name, text)| (name.into(), Some(text.into()))));
    changes.extend(paths.map(|(name, path)| (name.into(), path.map(Into::into))));
    Some(changes)
}
