//! [`Joiner`]: checks that the rows of a large value are all there, and in order.

use std::collections::VecDeque;

use dunlin_protocol::Key;

use super::fields::Piece;
use super::{Item, Remark, excerpt};
use crate::row::Row;

/// Values up to this length become whole rows, many of which can be stored at the same time.
const JOINED_LEN: u64 = 4 << 20;

#[derive(Default)]
pub(super) struct Joiner {
    open: Option<Open>,
    /// The key of a value that was reported. Its other parts are passed over.
    failed: Option<Key>,
    /// Notes that wait for the end of the open value.
    notes: Vec<Item>,
}

/// A value that lacks parts.
struct Open {
    line: u64,
    row: Row,
    /// Number of bytes that have come.
    len: u64,
    /// These bytes, if the value is joined.
    bytes: Vec<u8>,
}

impl Joiner {
    pub(super) fn piece(&mut self, line: u64, piece: Piece, items: &mut VecDeque<Item>) {
        let Piece { row, offset, .. } = piece;
        let is_next = |open: &Open| {
            (&open.row.key, open.row.value_len, open.len) == (&row.key, row.value_len, offset)
        };
        if offset == 0 || !self.open.as_ref().is_some_and(is_next) {
            self.abandon(items);
        }
        let is_joined = row.value_len <= JOINED_LEN;
        if offset == 0 {
            self.failed = None;
            if row.is_whole() {
                return items.push_back(Item::Row(line, row));
            }
            if !is_joined {
                items.push_back(Item::Row(line, row.clone()));
            }
            let (row, len, bytes) = (row.clone(), 0, Vec::new());
            self.open = Some(Open {
                line,
                row,
                len,
                bytes,
            });
        }
        let Some(open) = &mut self.open else {
            if self.failed.replace(row.key.clone()).as_ref() != Some(&row.key) {
                let why = format!("the value of {} lacks its beginning", shown(&row.key));
                items.push_back(Item::Bad(Remark::new(line, why)));
            }
            return;
        };
        open.len += row.value.len() as u64;
        if is_joined {
            open.bytes.extend_from_slice(&row.value);
        } else if offset > 0 {
            items.push_back(Item::Part(row.value));
        }
        if let Some(mut open) = self.open.take_if(|open| open.len == open.row.value_len) {
            if is_joined {
                open.bytes.shrink_to_fit();
                open.row.value = open.bytes.into();
                items.push_back(Item::Row(open.line, open.row));
            }
            items.extend(self.notes.drain(..));
        }
    }

    pub(super) fn bad(&mut self, remark: Remark, items: &mut VecDeque<Item>) {
        self.abandon(items);
        items.push_back(Item::Bad(remark));
    }

    pub(super) fn note(&mut self, remark: Remark, items: &mut VecDeque<Item>) {
        match self.open {
            Some(_) => self.notes.push(Item::Note(remark)),
            None => items.push_back(Item::Note(remark)),
        }
    }

    /// Reports the open value, if there is one.
    pub(super) fn abandon(&mut self, items: &mut VecDeque<Item>) {
        let Some(Open { line, row, len, .. }) = self.open.take() else {
            return;
        };
        let why = format!(
            "the value of {} ends after {len} of {} bytes. Its rows must follow each other",
            shown(&row.key),
            row.value_len
        );
        items.push_back(Item::Bad(Remark::new(line, why)));
        items.extend(self.notes.drain(..));
        self.failed = Some(row.key);
    }
}

fn shown(key: &Key) -> String {
    excerpt(&key.to_string())
}
