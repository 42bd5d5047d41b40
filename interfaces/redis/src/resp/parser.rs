//! `Parser`: cuts requests from a stream, and checks each length before its bytes are buffered.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};

use super::{inline, integer};

/// The memory that an argument takes beside its bytes.
pub(crate) const ARGUMENT_BYTES: usize = 64;
/// Redis's own limits. Anything longer is not this protocol.
const MAX_INLINE_LEN: usize = 64 << 10;
const MAX_BULK_LEN: i64 = 512 << 20;
const MAX_COUNT: i64 = i32::MAX as i64;
/// A marker, 20 characters and CRLF.
const MAX_HEADER_LEN: usize = 23;
/// Shorter requests are copied, so that a key which is kept does not pin the input buffer.
const COPIED_LEN: usize = 32 << 10;

/// The sizes above which a request is skipped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) argument_len: usize,
    /// This includes [`ARGUMENT_BYTES`] for each argument.
    pub(crate) request_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Parsed {
    /// A request with at least one argument.
    Request,
    /// More input is needed. The request takes at least this much memory.
    Incomplete(usize),
    /// The request exceeds the limits. The rest of it is discarded as it arrives.
    TooLarge,
}

/// Resumes where the input ended, so a request that trickles in is scanned only once.
#[derive(Default, Debug)]
pub(crate) struct Parser {
    /// The number of arguments that are still to come.
    missing: usize,
    /// How much of the input has been scanned.
    at: usize,
    spans: Vec<Range<usize>>,
    /// While a request is skipped: how many bytes of its current argument are left.
    skipping: Option<usize>,
}

impl Parser {
    /// Takes the next request from `input`. After an error, the connection has to be closed.
    pub(crate) fn next(
        &mut self,
        input: &mut BytesMut,
        limits: Limits,
        arguments: &mut Vec<Bytes>,
    ) -> Result<Parsed, &'static str> {
        arguments.clear();
        if !self.discard(input)? {
            return Ok(Parsed::Incomplete(0));
        }
        while self.missing == 0 {
            let has_line = match input.first() {
                None => false,
                Some(b'*') => self.begin_array(input)?,
                Some(_) => self.take_inline(input, arguments)?,
            };
            if !has_line {
                return Ok(Parsed::Incomplete(0));
            }
            if !arguments.is_empty() {
                let lens = arguments.iter().map(Bytes::len);
                let fits = lens.clone().all(|it| it <= limits.argument_len)
                    && lens.map(|it| it + ARGUMENT_BYTES).sum::<usize>() <= limits.request_bytes;
                return Ok(if fits {
                    Parsed::Request
                } else {
                    Parsed::TooLarge
                });
            }
        }
        let overhead = (self.spans.len() + self.missing).saturating_mul(ARGUMENT_BYTES);
        while self.missing > 0 {
            if overhead > limits.request_bytes {
                return Ok(self.skip(input));
            }
            let Some((len, header_len)) = bulk_header(&input[self.at..])? else {
                return Ok(Parsed::Incomplete(self.at + overhead));
            };
            let (start, end) = (self.at + header_len, self.at + header_len + len);
            if len > limits.argument_len || end + 2 + overhead > limits.request_bytes {
                return Ok(self.skip(input));
            }
            match input.get(end..end + 2) {
                None => return Ok(Parsed::Incomplete(end + 2 + overhead)),
                Some(b"\r\n") => self.spans.push(start..end),
                Some(_) => return Err("invalid CRLF in request"),
            }
            (self.at, self.missing) = (end + 2, self.missing - 1);
        }
        let request = self.take_scanned(input);
        arguments.extend(self.spans.drain(..).map(|it| request.slice(it)));
        self.spans.shrink_to(64);
        Ok(Parsed::Request)
    }

    /// Discards the incomplete request.
    pub(crate) fn skip(&mut self, input: &mut BytesMut) -> Parsed {
        self.take_scanned(input);
        (self.spans, self.skipping) = (Vec::new(), Some(0));
        Parsed::TooLarge
    }

    pub(crate) fn is_skipping(&self) -> bool {
        self.skipping.is_some()
    }

    fn take_scanned(&mut self, input: &mut BytesMut) -> Bytes {
        let len = std::mem::take(&mut self.at);
        if len > COPIED_LEN {
            let rest = BytesMut::from(&input[len..]);
            return std::mem::replace(input, rest).freeze();
        }
        let request = Bytes::copy_from_slice(&input[..len]);
        input.advance(len);
        request
    }

    /// Returns whether nothing of a skipped request is left.
    fn discard(&mut self, input: &mut BytesMut) -> Result<bool, &'static str> {
        while let Some(left) = &mut self.skipping {
            let len = input.len().min(*left);
            input.advance(len);
            *left -= len;
            if *left == 0 && self.missing == 0 {
                self.skipping = None;
            } else if let Some((len, header_len)) = bulk_header(input)? {
                (*left, self.missing) = (header_len + len + 2, self.missing - 1);
            } else {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn begin_array(&mut self, input: &mut BytesMut) -> Result<bool, &'static str> {
        match header(input) {
            Ok(None) => return Ok(false),
            Ok(Some((..=0, len))) => input.advance(len),
            Ok(Some((count @ 1..=MAX_COUNT, len))) => {
                (self.missing, self.at) = (count as usize, len)
            }
            _ => return Err("invalid multibulk length"),
        }
        Ok(true)
    }

    fn take_inline(
        &mut self,
        input: &mut BytesMut,
        words: &mut Vec<Bytes>,
    ) -> Result<bool, &'static str> {
        if input[0].is_ascii_control() && !input[0].is_ascii_whitespace() {
            return Err("this is not RESP, and this port does not expect a TLS handshake");
        }
        let end = input.len().min(MAX_INLINE_LEN);
        let Some(len) = input[self.at..end].iter().position(|it| *it == b'\n') else {
            self.at = end;
            return if end < MAX_INLINE_LEN {
                Ok(false)
            } else {
                Err("too big inline request")
            };
        };
        let len = std::mem::take(&mut self.at) + len;
        inline::split(&input[..len], words).ok_or("unbalanced quotes in request")?;
        input.advance(len + 1);
        // A web page can make a browser post commands to a loopback port.
        let is_http =
            |it: &Bytes| it.eq_ignore_ascii_case(b"post") || it.eq_ignore_ascii_case(b"host:");
        if words.first().is_some_and(is_http) {
            return Err("this port speaks the Redis protocol, not HTTP");
        }
        Ok(true)
    }
}

/// Returns the number in a line such as `*3`, and the length of the line.
fn header(input: &[u8]) -> Result<Option<(i64, usize)>, ()> {
    match input
        .iter()
        .take(MAX_HEADER_LEN)
        .position(|it| *it == b'\n')
    {
        Some(end) => {
            let number = input[1..end].strip_suffix(b"\r").and_then(integer);
            Ok(Some((number.ok_or(())?, end + 1)))
        }
        None if input.len() < MAX_HEADER_LEN => Ok(None),
        None => Err(()),
    }
}

fn bulk_header(input: &[u8]) -> Result<Option<(usize, usize)>, &'static str> {
    if input.first().is_some_and(|it| *it != b'$') {
        return Err("expected '$'");
    }
    match header(input) {
        Ok(None) => Ok(None),
        Ok(Some((len @ 0..=MAX_BULK_LEN, header_len))) => Ok(Some((len as usize, header_len))),
        _ => Err("invalid bulk length"),
    }
}
