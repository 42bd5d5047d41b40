//! Explains why a command of Redis is missing.

use bytes::Bytes;

use super::Keyword;
use crate::resp::{Reply, quoted};

/// Reasons, with the commands that they apply to. A star stands for any ending.
const REASONS: [(&str, &str); 10] = [
    ("Dunlin has no SORT. Sort in the client", "sort*"),
    ("Dunlin has no geospatial indexes", "geo*"),
    ("Dunlin has no streams", "x*"),
    (
        "Dunlin is not a queue, and has no blocking commands",
        "bl* br* bz*",
    ),
    (
        "Dunlin has no pub/sub. `dunlin watch` follows changes",
        "pub* spublish subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe",
    ),
    (
        "Dunlin has no bitmaps or HyperLogLogs",
        "bit* getbit setbit pf*",
    ),
    (
        "in Dunlin, only whole keys expire",
        "hexpire* hpexpire* httl hpttl hpersist hgetex hsetex",
    ),
    ("Dunlin has no functions. Use EVAL", "function fcall*"),
    (
        "Every Dunlin node serves all keys, so use a standalone client",
        "sentinel",
    ),
    (
        "Dunlin replicates and syncs a write before it replies, as DUNLIN.LEVEL says",
        "wait waitaof save bgsave bgrewriteaof replicaof slaveof sync psync",
    ),
];

/// Returns the error for a request that is not in the table. Clients look for its first words.
pub(super) fn error(words: &[Bytes]) -> Reply {
    let name = Keyword::of(&words[0]);
    if let "cluster" | "asking" | "readonly" | "readwrite" = name.as_str() {
        // Clients compare the whole text to detect a standalone server.
        return Reply::error("ERR This instance has cluster support disabled");
    }
    let matches = |it: &str| match it.strip_suffix('*') {
        Some(start) => name.as_str().starts_with(start),
        None => name.as_str() == it,
    };
    let detail = match REASONS
        .iter()
        .find(|(_, names)| names.split(' ').any(matches))
    {
        Some((reason, _)) => format!(": {reason}"),
        None => {
            let shown = words[1..]
                .iter()
                .take(4)
                .map(|it| format!("'{}' ", quoted(it)));
            format!(", with args beginning with: {}", String::from_iter(shown))
        }
    };
    Reply::err(format_args!(
        "unknown command '{}'{detail}",
        quoted(&words[0])
    ))
}
