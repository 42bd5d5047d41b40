//! Reads and writes keys as CSV and JSON Lines (docs/import-export.md).
//!
//! A [`Reader`] turns a file into [`Row`]s, and a [`Writer`] turns rows into a file. Both block.
//! [`import`] and [`export`] run them on a thread of their own, and connect them to a cluster.
//! Nothing here opens a file or prints, and nothing holds a large value as a whole.

mod export;
mod format;
mod hex;
mod import;
mod read;
mod row;
mod spreadsheet;
mod writer;

pub use export::{ExportError, ExportOptions, Exported, export};
pub use format::Format;
pub use import::{Event, ImportError, ImportOptions, Imported, dry_run, import};
pub use read::{
    Encoding, Header, Item, KeyTemplate, MAX_ROW_LEN, ReadError, ReadOptions, Reader, Remark,
    TemplateError,
};
pub use row::{Expiry, Row};
pub use writer::Writer;
