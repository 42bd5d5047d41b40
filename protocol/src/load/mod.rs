//! Limits that keep queues short (`backlog`, `concurrency`), and the detection of slow nodes
//! (`outliers`).

pub(crate) mod backlog;
pub(crate) mod concurrency;
pub(crate) mod outliers;
