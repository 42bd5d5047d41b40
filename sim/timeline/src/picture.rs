//! The small picture of the contradiction: a line for each call, with a bar that shows when it ran.

use std::fmt::Write as _;
use std::time::Duration;

use super::page::{class, clock, escape};
use super::{Fate, Operation, Trouble};

/// Maximum number of faults that are listed below the calls.
const MOST_FAULTS: usize = 6;

/// Writes the calls that contradict each other, and the faults of that time. Writes nothing if
/// there are no such calls.
pub(crate) fn render(page: &mut String, calls: &[Operation], faults: &[Trouble]) {
    if calls.is_empty() {
        return;
    }
    *page += "<section id=\"contradiction\">\n<h2>These calls contradict each other</h2>\n<ol>\n";
    let same_key = calls.iter().all(|call| call.key == calls[0].key);
    for (call, (from, to)) in calls.iter().zip(bars(calls)) {
        let Operation {
            client,
            key,
            asked,
            answered,
            began,
            ended,
            fate,
        } = call;
        let on = if same_key || key.is_empty() {
            String::new()
        } else {
            format!(" <span class=\"on\">on</span> <b>{}</b>", escape(key))
        };
        let until = ended.map_or_else(
            || "never ended".to_owned(),
            |at| format!("to {}", clock(at)),
        );
        let _ = writeln!(
            page,
            "<li class=\"{class}\"><span class=\"who\">{}</span>\
             <span class=\"track\"><i style=\"left:{from:.2}%;width:{:.2}%\"></i></span>\
             <span class=\"said\">{}{on} <span class=\"arrow\">→</span> <b>{}</b></span>\
             <span class=\"when\">{} {until}</span></li>",
            escape(client),
            to - from,
            escape(asked),
            escape(answered),
            clock(*began),
            class = class(*fate),
        );
    }
    *page += "</ol>\n";
    let _ = if same_key && !calls[0].key.is_empty() {
        write!(
            page,
            "<p class=\"hint\">All on key <b>{}</b>. ",
            escape(&calls[0].key)
        )
    } else {
        write!(page, "<p class=\"hint\">")
    };
    *page += "Time runs to the right, but not to scale. A bar that begins to the right of another \
              one's end began after that end.</p>\n";
    meanwhile(page, calls, faults);
    *page += "</section>\n";
}

/// Writes the faults that hit the cluster between the first of the calls and the last.
fn meanwhile(page: &mut String, calls: &[Operation], faults: &[Trouble]) {
    let from = calls
        .iter()
        .map(|call| call.began)
        .min()
        .unwrap_or_default();
    let ends = calls.iter().map(|call| call.ended.unwrap_or(call.began));
    let to = ends.max().unwrap_or_default();
    let hits =
        |fault: &&Trouble| fault.began <= to && fault.ended.is_none_or(|ended| ended >= from);
    let during: Vec<&Trouble> = faults.iter().filter(hits).collect();
    if during.is_empty() {
        return;
    }
    *page += "<p class=\"meanwhile\">Meanwhile:</p>\n<ul>\n";
    for fault in during.iter().take(MOST_FAULTS) {
        let _ = writeln!(page, "<li>{}</li>", escape(&fault.what));
    }
    if let Some(more) = during
        .len()
        .checked_sub(MOST_FAULTS)
        .filter(|more| *more > 0)
    {
        let _ = writeln!(page, "<li>and {more} more, see below</li>");
    }
    *page += "</ul>\n";
}

/// Returns where the bar of each call begins and ends, in percent. Only the order of the ends
/// counts, because calls may be microseconds long and hours apart.
fn bars(calls: &[Operation]) -> Vec<(f64, f64)> {
    // Much happens at the same virtual time. The order of the calls decides then.
    let mut ends: Vec<(Duration, usize, bool)> = Vec::new();
    for (i, call) in calls.iter().enumerate() {
        ends.push((call.began, i, false));
        // An unknown write may take effect at any later time.
        let is_open = matches!(call.fate, Fate::Unknown | Fate::Unfinished);
        let ended = call.ended.filter(|_| !is_open).unwrap_or(Duration::MAX);
        ends.push((ended, i, true));
    }
    ends.sort_unstable();
    let last = (ends.len() - 1) as f64;
    let mut bars = vec![(0.0, 100.0); calls.len()];
    for (position, (time, call, is_end)) in ends.into_iter().enumerate() {
        let percent = 100.0 * position as f64 / last;
        match is_end {
            false => bars[call].0 = percent,
            true if time < Duration::MAX => bars[call].1 = percent,
            true => {}
        }
    }
    bars
}
