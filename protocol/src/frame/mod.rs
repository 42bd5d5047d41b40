//! Frames: the format of messages on a stream. [`FrameHeader`] describes it.

pub(crate) mod outgoing;
pub(crate) mod trace_parent;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::frame::outgoing::Outgoing;
use crate::message::Opcode;
use crate::version::Version;

/// The header in front of every body. It has 16 bytes, and its numbers are little-endian:
///
/// | bytes | field |
/// |---|---|
/// | 0..4 | length of the body in bytes, at most [`MAX_BODY_LEN`] |
/// | 4..12 | request id, which the reply repeats |
/// | 12 | opcode |
/// | 13 | flags, written as 0; receivers ignore unknown ones |
/// | 14..16 | reserved, written as 0 and ignored |
///
/// There is no checksum, because QUIC authenticates every packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    body_len: u32,
    request_id: u64,
    opcode: u8,
}

/// Length of a header in bytes.
pub const HEADER_LEN: usize = 16;
/// Maximum length of a body in bytes. A view can carry a record and a proposal of 1 MiB each.
pub const MAX_BODY_LEN: usize = 4 << 20;

/// Frames above this size in bytes take the memory that they were read to with them. Otherwise an
/// idle stream would keep it.
const LARGE: usize = 16 << 10;
/// Maximum number of bytes that usually arrive together with the end of a frame.
const READ_AHEAD: usize = 32 << 10;

/// A message as it arrived, with its body still encoded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The kind of message.
    pub opcode: Opcode,
    /// The id of the request, or of the request that this answers.
    pub request_id: u64,
    /// The encoded message.
    pub body: Bytes,
}

/// A frame whose opcode the version of its connection does not have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("version {version} of the protocol has no request of the kind {opcode:#04x}")]
pub struct Unknown {
    /// The number of the opcode.
    pub opcode: u8,
    /// The id of the request.
    pub request_id: u64,
    /// The version of the connection.
    pub version: Version,
}

/// The error for bytes that are no frame. The rest of the stream cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The header announces more than [`MAX_BODY_LEN`].
    #[error("a frame of {len} bytes is larger than {MAX_BODY_LEN}")]
    TooLarge {
        /// The length that it announces.
        len: usize,
    },
    /// This version does not know the opcode.
    #[error("unknown opcode {0:#04x}")]
    Opcode(u8),
}

/// Appends a frame to `out`. `body` appends the encoded message.
///
/// # Errors
/// [`FrameError::TooLarge`]. `out` is then as it was before.
pub fn write_frame(
    out: &mut Outgoing,
    opcode: Opcode,
    request_id: u64,
    body: impl FnOnce(&mut Outgoing),
) -> Result<(), FrameError> {
    out.frame(
        |out| {
            out.put_array([0; HEADER_LEN]);
            body(out);
        },
        |frame, len| {
            let len = len - HEADER_LEN;
            if len > MAX_BODY_LEN {
                return Err(FrameError::TooLarge { len });
            }
            let mut header = &mut frame[..HEADER_LEN];
            header.put_u32_le(len as u32);
            header.put_u64_le(request_id);
            header.put_u8(opcode as u8);
            Ok(())
        },
    )
}

/// Returns the length of the first frame in `input`, with its header, or `None` if the header is
/// not complete yet.
#[inline]
pub fn frame_len(input: &[u8]) -> Result<Option<usize>, FrameError> {
    if input.len() < HEADER_LEN {
        return Ok(None);
    }
    match FrameHeader::parse(&input[..HEADER_LEN]).body_len as usize {
        len if len > MAX_BODY_LEN => Err(FrameError::TooLarge { len }),
        len => Ok(Some(HEADER_LEN + len)),
    }
}

/// Takes the first frame from `input`, or returns `None` if it is not complete yet. In that case
/// this reserves space for the rest, so a stream needs little more than [`MAX_BODY_LEN`] bytes of
/// memory.
pub fn read_frame(input: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let frame = read_frame_of(Version::NEWEST, input)?.transpose();
    frame.map_err(|unknown| FrameError::Opcode(unknown.opcode))
}

/// Like [`read_frame`], on a connection of this version. A frame that the version does not have is
/// taken, too, so that the next one can be read.
pub fn read_frame_of(
    version: Version,
    input: &mut BytesMut,
) -> Result<Option<Result<Frame, Unknown>>, FrameError> {
    let Some(len) = frame_len(input)? else {
        return Ok(None);
    };
    if input.len() < len {
        // Without space for the beginning of the next frame, that would move a large one.
        input.reserve(len - input.len() + READ_AHEAD.min(len));
        return Ok(None);
    }
    let header = FrameHeader::parse(&input[..HEADER_LEN]);
    let mut frame = if len > LARGE {
        let next = BytesMut::from(&input[len..]);
        std::mem::replace(input, next)
    } else {
        input.split_to(len)
    };
    frame.truncate(len);
    frame.advance(HEADER_LEN);
    let FrameHeader {
        opcode, request_id, ..
    } = header;
    Ok(Some(match Opcode::from_number(opcode) {
        Some(opcode) if opcode.since() <= version => Ok(Frame {
            opcode,
            request_id,
            body: frame.freeze(),
        }),
        _ => Err(Unknown {
            opcode,
            request_id,
            version,
        }),
    }))
}

impl FrameHeader {
    #[inline]
    fn parse(mut bytes: &[u8]) -> Self {
        Self {
            body_len: bytes.get_u32_le(),
            request_id: bytes.get_u64_le(),
            opcode: bytes.get_u8(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn frame(request_id: u64, body: &[u8]) -> Vec<u8> {
        let mut out = Outgoing::default();
        write_frame(&mut out, Opcode::PeerPing, request_id, |out| out.put(body)).expect("small");
        out.to_vec()
    }

    proptest! {
        #[test]
        fn frames_survive_any_cut(bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..200), 1..6), cut in 1usize..64) {
            let stream: Vec<u8> = bodies.iter().enumerate().flat_map(|(i, b)| frame(i as u64, b)).collect();
            let mut input = BytesMut::new();
            let mut read = Vec::new();
            for piece in stream.chunks(cut) {
                input.extend_from_slice(piece);
                while let Some(frame) = read_frame(&mut input).expect("whole") {
                    prop_assert_eq!(frame.request_id, read.len() as u64);
                    read.push(frame.body.to_vec());
                }
            }
            prop_assert_eq!(read, bodies);
        }

        #[test]
        fn garbage_never_panics(mut bytes in prop::collection::vec(any::<u8>(), 0..300).prop_map(|v| BytesMut::from(&v[..]))) {
            let _ = read_frame(&mut bytes);
        }
    }

    #[test]
    fn a_large_frame_is_not_moved_and_leaves_no_memory_behind() {
        let (large, next) = (frame(1, &[7; 300 << 10]), frame(2, b"next"));
        let mut input = BytesMut::from(&large[..1000]);
        assert_eq!(read_frame(&mut input), Ok(None));
        let start = input.as_ptr();
        input.extend_from_slice(&large[1000..]);
        input.extend_from_slice(&next);
        let mut read = || read_frame(&mut input).expect("valid").expect("whole").body;
        let body = read();
        assert_eq!(body, large[HEADER_LEN..]);
        assert_eq!(body.as_ptr(), start.wrapping_add(HEADER_LEN));
        assert_eq!(read(), next[HEADER_LEN..]);
        drop(body);
        assert!(!input.try_reclaim(100 << 10));
    }

    #[test]
    fn too_large_is_refused_on_both_sides() {
        let mut out = Outgoing::default();
        out.put(b"before");
        let body = vec![0; MAX_BODY_LEN + 1];
        let written = write_frame(&mut out, Opcode::PeerPing, 0, |out| out.put(&body));
        assert_eq!(
            written,
            Err(FrameError::TooLarge {
                len: MAX_BODY_LEN + 1
            })
        );
        assert_eq!(out.to_vec(), b"before");
        let mut input = BytesMut::from(&[0xff; HEADER_LEN][..]);
        assert!(matches!(
            read_frame(&mut input),
            Err(FrameError::TooLarge { .. })
        ));
    }
}
