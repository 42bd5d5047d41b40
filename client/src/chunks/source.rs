//! `Source`: where the bytes of a stored value come from.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, ReadBuf};

/// The size of the first buffer for a reader. Most values are small.
const FIRST_BYTES: usize = 16 << 10;

/// What is known of a value's length before it is read.
#[derive(Clone, Copy, Default)]
pub(crate) struct Length {
    /// The length by which limits are checked first.
    pub(crate) expected: Option<u64>,
    /// The length that the value must have.
    pub(crate) exact: Option<u64>,
}

impl Length {
    pub(crate) fn exactly(len: u64) -> Self {
        Self {
            expected: Some(len),
            exact: Some(len),
        }
    }
}

/// The bytes of a value, which are taken piece by piece.
pub(crate) enum Source<'a> {
    /// A value in memory. Its pieces are not copied.
    Memory(Bytes),
    Reader {
        reader: Pin<Box<dyn AsyncRead + Send + 'a>>,
        /// The piece that is being read, and the number of its bytes that are there.
        piece: BytesMut,
        filled: usize,
        /// Whether a whole piece was read before. Further ones get all their memory at once.
        is_large: bool,
    },
}

impl<'a> Source<'a> {
    pub(crate) fn reader(reader: impl AsyncRead + Send + 'a) -> Self {
        Self::Reader {
            reader: Box::pin(reader),
            piece: BytesMut::new(),
            filled: 0,
            is_large: false,
        }
    }

    /// Returns the next `len` bytes. Only the last piece is shorter, and it may be empty.
    pub(crate) fn poll_piece(
        &mut self,
        context: &mut Context<'_>,
        len: usize,
    ) -> Poll<io::Result<Bytes>> {
        let (reader, piece, filled, is_large) = match self {
            Self::Memory(value) => return Poll::Ready(Ok(value.split_to(len.min(value.len())))),
            Self::Reader {
                reader,
                piece,
                filled,
                is_large,
            } => (reader, piece, filled, is_large),
        };
        while *filled < len {
            if *filled == piece.len() {
                let least = if *is_large { len } else { FIRST_BYTES.min(len) };
                piece.resize((2 * *filled).clamp(least, len), 0);
            }
            let mut free = ReadBuf::new(&mut piece[*filled..]);
            ready!(reader.as_mut().poll_read(context, &mut free))?;
            match free.filled().len() {
                0 => break,
                read => *filled += read,
            }
        }
        *is_large = *filled == len;
        let mut full = std::mem::take(piece);
        full.truncate(std::mem::take(filled));
        Poll::Ready(Ok(full.freeze()))
    }
}
