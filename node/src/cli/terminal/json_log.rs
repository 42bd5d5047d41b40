//! The log as JSON: one object on each line.
//!
//! tracing-subscriber has such a format. But it repeats a key if an event has a field such as
//! `level`, and leaves characters unescaped that reorder the text on a terminal.

use std::fmt::{Debug, Write};

use dunlin_protocol::forms::is_unprintable;
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id};
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

/// Maximum length of a text in bytes. A spool would cut a much longer line, and break its JSON.
const MAX_TEXT_BYTES: usize = 16 << 10;

/// Hands each event to a function, as a line.
pub(crate) struct JsonLayer<W>(pub(crate) W);

/// The fields of an event or a span.
#[derive(Default)]
struct Fields(Map<String, Value>);

impl<S, W> Layer<S> for JsonLayer<W>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    W: Fn(&Metadata<'_>, String) + 'static,
{
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, cx: Context<'_, S>) {
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        if let Some(span) = cx.span(id) {
            span.extensions_mut().insert(fields);
        }
    }

    fn on_event(&self, event: &Event<'_>, cx: Context<'_, S>) {
        let mut fields = Fields::default();
        event.record(&mut fields);
        // The `id` of the span `node` becomes `node_id`.
        for span in cx.event_scope(event).into_iter().flatten() {
            let extensions = span.extensions();
            for (name, value) in extensions.get::<Fields>().iter().flat_map(|it| &it.0) {
                let entry = fields.0.entry(format!("{}_{name}", span.name()));
                entry.or_insert_with(|| value.clone());
            }
        }
        let message = fields.0.shift_remove("message").unwrap_or_default();
        let (message, about) = (message.as_str().unwrap_or_default(), event.metadata());
        (self.0)(
            about,
            line(*about.level(), about.target(), message, fields.0),
        );
    }
}

impl Fields {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        self.0.insert(field.name().to_owned(), value.into());
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }
}

/// Returns the present time as the log shows it.
pub(crate) fn timestamp() -> String {
    let mut time = String::new();
    // Writing to a string cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    time
}

/// Returns a line with its end. A field whose name every line has gets the prefix `field_`.
pub(crate) fn line(
    level: Level,
    target: &str,
    message: &str,
    fields: impl IntoIterator<Item = (String, Value)>,
) -> String {
    let own = [
        ("timestamp", &*timestamp()),
        ("level", level.as_str()),
        ("target", target),
        ("message", message),
    ]
    .map(|(name, text)| (name.to_owned(), Value::from(text)));
    let mut object = Map::new();
    for (mut name, mut value) in own.into_iter().chain(fields) {
        if object.contains_key(&name) {
            name.insert_str(0, "field_");
        }
        if let Value::String(text) = &mut value
            && text.len() > MAX_TEXT_BYTES
        {
            text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
            text.push('…');
        }
        object.insert(name, value);
    }
    let mut line = String::new();
    for c in Value::Object(object).to_string().chars() {
        if is_unprintable(c) {
            let _ = write!(line, "\\u{:04x}", u32::from(c));
        } else {
            line.push(c)
        }
    }
    line + "\n"
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn an_event_is_one_object_whatever_its_texts_have() {
        const ODD: &str = "\"}\n\x1b[2J\u{9b}\u{202e}Zürich";
        let (sender, lines) = mpsc::channel();
        let layer = JsonLayer(move |_: &Metadata<'_>, line| sender.send(line).expect("heard"));
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            let _span = tracing::error_span!("node", id = 7).entered();
            let long = "ü".repeat(1 << 20);
            tracing::warn!(zone = ODD, level = "quorum", count = 2, long, "from {ODD}");
        });
        let line = lines.recv().expect("one");
        let line = line.strip_suffix('\n').expect("it ends");
        assert!(!line.contains(is_unprintable) && line.len() < 2 * MAX_TEXT_BYTES);
        let object: Value = serde_json::from_str(line).expect("JSON");
        assert_eq!(object["message"], format!("from {ODD}"));
        assert_eq!(object["zone"], ODD);
        assert_eq!(object["level"], "WARN");
        assert_eq!(object["field_level"], "quorum");
        assert_eq!(object["count"], 2);
        assert_eq!(object["node_id"], 7);
    }
}
