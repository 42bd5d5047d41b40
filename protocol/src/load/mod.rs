//! Limits that keep queues short, and the detection of slow nodes.

pub(crate) mod backlog;
pub(crate) mod concurrency;
pub(crate) mod outliers;
