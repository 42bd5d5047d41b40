//! The page of the limits, from the constants and defaults that enforce them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dunlin_membership::{Founders, MAX_KEYSPACES, MAX_TOPOLOGY_BYTES};
use dunlin_node::CoordinatorConfig;
use dunlin_node::config::{HttpSection, NetworkSection, ValuesSection};
use dunlin_node::transport::tls::{AUTHORITY_DAYS, CERTIFICATE_DAYS};
use dunlin_protocol::{
    Attributes, CHUNK_LEN, Condition, Key, KeyPrefix, Keyspace, MAX_REPLICAS, Partitioning, Times,
    WHOLE_LEN, transaction,
};
use syn::{BinOp, Expr, Lit};

use super::number;
use super::page::{Page, sources};

/// Returns the value of a private constant, which only one file below `folder` has. A duration is
/// in seconds.
fn constant(folder: &str, name: &str) -> u64 {
    let find = |file| {
        let text = fs::read_to_string(file).expect("text");
        let (_, rest) = text.split_once(&format!("const {name}:"))?;
        Some(rest.split_once('=')?.1.split_once(';')?.0.to_owned())
    };
    let found = sources(Path::new(folder)).into_iter().filter_map(find);
    let [text] = &found.collect::<Vec<_>>()[..] else {
        panic!("{folder} does not have exactly one constant {name}");
    };
    let value = evaluate(&syn::parse_str(text).expect("Rust"));
    value.unwrap_or_else(|| panic!("cannot evaluate {name}: {text}"))
}

fn evaluate(expression: &Expr) -> Option<u64> {
    match expression {
        Expr::Lit(literal) => match &literal.lit {
            Lit::Int(value) => value.base10_parse().ok(),
            _ => None,
        },
        Expr::Binary(both) => match both.op {
            BinOp::Shl(_) => Some(evaluate(&both.left)? << evaluate(&both.right)?),
            BinOp::Mul(_) => Some(evaluate(&both.left)? * evaluate(&both.right)?),
            _ => None,
        },
        Expr::Call(call) => match &*call.func {
            Expr::Path(name) if name.path.segments.last()?.ident == "from_secs" => {
                evaluate(call.args.first()?)
            }
            _ => None,
        },
        _ => None,
    }
}

fn wide(value: impl TryInto<u64>) -> u64 {
    value.try_into().ok().expect("no limit is negative")
}

fn count(value: impl TryInto<u64>) -> String {
    number(wide(value))
}

fn bytes(value: impl TryInto<u64>) -> String {
    let value = wide(value);
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let fits = |(bits, _): &(u32, &str)| value >= 1 << 16 && value.is_multiple_of(1 << bits);
    let (bits, unit) = units.into_iter().find(fits).unwrap_or((0, "bytes"));
    format!("{} {unit}", number(value >> bits))
}

fn time(value: Duration) -> String {
    match value.subsec_millis() {
        0 => format!("{} s", count(value.as_secs())),
        _ => format!("{} ms", count(value.as_millis())),
    }
}

fn section(page: &mut Page, title: &str, rows: &[(&str, String, &str)]) {
    page.block(&format!("## {title}"));
    let row = |(what, limit, note): &(&str, String, &str)| [what, &**limit, note].map(String::from);
    page.table(["What", "Limit", "Notes"], rows.iter().map(row));
}

#[test]
#[rustfmt::skip]
fn the_page_has_the_real_limits() {
    let (node, times) = (CoordinatorConfig::default(), Times::default());
    let (network, values) = (NetworkSection::default(), ValuesSection::default());
    let http = HttpSection::new(([0; 4], 0).into());
    let longest_http = dunlin_http::Settings::new(http.listen).longest_timeout;
    let partitions = || (0..=u8::MAX).filter_map(|bits| Some(Partitioning::new(bits).ok()?.count()));
    let (fewest, most) = (partitions().min().expect("some"), partitions().max().expect("some"));
    let seconds = |folder, name| time(Duration::from_secs(constant(folder, name)));
    let days = |folder, name| format!("{} days", count(constant(folder, name) / 86_400));

    let page = &mut Page::new("Limits");
    page.text(
        "Where a note names a setting, the limit is its default, and
        [Configuration](docs/reference/configuration.md) has its range. The others are fixed. A code in capitals
        is the [error](docs/reference/errors.md) that a request beyond the limit gets. The limits of files that the
        command line reads are in [Input](docs/input.md).",
    );
    section(page, "Keys and values", &[
        ("Key", bytes(Key::MAX_LEN), "At least 1 byte. `INVALID_KEY`"),
        ("Value", bytes(values.max_bytes), "`values.max_bytes`, and a keyspace's `--max-value`. `VALUE_TOO_LARGE`"),
        ("Value stored without chunking", bytes(WHOLE_LEN), "Clients split larger values into chunks"),
        ("Chunk", bytes(CHUNK_LEN), "The last chunk may be shorter"),
        ("Attributes of a value", bytes(Attributes::MAX_LEN), "All names and values together"),
        ("Conditions of a write", count(Condition::MAX_COUNT), "`INVALID_ARGUMENT`"),
        ("Values in the conditions of a write", bytes(node.max_value_bytes), "All together. `VALUE_TOO_LARGE`"),
        ("Value after an `append`", bytes(WHOLE_LEN), "`VALUE_TOO_LARGE`"),
        ("Key of a field or member", bytes(Key::MAX_LEN), "Includes the escaped name, and `/map/` or `/set/`"),
        ("Value of a map's field", bytes(WHOLE_LEN), "`VALUE_TOO_LARGE`"),
        ("Keys of a transaction", format!("{}, with {}", count(transaction::MAX_KEYS), bytes(transaction::MAX_BYTES)), "All in one keyspace"),
    ]);
    section(page, "Time", &[
        ("Lifetime of an operation id", time(times.op_lifetime), "Retries are deduplicated within this time. `OP_EXPIRED`"),
        ("Timeout of one attempt at a node", seconds("node/core/src/core", "LONGEST_TIMEOUT"), "Longer timeouts are capped"),
        ("How far a timestamp may be ahead of a node's clock", time(times.max_clock_skew), "Run NTP. `CLOCK_SKEW`"),
        ("Validity of a certificate", format!("{} days", count(CERTIFICATE_DAYS)), "The default of `--days`"),
        ("Validity of a CA", format!("{} days", count(AUTHORITY_DAYS)), "The default of `--days`"),
    ]);
    section(page, "A cluster", &[
        ("Partitions", format!("{} to {}", count(fewest), count(most)), "`cluster.partition_bits`, fixed at bootstrap"),
        ("Replicas of a key", count(MAX_REPLICAS), "While a partition moves, old and new replicas count together"),
        ("Keyspaces", count(MAX_KEYSPACES), ""),
        ("Name of a keyspace", bytes(Keyspace::MAX_NAME), ""),
        ("Delimiters in the prefix of `--partition-by`", count(KeyPrefix::MAX_DEPTH), ""),
        ("Name of the cluster, a region or a zone, and an address", bytes(Founders::MAX_TEXT), ""),
        ("Topology, with all members, keyspaces and placements", bytes(MAX_TOPOLOGY_BYTES), "Compressed from version 5. Keyspaces may use half, and the rest is for rebalancing. Clients before 0.1.3 need it to fit 4 MiB uncompressed"),
        ("Different replica settings, times the partitions", count(dunlin_protocol::packing::MAX_PLACEMENTS / 2), "An altered keyspace counts separately until it has been rebalanced"),
        ("Nodes that `dunlin node join` gives one machine", count(constant("node/src/cli/cluster", "MAX_NODES")), ""),
    ]);
    section(page, "A node", &[
        ("Client connections", count(network.max_clients), "`network.max_clients`. A new connection evicts an idle one"),
        ("Client connections from one address and certificate name", count(network.max_clients_per_address), "`network.max_clients_per_address`"),
        ("Memory for one connection", bytes(network.connection_memory_bytes), "`network.connection_memory_bytes`. Further requests wait"),
        ("Operations in flight", count(node.max_in_flight), "`OVERLOADED`. Fewer under overload"),
        ("Keys and values in those operations", bytes(node.max_in_flight_bytes), "`OVERLOADED`"),
        ("One keyspace's share of both limits", format!("{0}/{1}", constant("node/core/src/core", "SHARE_FACTOR"), constant("node/core/src/core", "SHARE_FACTOR") + 1), "One key can take half of that. `OVERLOADED`"),
        ("Serial operations queued for one key", format!("{}, with {}", count(node.max_queued), bytes(node.max_queued_bytes)), "`OVERLOADED`"),
    ]);
    section(page, "HTTP", &[
        ("Connections", count(http.max_connections), "`http.max_connections`"),
        ("Connections from one address, for each token or certificate", count(http.max_connections_per_address), "`http.max_connections_per_address`"),
        ("Watches", count(http.max_watches), "`http.max_watches`. A client gets the same share as of the memory. `OVERLOADED`"),
        ("Memory for the values of all requests", bytes(constant("node/core/src/config", "MAX_DEFAULT_MEMORY")), "`http.memory_bytes`. Less on small machines"),
        ("Concurrent requests on an HTTP/2 connection", count(constant("interfaces/front/src", "MAX_STREAMS")), ""),
        ("Headers of a request", format!("{}, with {}", count(constant("interfaces/front/src", "MAX_FIELDS")), bytes(constant("interfaces/front/src", "MAX_HEADER_BYTES"))), ""),
        ("The parameter `timeout`", time(longest_http), ""),
        ("Items of a batch", count(constant("interfaces/http/src", "MAX_ITEMS")), "`dunlin batch` takes any number"),
        ("Keys in a page of a scan", count(constant("interfaces/http/src", "MAX_LIMIT")), "Continue with the cursor"),
        ("Keys that one request deletes by prefix", count(constant("interfaces/http/src", "MAX_DELETED")), "Continue with the cursor"),
        ("Attributes returned as response headers", count(constant("interfaces/http/src/request", "MAX_COUNT")), "`X-Dunlin-Attrs-Omitted` counts the others"),
    ]);
    section(page, "S3", &[
        ("Parts of a multipart upload", count(constant("interfaces/s3/src", "MAX_PARTS")), ""),
        ("Lifetime of an unfinished upload", days("interfaces/s3/src", "LIFETIME"), ""),
        ("Validity of a presigned URL", days("interfaces/s3/src", "MAX_EXPIRY_SECONDS"), ""),
        ("Metadata of an object", format!("{}, in {} headers", bytes(constant("interfaces/s3/src", "MAX_USER_METADATA")), count(constant("interfaces/s3/src", "MAX_METADATA_FIELDS"))), ""),
        ("XML body", bytes(constant("interfaces/s3/src/wire", "MAX_BYTES")), ""),
        ("Items in a page of a list", count(constant("interfaces/s3/src", "MAX_ITEMS")), ""),
        ("Keys of a DeleteObjects", count(constant("interfaces/s3/src", "MAX_DELETES")), ""),
        ("CORS rules of a bucket", count(constant("interfaces/s3/src", "MAX_RULES")), ""),
    ]);
    section(page, "Redis", &[
        ("String", bytes(dunlin_redis::Config::default().max_value_len), "`redis.max_value_bytes`. Less on small machines"),
        ("Hash, list, set or sorted set", bytes(WHOLE_LEN), ""),
        ("Keys of a command such as `SUNION`", format!("{}, with {}", count(constant("interfaces/redis/src/command", "MAX_KEYS")), bytes(constant("interfaces/redis/src/command", "MAX_SOURCE_BYTES"))), ""),
        ("Random members with a negative count", count(constant("interfaces/redis/src/command", "MAX_PICKS")), ""),
        ("Keys in a page of `SCAN`", count(constant("interfaces/redis/src/command", "MAX_COUNT")), ""),
        ("Source of a script", bytes(constant("interfaces/redis/src/lua", "MAX_SOURCE_LEN")), ""),
        ("Memory of a script", bytes(constant("interfaces/redis/src/lua", "MAX_MEMORY")), ""),
        ("Instructions of a script", count(constant("interfaces/redis/src/lua", "MAX_INSTRUCTIONS")), ""),
        ("Run time of a script", seconds("interfaces/redis/src/lua", "MAX_TIME"), "Approximate"),
        ("Stored scripts of a token or certificate", format!("{}, with {}", count(constant("interfaces/redis/src/session", "MAX_SCRIPTS")), bytes(constant("interfaces/redis/src/session", "MAX_BYTES"))), ""),
    ]);
    page.assert_is("docs/reference/limits.md");
}
