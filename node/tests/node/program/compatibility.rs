//! JSON fields, routes, settings and metrics of a release stay in every later one.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::UdpSocket;
use std::path::Path;

use dunlin_client::Context;
use dunlin_node::config::Config;
use serde_json::Value;

use super::Home;
use super::metrics::get;
use crate::snapshot::assert_kept;

/// Command lines with their exit codes, in the order in which they run. `OP_ID` and `TOKEN` stand
/// for the last such field that a command has printed, and `ADDRESS` for one that is not in use.
const COMMANDS: &[(&str, i32)] = &[
    ("put a 1 --ttl 1h --attr type=text --receipt", 0),
    ("get a --receipt", 0),
    ("get a --version", 0),
    ("get nothing", 3),
    ("get a --level 9", 2),
    ("cas a 2 --if-value 1", 0),
    ("outcome a OP_ID", 0),
    ("cas a 3 --if-value 1", 4),
    ("incr n", 0),
    ("append log line", 0),
    ("expire a 2h", 0),
    ("scan", 0),
    ("cp d/dev.toml dunlin://default/file", 0),
    ("cp dunlin://default/file copy", 0),
    ("delete log", 0),
    ("batch items", 3),
    (
        "keyspace create logs --ttl 1d --partition-by / --max-keys 9",
        0,
    ),
    (
        "keyspace alter logs --max-bytes 1MiB --max-value 1KiB --max-requests 9",
        0,
    ),
    ("keyspace list", 0),
    ("keyspace create gone", 0),
    ("keyspace drop gone --yes", 0),
    ("token create shop --write default --ttl 1d", 0),
    ("token create lake --write default --s3", 0),
    ("token list", 0),
    ("token revoke shop", 0),
    ("scan --sorted", 0),
    ("scan --count", 0),
    ("get a --level local-quorum --receipt", 0),
    ("watch a --initial --count 1", 0),
    ("export saved.jsonl", 0),
    ("import saved.jsonl --dry-run", 0),
    ("import saved.jsonl", 0),
    ("keyspace show logs", 0),
    ("backup create saved", 0),
    ("backup list saved", 0),
    ("backup verify saved", 0),
    ("backup prune saved --keep 1d", 0),
    ("backup keygen identity", 0),
    ("backup create sealed --identity identity", 0),
    ("backup recipient list sealed --identity identity", 0),
    ("restore saved --keyspace default --as copy --yes", 0),
    ("keyspace rename copy other", 0),
    ("delete --prefix a --keyspace other --yes", 0),
    ("transact items", 0),
    ("keyspace create shop --merging", 0),
    ("map put m f 1 --keyspace shop", 0),
    ("map get m f --keyspace shop", 0),
    ("map items m --keyspace shop", 0),
    ("map delete m --keyspace shop", 0),
    ("set contains s m --keyspace shop", 3),
    ("cluster set s3.domain s3.example", 0),
    ("cluster show", 0),
    ("region list", 0),
    ("region remove nowhere", 0),
    ("status", 0),
    ("ring", 0),
    ("recover", 0),
    ("node auto-remove --after 1h", 0),
    ("node auto-remove --off", 0),
    ("clock accept", 0),
    ("node wait", 0),
    ("certificate authority", 0),
    ("certificate node 1", 0),
    ("certificate client", 0),
    ("certificate delegate --authority d", 0),
    ("node invite --yes", 0),
    ("node join TOKEN --address ADDRESS --out joined", 0),
    ("node leave 3 --yes", 0),
    ("node renew 2", 0),
    ("node set 2 --zone z --yes", 0),
    ("node drain 2 --force", 0),
    ("node drain 2 --undo", 0),
    ("upgrade status", 0),
    ("upgrade finish --yes", 0),
    ("bench put --seconds 1 --clients 1 --keys 9", 0),
    ("verify --data d/n1/data", 0),
];

/// The input of `batch`.
const ITEMS: &str = r#"{"op": "put", "key": "b", "value": "1"}
{"op": "get", "key": "a"}
{"op": "get", "key": "nothing"}
"#;

/// Notes the path and the type of every field.
fn note_fields(path: &str, value: &Value, fields: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(object) => {
            for (name, value) in object {
                note_fields(&format!("{path}.{name}"), value, fields);
            }
            "object"
        }
        Value::Array(all) => {
            for value in all {
                note_fields(&format!("{path}[]"), value, fields);
            }
            "array"
        }
        Value::String(_) => "string",
        Value::Number(_) => "number",
        Value::Bool(_) => "boolean",
        Value::Null => "null",
    };
    fields.insert(path.to_owned());
    fields.insert(format!("{path} {kind}"));
}

/// The members of a JSON object. Anything else has none.
fn members(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// Notes the names of all properties in a schema.
fn note_properties(name: &str, schema: &Value, lines: &mut BTreeSet<String>) {
    let properties = members(&schema["properties"]);
    lines.extend(properties.map(|(property, _)| format!("schema {name}.{property}")));
    let lists = ["allOf", "oneOf"].map(|list| schema[list].as_array());
    for part in lists.into_iter().flatten().flatten() {
        note_properties(name, part, lines);
    }
}

/// The routes of an OpenAPI document with their parameters and responses, and its schemas.
fn routes(document: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let route = format!("{method} {path}");
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                lines.insert(format!("{route} {} {}", parameter["in"], parameter["name"]));
            }
            for (status, response) in members(&operation["responses"]) {
                lines.insert(format!("{route} {status}"));
                let headers = members(&response["headers"]);
                lines.extend(headers.map(|(header, _)| format!("{route} {status} {header}")));
            }
        }
    }
    for (name, schema) in members(&document["components"]["schemas"]) {
        note_properties(name, schema, &mut lines);
    }
    lines
}

/// The names and types of the metrics on a page, and the names of their labels.
fn metrics(page: &str) -> impl Iterator<Item = String> {
    let types = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let samples = page.lines().filter(|line| !line.starts_with('#'));
    let labels = samples.filter_map(|line| line.split_once('{'));
    let labels = labels.flat_map(|(name, labels)| {
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        labels.map(move |(label, _)| format!("{name} label {label}"))
    });
    types.map(str::to_owned).chain(labels)
}

#[test]
#[ignore = "long"]
fn json_fields_routes_and_metrics_stay() {
    let home = Home::new();
    let dev = home.dev(2);
    let mut fields = BTreeSet::new();
    fs::write(home.path("items"), ITEMS).expect("written");
    let unused = UdpSocket::bind("127.0.0.1:0").expect("there is a port");
    let address = unused.local_addr().expect("it is bound").to_string();
    drop(unused);
    let mut known = BTreeMap::from([("ADDRESS", address)]);
    for (line, code) in COMMANDS {
        let words = line.split(' ');
        let words = words.map(|word| known.get(word).map_or(word, String::as_str));
        let ran = home.run(words.chain(["--json"])).expect(*code);
        for told in ran.text().lines() {
            let told: Value = serde_json::from_str(told).expect("it is JSON");
            note_fields(&format!("{line}: "), &told, &mut fields);
            for (word, field) in [("OP_ID", "op_id"), ("TOKEN", "token")] {
                known.extend(told[field].as_str().map(|text| (word, text.to_owned())));
            }
        }
    }
    assert_kept("json.txt", &fields);
    let context = Context::load(home.path("d/context.toml")).expect("it is valid");
    let document = serde_json::from_str(&get(&context.http[0], "/openapi.json"));
    assert_kept("routes.txt", &routes(&document.expect("it is JSON")));
    // Nobody knows which of the nodes got the requests.
    let pages: String = context.http.iter().map(|at| get(at, "/metrics")).collect();
    assert_kept("metrics.txt", &metrics(&pages).collect());
    dev.stop();
}

#[test]
fn settings_stay() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../checks/compat/snapshots");
    let config = Config::load(&folder.join("node.toml"), None).expect("every setting is known");
    assert_eq!(config[0].storage.segment_bytes, 32 << 20);
    assert_eq!(config[0].network.patience.as_secs(), 20);
    let text = fs::read_to_string(folder.join("context.toml")).expect("there");
    let context: Context = toml::from_str(&text).expect("every setting is known");
    assert_eq!(context.max_mtu, Some(1_400));
}
