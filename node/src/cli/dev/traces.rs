//! `--traces`: the collector of a dev cluster. Each node reads it from its configuration, so one
//! that is started by hand or joins has it, too.

use dunlin_node::config::TracingSection;

/// Returns a node's settings with the collector of this run, or without any.
pub(super) fn section(collector: Option<&String>, before: TracingSection) -> TracingSection {
    let default = TracingSection::default();
    let (endpoint, sample) = match collector {
        Some(url) => (url.clone(), "100%".to_owned()),
        None => (default.endpoint, default.sample),
    };
    TracingSection {
        endpoint,
        sample,
        ..before
    }
}
