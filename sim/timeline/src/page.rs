//! Puts the page together: text that needs no script, and the data of the large picture.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use super::json::List;
use super::{Fate, Note, Operation, Timeline, picture};

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");

/// Returns the whole page.
pub(crate) fn render(timeline: &Timeline) -> String {
    let mut page = String::new();
    let title = escape(&timeline.title);
    page += "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n";
    page += "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n";
    // The browser then refuses every connection that the page might try to open.
    page += "<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; \
             style-src 'unsafe-inline'; script-src 'unsafe-inline'\">\n";
    let _ = write!(
        page,
        "<title>{title}</title>\n<style>\n{STYLE}</style>\n</head>\n<body>\n"
    );
    header(&mut page, timeline, &title);
    picture::render(&mut page, &timeline.contradiction, &timeline.faults);
    page += RUN;
    list(&mut page, timeline);
    let _ = write!(
        page,
        "<script type=\"application/json\" id=\"data\">{}</script>\n<script>\n{SCRIPT}</script>\n",
        data(timeline),
    );
    page += "</body>\n</html>\n";
    page
}

/// The large picture and its controls. The script fills them.
const RUN: &str = r#"<section id="run">
<h2>The whole run</h2>
<div class="controls">
<label>Key <input id="key" list="keys" placeholder="all keys" autocomplete="off"></label>
<datalist id="keys"></datalist>
<span id="fates"></span>
<span class="zoom">
<button id="out" title="Zoom out">−</button><button id="in" title="Zoom in">+</button>
<button id="all">Whole run</button>
<button id="focus">Contradiction</button>
</span>
</div>
<div id="stage"><canvas id="lanes"></canvas><div id="tip" hidden></div></div>
<p class="hint">Drag across the picture to zoom in, double-click to zoom out. Point at a bar to read
it.</p>
<noscript><p>The picture needs JavaScript.</p></noscript>
<details id="listing"><summary></summary><div class="scroll"><table></table></div></details>
</section>
"#;

fn header(page: &mut String, timeline: &Timeline, title: &str) {
    let (headline, rest) = timeline
        .failure
        .split_once('\n')
        .unwrap_or((&timeline.failure, ""));
    let _ = write!(
        page,
        "<header>\n<p class=\"title\"><b>Failed</b> {title}</p>\n<h1>{}</h1>\n",
        escape(headline)
    );
    if !rest.trim().is_empty() {
        let _ = writeln!(page, "<pre>{}</pre>", escape(rest.trim_matches('\n')));
    }
    if !timeline.repeat.is_empty() {
        let _ = writeln!(
            page,
            "<p class=\"repeat\">Repeat it with <code id=\"repeat\">{}</code> \
             <button id=\"copy\" hidden>Copy</button></p>",
            escape(&timeline.repeat)
        );
    }
    *page += "</header>\n";
}

/// Writes faults and notes as a list in order of time.
fn list(page: &mut String, timeline: &Timeline) {
    let faults = timeline.faults.iter().map(|fault| {
        let until = match fault.ended {
            Some(ended) if ended == fault.began => String::new(),
            Some(ended) => format!("until {}", clock(ended)),
            None => "until the end".to_owned(),
        };
        (fault.began, "fault", until, &fault.what)
    });
    let notes = timeline
        .notes
        .iter()
        .map(|note| (note.at, "note", String::new(), &note.text));
    let mut lines: Vec<_> = faults.chain(notes).collect();
    if lines.is_empty() {
        return;
    }
    lines.sort();
    *page += "<section>\n<h2>What happened to the cluster</h2>\n<div class=\"scroll\"><table>\n";
    for (at, kind, until, text) in lines {
        let _ = writeln!(
            page,
            "<tr class=\"{kind}\"><td>{}</td><td>{until}</td><td>{}</td></tr>",
            clock(at),
            escape(text)
        );
    }
    *page += "</table></div>\n</section>\n";
}

/// Returns the data of the large picture as JSON. Names are numbers in it, which keeps it small.
fn data(timeline: &Timeline) -> String {
    let marked: BTreeSet<&Operation> = timeline.contradiction.iter().collect();
    let listed: BTreeSet<&Operation> = timeline.operations.iter().collect();
    let extra = marked.difference(&listed).copied();
    let mut all: Vec<&Operation> = timeline.operations.iter().chain(extra).collect();
    all.sort_by_key(|operation| operation.began);

    let mut lanes = Names::default();
    for name in timeline.nodes.iter().chain(&timeline.clients) {
        lanes.number(name);
    }
    let mut keys = Names::default();
    let mut operations = List::new();
    for operation in all {
        let item = List::new()
            .add(lanes.number(&operation.client))
            .add(keys.number(&operation.key))
            .add(millis(operation.began))
            .add(end(operation.ended))
            .add(operation.fate as u8)
            .add_text(&operation.asked)
            .add_text(&operation.answered)
            .add(u8::from(marked.contains(operation)))
            .finish();
        operations.add(item);
    }
    let mut faults = List::new();
    for fault in &timeline.faults {
        let mut hit = List::new();
        for name in &fault.lanes {
            hit.add(lanes.number(name));
        }
        let item = List::new()
            .add(hit.finish())
            .add(millis(fault.began))
            .add(end(fault.ended))
            .add_text(&fault.what)
            .finish();
        faults.add(item);
    }
    let mut notes = List::new();
    let mut said: Vec<&Note> = timeline.notes.iter().collect();
    said.sort();
    for note in said {
        notes.add(
            List::new()
                .add(millis(note.at))
                .add_text(&note.text)
                .finish(),
        );
    }
    format!(
        r#"{{"length":{},"nodes":{},"lanes":{},"keys":{},"operations":{},"faults":{},"notes":{}}}"#,
        millis(length(timeline)),
        timeline.nodes.len(),
        lanes.finish(),
        keys.finish(),
        operations.finish(),
        faults.finish(),
        notes.finish(),
    )
}

/// Returns a time in milliseconds, or `null` if there is none.
fn end(time: Option<Duration>) -> String {
    time.map_or_else(|| "null".to_owned(), |time| millis(time).to_string())
}

/// Returns the length of the run, or the latest time that is known if that is later.
fn length(timeline: &Timeline) -> Duration {
    let operations = timeline.operations.iter().chain(&timeline.contradiction);
    let ends = operations.map(|operation| operation.ended.unwrap_or(operation.began));
    ends.chain([timeline.length]).max().unwrap_or_default()
}

/// Numbers names in the order in which they first occur.
#[derive(Default)]
struct Names<'a> {
    all: Vec<&'a str>,
    numbers: BTreeMap<&'a str, usize>,
}

impl<'a> Names<'a> {
    fn number(&mut self, name: &'a str) -> usize {
        *self.numbers.entry(name).or_insert_with(|| {
            self.all.push(name);
            self.all.len() - 1
        })
    }

    fn finish(self) -> String {
        let mut list = List::new();
        for name in self.all {
            list.add_text(name);
        }
        list.finish()
    }
}

/// Returns milliseconds, to the microsecond.
fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

/// Escapes text for HTML, also within quoted attributes.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => escaped += "&amp;",
            '<' => escaped += "&lt;",
            '>' => escaped += "&gt;",
            '"' => escaped += "&quot;",
            '\'' => escaped += "&#39;",
            _ => escaped.push(c),
        }
    }
    escaped
}

/// Returns a time as people write it: `3.204 s`, `12:03.204` or `1:12:03.204`.
pub(crate) fn clock(time: Duration) -> String {
    let (seconds, millis) = (time.as_secs(), time.subsec_millis());
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    match (hours, minutes) {
        (0, 0) => format!("{seconds}.{millis:03} s"),
        (0, _) => format!("{minutes}:{:02}.{millis:03}", seconds % 60),
        _ => format!("{hours}:{minutes:02}:{:02}.{millis:03}", seconds % 60),
    }
}

/// Returns the class that gives an element the colour of a fate.
pub(crate) fn class(fate: Fate) -> &'static str {
    match fate {
        Fate::Done => "done",
        Fate::Refused => "refused",
        Fate::Unknown => "unknown",
        Fate::Unfinished => "unfinished",
    }
}
