//! The commands that read and write keys, and the options and file handling that they share.

pub(crate) mod batch;
pub(crate) mod collection;
pub(crate) mod delete;
pub(crate) mod edit;
pub(crate) mod export;
pub(crate) mod key;
pub(crate) mod receipt;
pub(crate) mod scan;
pub(crate) mod terms;
pub(crate) mod transact;
pub(crate) mod values;
pub(crate) mod watch;
