//! What has changed in a keyspace: watches, and passes for backups (docs/protocol.md 2.11).
//!
//! Both follow one replica of each partition. `token.rs` says how far a reader is, `groups.rs`
//! keeps that for all partitions and chooses the replicas, and `feed/` asks them. `sources.rs`
//! remembers whose writes the reader holds, and `outline.rs` keeps tokens short.

mod feed;
mod groups;
mod outline;
mod pass;
mod sources;
mod token;
mod watch;

pub use pass::{ChangePage, Changed, Changes};
pub use token::{ChangeToken, ParseTokenError};
pub use watch::{Watch, WatchEvent, WatchRequest};
