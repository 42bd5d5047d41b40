//! [`Outgoing`]: encoded messages on their way to a stream.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use crate::version::Version;

/// Memory in bytes for the first small messages.
const CAPACITY: usize = 32 << 10;
/// More memory in bytes than this leaves with the message that needed it. Otherwise an idle stream
/// would keep it.
const MAX_CAPACITY: usize = 2 * CAPACITY;
/// Size in bytes of a message's small fields together, usually.
const SMALL_BYTES: usize = 4 << 10;

/// Encoded messages that wait to be sent. It shares the memory of large values with the messages
/// that they came from, and copies everything else.
#[derive(Debug, Default)]
pub struct Outgoing {
    /// What was cut off already.
    pieces: VecDeque<Bytes>,
    /// What follows the pieces.
    rest: BytesMut,
    /// The large values of the message that is being encoded, with their places in `rest`.
    large: Vec<(usize, Bytes)>,
    /// Whether a message is being encoded within [`frame`](Self::frame).
    is_framing: bool,
    version: Option<Version>,
    /// The number of bytes outside `rest`.
    shared_len: usize,
}

impl Outgoing {
    /// Lets further messages use the cheapest encoding that this version has. By default they use
    /// MessagePack, which all versions read.
    pub fn set_version(&mut self, version: Version) {
        self.version = Some(version);
    }

    pub(crate) fn is_compact(&self) -> bool {
        self.version >= Some(Version::COMPACT)
    }

    /// Whether a page of this length is compact. A longer one could have too many attributes.
    pub(crate) fn is_compact_page(&self, entries: usize) -> bool {
        self.version >= Some(Version::MERGING) && entries <= 64
    }

    /// Returns the number of bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.shared_len + self.rest.len()
    }

    /// Returns whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Appends a copy of some bytes.
    pub fn put(&mut self, bytes: &[u8]) {
        if bytes.len() >= SMALL_BYTES {
            // Otherwise, the next field would move the whole value to a larger place.
            self.rest.reserve(bytes.len() + SMALL_BYTES);
        }
        self.rest.extend_from_slice(bytes);
    }

    /// Appends a few bytes, without a call to `memcpy`.
    #[inline]
    pub(crate) fn put_array<const N: usize>(&mut self, bytes: [u8; N]) {
        self.rest.extend_from_slice(&bytes);
    }

    /// Appends a large value. Copies it only outside of a [`frame`](Self::frame).
    pub(crate) fn share(&mut self, value: Bytes) {
        if !self.is_framing {
            return self.put(&value);
        }
        self.shared_len += value.len();
        self.large.push((self.rest.len(), value));
    }

    /// Appends what `write` writes. `complete` gets its beginning, up to the first large value, and
    /// its length. If `complete` fails, everything is as it was before.
    pub(crate) fn frame<E>(
        &mut self,
        write: impl FnOnce(&mut Self),
        complete: impl FnOnce(&mut [u8], usize) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.rest.is_empty() && self.rest.capacity() < SMALL_BYTES {
            self.rest.reserve(CAPACITY);
        }
        let (start, len) = (self.rest.len(), self.len());
        self.is_framing = true;
        write(self);
        self.is_framing = false;
        let written = self.len() - len;
        let completed = complete(&mut self.rest[start..], written);
        if completed.is_err() {
            self.rest.truncate(start);
            self.large.clear();
            self.shared_len = len - start;
        }
        if !self.large.is_empty() || self.rest.capacity() > MAX_CAPACITY {
            self.cut_pieces();
        }
        completed
    }

    /// Moves large values, and what precedes them, to the pieces.
    fn cut_pieces(&mut self) {
        let len = self.len();
        let is_oversized = self.rest.capacity() > MAX_CAPACITY;
        let mut cut = 0;
        for (at, value) in self.large.drain(..) {
            let pieces = [self.rest.split_to(at - cut).freeze(), value];
            let pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
            self.pieces.extend(pieces);
            cut = at;
        }
        if is_oversized {
            let rest = std::mem::take(&mut self.rest).freeze();
            self.pieces
                .extend(Some(rest).filter(|rest| !rest.is_empty()));
        }
        self.shared_len = len - self.rest.len();
    }

    /// Takes the first bytes, at most `max`. Returns none only if there are none.
    pub fn take_first(&mut self, max: usize) -> Bytes {
        let first = match self.pieces.front_mut() {
            Some(piece) if piece.len() > max => piece.split_to(max),
            Some(_) => self.pieces.pop_front().unwrap_or_default(),
            None if self.rest.is_empty() => Bytes::new(),
            None => return self.rest.split_to(self.rest.len().min(max)).freeze(),
        };
        self.shared_len -= first.len();
        first
    }

    /// Takes the last `len` bytes.
    pub fn split_last(&mut self, len: usize) -> Self {
        let mut last = Self::default();
        let mut missing = len;
        if missing <= self.rest.len() {
            last.rest = self.rest.split_off(self.rest.len() - missing);
            return last;
        }
        last.rest = self.rest.split();
        missing -= last.rest.len();
        self.shared_len -= missing;
        last.shared_len = missing;
        while missing > 0 {
            let Some(mut piece) = self.pieces.pop_back() else {
                unreachable!("there are as many bytes as `len` says");
            };
            if piece.len() > missing {
                let end = piece.split_off(piece.len() - missing);
                self.pieces.push_back(std::mem::replace(&mut piece, end));
            }
            missing -= piece.len();
            last.pieces.push_front(piece);
        }
        last
    }

    /// Appends other messages.
    pub fn append(&mut self, mut other: Self) {
        if self.is_empty() {
            other.version = self.version;
            *self = other;
            return;
        }
        let len = self.len() + other.len();
        if !other.pieces.is_empty() {
            if !self.rest.is_empty() {
                self.pieces.push_back(self.rest.split().freeze());
            }
            self.pieces.append(&mut other.pieces);
        }
        self.rest.unsplit(other.rest);
        self.shared_len = len - self.rest.len();
    }

    /// Copies everything into one place.
    pub fn to_vec(&self) -> Vec<u8> {
        let pieces = self.pieces.iter().map(|piece| &piece[..]);
        pieces.chain([&self.rest[..]]).collect::<Vec<_>>().concat()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A frame of small parts and of large values.
    fn frame() -> impl Strategy<Value = Vec<(bool, Vec<u8>)>> {
        let len = prop_oneof![20 => 1usize..40, 1 => Just(MAX_CAPACITY)];
        let part = (any::<bool>(), any::<u8>(), len).prop_map(|(is_large, first, len)| {
            let bytes = (0..len).map(|at| first.wrapping_add(at as u8));
            (is_large, bytes.collect())
        });
        prop::collection::vec(part, 1..5)
    }

    fn write(out: &mut Outgoing, frame: &[(bool, Vec<u8>)], fits: bool) -> usize {
        let before = out.len();
        let write = |out: &mut Outgoing| {
            out.put(&[0]);
            for (is_large, part) in frame {
                if *is_large {
                    out.share(Bytes::copy_from_slice(part));
                } else {
                    out.put(part);
                }
            }
        };
        let written = out.frame(write, |start, len| {
            start[0] = len as u8;
            if fits { Ok(()) } else { Err(()) }
        });
        assert_eq!(written.is_ok(), fits);
        out.len() - before
    }

    #[test]
    fn the_memory_of_a_large_message_leaves_with_it() {
        for fits in [true, false] {
            let mut out = Outgoing::default();
            write(&mut out, &[(false, vec![7; 200 << 10])], fits);
            while !out.take_first(32 << 10).is_empty() {}
            assert!(!out.rest.try_reclaim(100 << 10), "{fits}");
        }
    }

    proptest! {
        #[test]
        fn nothing_changes_on_the_way(
            frames in prop::collection::vec((frame(), any::<bool>(), any::<bool>()), 1..8),
            max in 1usize..60,
        ) {
            let (mut out, mut large) = (Outgoing::default(), Outgoing::default());
            let (mut expected, mut expected_large) = (Vec::new(), Vec::new());
            for (frame, fits, moves) in &frames {
                let len = write(&mut out, frame, *fits);
                let mut bytes = vec![len as u8];
                bytes.extend(frame.iter().flat_map(|(_, part)| part));
                match (fits, moves) {
                    (false, _) => prop_assert_eq!(len, 0),
                    (true, true) => {
                        large.append(out.split_last(len));
                        expected_large.extend(bytes);
                    }
                    (true, false) => expected.extend(bytes),
                }
            }
            for (mut out, expected) in [(out, expected), (large, expected_large)] {
                prop_assert_eq!(&out.to_vec(), &expected);
                let (mut sent, max) = (Vec::new(), max.max(out.len() / 100));
                while !out.is_empty() {
                    let piece = out.take_first(max);
                    prop_assert!((1..=max).contains(&piece.len()));
                    sent.extend(piece);
                }
                prop_assert_eq!(sent, expected);
            }
        }
    }
}
