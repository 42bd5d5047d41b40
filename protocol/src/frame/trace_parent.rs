//! [`TraceParent`]: the place of a request in a distributed trace.

use std::fmt;
use std::num::{NonZeroU64, NonZeroU128};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The span on whose behalf a request is sent. As text, it is the header `traceparent` of W3C Trace
/// Context.
///
/// ```
/// # use dunlin_protocol::TraceParent;
/// let header = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
/// let parent: TraceParent = header.parse()?;
/// assert!(parent.is_sampled());
/// assert_eq!(parent.to_string(), header);
/// # Ok::<_, dunlin_protocol::ParseTraceError>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TraceParent {
    trace: NonZeroU128,
    span: NonZeroU64,
    is_sampled: bool,
}

/// The error for text that is no `traceparent`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a traceparent is `00-TRACE-SPAN-FLAGS`, with 32, 16 and 2 lower-case hexadecimal digits, and neither id is zero"
)]
#[non_exhaustive]
pub struct ParseTraceError;

impl TraceParent {
    /// Returns `None` if an id is zero, which stands for "no trace". Ids that come as bytes are
    /// big-endian.
    pub fn new(trace_id: u128, span_id: u64, is_sampled: bool) -> Option<Self> {
        Some(Self {
            trace: NonZeroU128::new(trace_id)?,
            span: NonZeroU64::new(span_id)?,
            is_sampled,
        })
    }

    /// The id of the trace.
    pub fn trace_id(self) -> u128 {
        self.trace.get()
    }

    /// The id of the span.
    pub fn span_id(self) -> u64 {
        self.span.get()
    }

    /// Whether the sender records the trace.
    pub fn is_sampled(self) -> bool {
        self.is_sampled
    }
}

impl FromStr for TraceParent {
    type Err = ParseTraceError;

    fn from_str(text: &str) -> Result<Self, ParseTraceError> {
        let mut parts = text.trim_ascii().split('-');
        let mut hex = |digits: usize| {
            let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let part = parts.next().filter(|part| part.len() == digits);
            let part = part.filter(|part| part.bytes().all(is_digit));
            (part.and_then(|part| u128::from_str_radix(part, 16).ok())).ok_or(ParseTraceError)
        };
        let (version, trace, span, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Later versions may add parts.
        if version == 0xff || version == 0 && parts.next().is_some() {
            return Err(ParseTraceError);
        }
        Self::new(trace, span as u64, flags & 1 == 1).ok_or(ParseTraceError)
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled);
        write!(f, "00-{:032x}-{:016x}-{flags:02x}", self.trace, self.span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_read_as_the_standard_says() {
        let (trace, span) = ("0000000000000000000000000000000a", "000000000000000b");
        let read = |text: &str| {
            let text = text.replace('T', trace).replace('S', span);
            text.parse::<TraceParent>().ok()
        };
        for (text, is_sampled) in [
            ("00-T-S-01", true),
            (" 00-T-S-00\t", false),
            ("00-T-S-03", true),
            ("00-T-S-02", false),
            ("cc-T-S-01-more", true),
        ] {
            assert_eq!(read(text), TraceParent::new(10, 11, is_sampled), "{text}");
        }
        for wrong in [
            "",
            "00-T-S",
            "00-T-S-1",
            "00-T-S-+1",
            "00-T-S-0A",
            "00-S-T-01",
            "00-T-S-01-more",
            "ff-T-S-01",
            "00-T-0000000000000000-01",
            "00-00000000000000000000000000000000-S-01",
            "00-T-S-é",
        ] {
            assert_eq!(read(wrong), None, "{wrong}");
        }
    }
}
