//! The page of the metrics, from what the nodes of a running cluster serve.

use std::collections::BTreeMap;
use std::time::Duration;

use super::page::Page;
use crate::program::Home;
use crate::program::metrics::scrape;

/// What each label means.
const LABELS: &[(&str, &str)] = &[
    ("cache", "`entries` or `blocks`"),
    (
        "cause",
        "Why spans were [dropped](docs/reference/monitoring.md#when-the-collector-fails): `open`, `queue` or `collector`",
    ),
    (
        "call",
        "S3 call, such as `PutObject`, or `other` if the request was refused before that was known",
    ),
    ("cluster", "Id of the cluster"),
    (
        "code",
        "`OK`, or the code of an [error](docs/reference/errors.md)",
    ),
    ("command", "Redis command, such as `get`"),
    (
        "error",
        "First word of a [Redis error](docs/redis.md#errors)",
    ),
    ("keyspace", "Name of a keyspace"),
    ("kind", "Name of a background job"),
    (
        "level",
        "Consistency level of a request, or level of the storage engine's index",
    ),
    ("method", "HTTP method, or `other`"),
    ("node", "Id of the node. One process may run several"),
    (
        "operation",
        "Kind of request, such as `get`, `put`, `cas`, `scan` or `put_chunk`",
    ),
    ("peer", "Id of another node"),
    ("region", "Region of other nodes"),
    (
        "state",
        "A state as `dunlin status` names it, such as `ready`",
    ),
    ("status", "HTTP status"),
    ("target", "Folder or S3 prefix of a backup"),
    ("thread", "Name of a thread, without its number"),
    ("version", "Release of the binary"),
];

/// The labels of metrics that have no sample in a new cluster.
const LATE: &[(&str, &[&str])] = &[
    ("dunlin_backup_age_seconds", &["node", "keyspace"]),
    ("dunlin_backup_failed", &["node", "keyspace"]),
    ("dunlin_backup_follows", &["node", "keyspace"]),
    ("dunlin_backup_schedule_age_seconds", &["node", "target"]),
    ("dunlin_backup_schedule_period_seconds", &["node", "target"]),
    ("dunlin_backup_schedule_problems", &["node", "target"]),
    ("dunlin_storage_level_bytes", &["node", "level"]),
    ("dunlin_peer_region_sent_bytes_total", &["node", "region"]),
];

/// The headings, and how the names below them begin. The first that fits counts.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Requests",
        &[
            "dunlin_request",
            "dunlin_repl",
            "dunlin_refused",
            "dunlin_client",
        ],
    ),
    (
        "Catch-up and collection",
        &[
            "dunlin_catch",
            "dunlin_lag_",
            "dunlin_collect",
            "dunlin_settled",
            "dunlin_tombstones",
        ],
    ),
    (
        "Traces and slow requests",
        &["dunlin_spans_", "dunlin_slow_"],
    ),
    ("HTTP", &["dunlin_http_"]),
    ("S3", &["dunlin_s3_"]),
    ("Redis", &["dunlin_redis_"]),
    ("Peers", &["dunlin_peer_"]),
    ("Storage engine", &["dunlin_storage_"]),
    ("Process", &["process_", "dunlin_thread_", "dunlin_log_"]),
    ("The node and its data", &[""]),
];

#[derive(Default)]
struct Family {
    kind: String,
    help: String,
    /// `None` if no sample was seen.
    labels: Option<Vec<String>>,
}

/// Adds the metrics in a text of Prometheus' format.
fn read(text: &str, families: &mut BTreeMap<String, Family>) {
    let mut current = "";
    for line in text.lines() {
        let words: Vec<_> = line.splitn(4, ' ').collect();
        match words[..] {
            ["#", "HELP", name, help] => {
                families.entry(name.to_owned()).or_default().help = help.to_owned();
            }
            ["#", "TYPE", name, kind] => {
                families.entry(name.to_owned()).or_default().kind = kind.to_owned();
                current = name;
            }
            ["#", ..] | [""] => {}
            _ => {
                assert!(line.starts_with(current), "`{line}` has no type");
                let (_, labels) = line.split_once('{').unwrap_or_default();
                let labels = labels.split(',').filter_map(|label| label.split_once('='));
                let labels = labels.map(|(name, _)| name.to_owned());
                let family = families.get_mut(current).expect("it has a type");
                let known = family.labels.get_or_insert_default();
                for label in labels.filter(|name| name != "le") {
                    if !known.contains(&label) {
                        known.push(label);
                    }
                }
            }
        }
    }
}

/// Returns all metrics, once each has shown its labels.
fn served() -> BTreeMap<String, Family> {
    let home = Home::new();
    let dev = home.dev(2);
    let mut families = BTreeMap::new();
    for _ in 0..300 {
        home.dunlin("incr n").expect(0);
        (0..2).for_each(|node| read(&scrape(&home, node), &mut families));
        for (name, labels) in LATE {
            let family = families.get_mut(*name).expect(name);
            let labels = labels.iter().map(ToString::to_string).collect();
            family.labels.get_or_insert(labels);
        }
        if families.values().all(|family| family.labels.is_some()) {
            dev.stop();
            return families;
        }
        // Round trips and clocks are measured by gossip, which has its own pace.
        #[allow(clippy::disallowed_methods)]
        std::thread::sleep(Duration::from_millis(100));
    }
    families.retain(|_, family| family.labels.is_none());
    panic!(
        "{:?} got no sample: name the labels in LATE",
        families.keys()
    );
}

#[test]
fn the_page_has_every_metric() {
    let mut families = served();
    let mut page = Page::new("Metrics");
    page.text(
        "A process that serves HTTP shows these at `/metrics`, in the text format of Prometheus.
        [Operations](docs/operations.md) says how to collect them, and `ops/` has a dashboard and
        alerts. Counters begin at 0 when their node starts. A histogram is served as `_bucket`,
        `_sum` and `_count`. A series with labels appears once there is something to show.",
    );
    for (title, starts) in GROUPS {
        let fits = |name: &String, _: &mut Family| starts.iter().any(|it| name.starts_with(it));
        let row = |(name, family): (String, Family)| {
            assert!(!family.help.is_empty(), "{name} has no help");
            let labels = family.labels.iter().flatten().map(|label| {
                let is_known = LABELS.iter().any(|(known, _)| known == label);
                assert!(is_known, "explain the label `{label}` in LABELS");
                format!("`{label}`")
            });
            let labels = labels.collect::<Vec<_>>().join(", ");
            let help = family.help.trim_end_matches('.').to_owned();
            [format!("`{name}`"), family.kind, labels, help]
        };
        page.block(&format!("## {title}"));
        let rows = families.extract_if(.., fits).map(row);
        page.table(["Metric", "Type", "Labels", "Meaning"], rows);
    }
    page.block("## Labels");
    let row = |(name, meaning): &(&str, &str)| [format!("`{name}`"), meaning.to_string()];
    page.table(["Label", "Value"], LABELS.iter().map(row));
    page.assert_is("docs/reference/metrics.md");
}
