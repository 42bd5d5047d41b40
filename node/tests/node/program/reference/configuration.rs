//! The page of the settings, from their doc comments. The real parser has to agree on which
//! settings there are, and on each default.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use dunlin_node::config::{Config, ConfigFile};
use syn::{Attribute, Expr, Fields, GenericArgument, Item, Lit, Meta, PathArguments, Type};
use toml::{Table, Value};

use super::page::{Page, sources};
use crate::program::Home;

/// A file with all that is required, and nothing else.
const MINIMAL: &str = r#"id = 1
data = "data"

[cluster]
name = "example"
founders = [{ id = 1, address = "db1.example:7400" }]

[tls]
ca = "ca.pem"
cert = "node-1.pem"
key = "node-1-key.pem"
"#;

/// The optional sections that have a required setting.
const LISTENERS: &str = "[http]\nlisten = '0.0.0.0:7480'\n[s3]\nlisten = '0.0.0.0:7615'\n[redis]\nlisten = '0.0.0.0:6379'\n[public_tls]\ncert = 'a'\nkey = 'b'\n[[cluster.moved]]\nid = 2\naddress = 'db2.example:7400'";

/// Settings whose default is a rule, and no value that could be typed.
const DERIVED: &[&str] = &[
    "storage.lazy_collection",
    "redis.consistency",
    "redis.max_value_bytes",
    "s3.consistency",
    "s3.domain",
    "public_tls.min_version",
    "listen",
    "cluster.founders.host",
    "storage.cache_bytes",
    "network.client_memory_bytes",
    "http.memory_bytes",
];

/// A struct that a table of a file is read into.
struct Section {
    doc: String,
    fields: Vec<Field>,
}

struct Field {
    name: String,
    doc: String,
    /// The name of its type, without `Option` and `Vec`.
    kind: String,
    is_list: bool,
}

type Sections = BTreeMap<String, Section>;

/// Returns the structs in a folder by their names.
fn sections(folder: &str) -> Sections {
    let parse = |file| syn::parse_file(&fs::read_to_string(file).expect("text")).expect("Rust");
    let files = sources(Path::new(folder)).into_iter().map(parse);
    let section = |item| {
        let Item::Struct(item) = item else {
            return None;
        };
        let Fields::Named(fields) = item.fields else {
            return None;
        };
        let field = |field: syn::Field| {
            let names = names_of(&field.ty);
            Field {
                name: field.ident.expect("named").to_string(),
                doc: doc_of(&field.attrs),
                kind: names.last().cloned().unwrap_or_default(),
                is_list: names.iter().any(|name| name == "Vec"),
            }
        };
        let doc = doc_of(&item.attrs);
        let fields = fields.named.into_iter().map(field).collect();
        Some((item.ident.to_string(), Section { doc, fields }))
    };
    files
        .flat_map(|file| file.items)
        .filter_map(section)
        .collect()
}

/// Returns the names in a type such as `Option<Vec<u8>>`, the outermost first.
fn names_of(kind: &Type) -> Vec<String> {
    let Type::Path(kind) = kind else {
        return Vec::new();
    };
    let last = kind.path.segments.last().expect("a name");
    let mut names = vec![last.ident.to_string()];
    if let PathArguments::AngleBracketed(inner) = &last.arguments
        && let Some(GenericArgument::Type(inner)) = inner.args.first()
    {
        names.extend(names_of(inner));
    }
    names
}

fn doc_of(attributes: &[Attribute]) -> String {
    let line = |attribute: &Attribute| match &attribute.meta {
        Meta::NameValue(doc) if doc.path.is_ident("doc") => match &doc.value {
            Expr::Lit(syn::ExprLit {
                lit: Lit::Str(text),
                ..
            }) => Some(text.value().trim().to_owned()),
            _ => None,
        },
        _ => None,
    };
    let lines: Vec<_> = attributes.iter().filter_map(line).collect();
    lines.join("\n")
}

/// Returns the minimal file after `edit` has changed the table at `path`.
fn edited(path: &[&str], edit: impl FnOnce(&mut Table)) -> String {
    let mut file: Table = format!("{MINIMAL}{LISTENERS}").parse().expect("TOML");
    let mut table = &mut file;
    for name in path {
        let inner = match table.entry(*name).or_insert_with(|| Table::new().into()) {
            Value::Array(list) => &mut list[0],
            inner => inner,
        };
        table = inner.as_table_mut().expect("a section");
    }
    edit(table);
    file.to_string()
}

/// Returns the names that the parser takes in the table at `path`.
fn accepted(path: &[&str]) -> BTreeSet<String> {
    let text = edited(path, |table| drop(table.insert("unknown".into(), 0.into())));
    let error = toml::from_str::<ConfigFile>(&text).expect_err("unknown fields are refused");
    let (_, names) = error.message().split_once("expected").expect("a list");
    let names = names.split('`').skip(1).step_by(2);
    names.map(str::to_owned).collect()
}

/// Returns the value that a description names as the default, as a file would have it.
fn value_of(default: &str) -> Value {
    let text = default.split(", which").next().unwrap_or_default();
    let text = text.trim_end_matches(" for each node");
    match text.trim_matches(['`', '"']) {
        "empty" => "".into(),
        list if list.starts_with('[') => list.parse().expect("a list"),
        text @ ("true" | "false") => (text == "true").into(),
        text => text
            .replace(',', "")
            .parse::<i64>()
            .map_or(text.into(), Value::from),
    }
}

/// Checks that typing the default of a setting changes nothing, or that one without is required.
fn check_default(path: &[&str], name: &str, default: Option<&str>) {
    let setting = [path, &[name]].concat().join(".");
    let without = edited(path, |table| drop(table.remove(name)));
    let read = |text: &str| toml::from_str::<ConfigFile>(text);
    let Some(default) = default else {
        let is_required = read(&without).is_err();
        return assert!(is_required, "{setting} needs `Default: ...` in its comment");
    };
    let unset = read(&without).unwrap_or_else(|e| panic!("{setting} has no default: {e}"));
    if DERIVED.contains(&&*setting) || default.starts_with("as in `[http]`") {
        return;
    }
    let with = edited(path, |t| drop(t.insert(name.into(), value_of(default))));
    let checked = |text| {
        format!(
            "{:?}",
            Config::parse(text, Path::new(""), None).expect(text)
        )
    };
    // A setting that the nodes of a file share gets its default only when the file is checked.
    let is_same = if default.ends_with("for each node") {
        checked(&with) == checked(&without)
    } else {
        read(&with).as_ref() == Ok(&unset)
    };
    assert!(is_same, "the default of {setting} is not {default}");
}

/// Describes the table at `path`, and then those inside it.
fn describe(page: &mut Page, sections: &Sections, path: &[&str], section: &Section) {
    let names = section.fields.iter().map(|field| field.name.clone());
    assert_eq!(names.collect::<BTreeSet<_>>(), accepted(path), "{path:?}");
    let (inner, settings): (Vec<_>, Vec<_>) = section
        .fields
        .iter()
        .partition(|field| sections.contains_key(&field.kind));
    let row = |field: &Field| {
        let doc = field.doc.replace('\n', " ");
        let (meaning, default) = match doc.split_once(" Default: ") {
            Some((meaning, default)) => (meaning, Some(default.trim_end_matches('.'))),
            None => (&*doc, None),
        };
        check_default(path, &field.name, default);
        // A rule is too long for its column.
        let (meaning, default) = match default {
            Some(rule) if rule.len() > 40 => (&*doc, "see the text"),
            default => (meaning, default.unwrap_or("*required*")),
        };
        [format!("`{}`", field.name), default.into(), meaning.into()]
    };
    page.table(
        ["Setting", "Default", "Meaning"],
        settings.into_iter().map(row),
    );
    for field in inner {
        let (path, section) = ([path, &[&*field.name]].concat(), &sections[&field.kind]);
        page.block(&if field.is_list {
            format!("### `[[{}]]`", path.join("."))
        } else {
            format!("### `[{}]`", path.join("."))
        });
        page.text(&section.doc);
        describe(page, sections, &path, section);
    }
}

#[test]
fn the_page_has_every_setting_with_its_real_default() {
    let mut page = Page::new("Configuration");
    page.text(
        "A node reads [its configuration](#a-node) once, when `dunlin serve --config FILE` starts.
        [Cluster settings](docs/operations.md#changing-settings) override it.
        Clients read [a context file](#a-client). Both are TOML, and unknown settings are
        errors. A plain number has the unit in the setting's name. Sizes, times and rates
        may also be text with a unit, such as `\"64MiB\"` or `\"1.5s\"` ([Input](docs/input.md)).
        The environment variables are in [The command line](docs/reference/cli.md#environment).",
    );
    page.block("## A node");
    let node = sections("node/core/src/config");
    page.text(&node["ConfigFile"].doc);
    page.text("A minimal configuration:");
    page.block(&format!("```toml\n{MINIMAL}```"));
    describe(&mut page, &node, &[], &node["ConfigFile"]);

    page.block("## A client");
    page.text(
        "A context file says how clients reach a cluster. `dunlin dev` writes one, and `--context`
        or `DUNLIN_CONTEXT` names it. Only `ca`, `cert`, `key` and `nodes` are required.",
    );
    let client = sections("client/src/context");
    let row = |field: &Field| [format!("`{}`", field.name), field.doc.clone()];
    let fields = client["Context"].fields.iter();
    page.table(["Setting", "Meaning"], fields.map(row));
    page.assert_is("docs/reference/configuration.md");
}

#[test]
fn the_help_of_serve_names_every_optional_setting() {
    let help = Home::new().dunlin("serve --help").expect(0);
    for section in [
        "storage",
        "network",
        "values",
        "http",
        "s3",
        "redis",
        "tracing",
        "public_tls",
    ] {
        let (_, listed) = help
            .text()
            .split_once(&format!("  [{section}]"))
            .expect(section);
        let listed = listed.split("\n  [").next().unwrap_or_default();
        let words: BTreeSet<_> = listed.split([' ', ',', '\n']).map(str::to_owned).collect();
        let missing = &accepted(&[section]) - &words;
        assert!(missing.is_empty(), "[{section}] lacks {missing:?}");
    }
}
