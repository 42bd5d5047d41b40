//! What a replica holds for one key, how it changes, and what several replicas show together
//! (docs/protocol.md, Part 1).
//!
//! - A [`Register`] is what a replica holds for a key. [`Register::decide`] is the rule of 1.3: it
//!   says what a request changes and what is answered. [`Register::apply`] makes the change, both
//!   when the request arrives and when the log is replayed.
//! - A [`View`] is what a replica shows of its register. [`combine`] finds the current record in
//!   the views of a quorum (P2), and [`judge_read`] judges a quorum read (1.6).
//!   [`covers`] tells whether a replica lacks the record of another one (2.6).
//! - A [`Survey`] is what a replica tells a collector. [`may_collect`] judges those of all replicas
//!   (1.10).
//!
//! Nothing here reads a clock or knows epochs. The replica refuses late requests and stale epochs
//! before it applies the rule.
//!
//! Models and explorations have shown that these rules are sound and needed. Change a rule only
//! with a new model or exploration.

mod collection;
mod combine;
mod reply;
mod request;
mod rule;
mod view;

pub use collection::{Survey, may_collect};
pub use combine::{Combination, Current, ReadJudgement, combine, covers, judge_read};
pub use reply::RegisterReply;
pub use request::RegisterRequest;
pub use rule::{Change, Decision, Held, Register};
pub use view::{PendingView, RecordView, View, Want};
