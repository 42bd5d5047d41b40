//! Recovery: opening a data directory and replaying its log.
//!
//! This runs once, before there is an engine. [`opening`] has the steps in order, and [`replay`]
//! tells torn writes from bit rot. It reports damage and marks partitions suspect. It never repairs
//! data, and never guesses what was lost.

pub(crate) mod attempts;
pub(crate) mod base;
pub(crate) mod contents;
pub(crate) mod files;
pub(crate) mod found;
pub(crate) mod fresh;
pub(crate) mod leftovers;
pub(crate) mod manifest;
pub(crate) mod opening;
pub(crate) mod replay;
pub(crate) mod report;
