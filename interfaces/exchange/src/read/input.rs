//! [`Input`]: the bytes of a file, unpacked and converted to UTF-8, with their lines counted.

use std::io::{self, Cursor, ErrorKind, Read, Take};

use encoding_rs::{Decoder, DecoderResult, UTF_8, UTF_16BE, UTF_16LE};
use flate2::read::MultiGzDecoder;

use super::ReadError;
use super::gap::Gap;
use super::options::Encoding;

/// Number of bytes that are read at once.
const BLOCK_LEN: usize = 64 << 10;
/// Maximum number of bytes that are looked at to find out how a file was saved.
const HEAD_LEN: usize = 1 << 20;
/// Maximum number of consecutive bytes of gzip that decompress to nothing.
const MAX_PADDING_LEN: u64 = 1 << 20;
/// The byte order mark in UTF-8.
pub(super) const BOM: &[u8] = b"\xef\xbb\xbf";
/// The cause for a row with bytes that are not UTF-8.
pub(super) const NO_TEXT: &str = "it has bytes that are not text in this encoding. Save the file \
                                  as UTF-8, or name its encoding, as in --encoding windows-1252";
/// The cause for a row of a table with a zero byte.
pub(super) const ZERO_BYTE: &str = "it has a zero byte, so it is not text";

/// How files of other kinds begin, and what to say about them.
const FOREIGN: [(&[u8], &str); 9] = [
    (
        b"PK\x03\x04",
        "it is a workbook or a ZIP archive: save it as CSV, or unpack it",
    ),
    (b"\xd0\xcf\x11\xe0", "it is a workbook: save it as CSV"),
    (
        b"\x28\xb5\x2f\xfd",
        "it is compressed with zstd: pipe it in from `zstd -dc`",
    ),
    (
        b"\xfd7zXZ\0",
        "it is compressed with xz: pipe it in from `xz -dc`",
    ),
    (
        b"BZh91AY",
        "it is compressed with bzip2: pipe it in from `bzip2 -dc`",
    ),
    (
        b"PAR1\x15",
        "it is Parquet: convert it to CSV or JSON Lines",
    ),
    (b"SQLite f", "it is an SQLite database: export it as CSV"),
    (b"\xff\xfe\0\0", "it is UTF-32: save it as UTF-8"),
    (b"\0\0\xfe\xff", "it is UTF-32: save it as UTF-8"),
];

type Source = Box<dyn Read + Send>;

pub(super) struct Input {
    source: Source,
    /// The bytes from `at` to `end` were read and not yet consumed.
    buffer: Vec<u8>,
    at: usize,
    end: usize,
    has_ended: bool,
    /// The number of the line that the next byte is in.
    pub(super) line: u64,
    pub(super) gap: Gap,
}

/// Decompresses gzip. The decoder alone would read empty members and blocks for ever.
struct Unpacked(MultiGzDecoder<Take<Source>>);

/// Converts text to UTF-8. What is malformed stays invalid, so that its row is reported.
struct Decoded {
    source: Source,
    decoder: Decoder,
    text: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl Input {
    /// Reads bytes as they are, or as gzip has packed them.
    pub(super) fn of_bytes(source: impl Read + Send + 'static) -> io::Result<Self> {
        Ok(Self::new(unpack(Box::new(source))?))
    }

    /// Reads text. A byte order mark counts more than `named`.
    pub(super) fn of_text(
        source: impl Read + Send + 'static,
        named: Option<Encoding>,
    ) -> io::Result<Self> {
        let (magic, mut source) = peek(unpack(Box::new(source))?)?;
        if let Some((_, why)) = FOREIGN.iter().find(|(start, _)| magic.starts_with(start)) {
            return Err(io::Error::new(ErrorKind::InvalidData, *why));
        }
        let sniffed = match magic[..] {
            [1..=0x7f, 0, ..] => UTF_16LE,
            [0, 1..=0x7f, ..] => UTF_16BE,
            _ => UTF_8,
        };
        let unmarked = (named.map_or(sniffed, |named| named.0), 0);
        let (encoding, mark_len) = encoding_rs::Encoding::for_bom(&magic).unwrap_or(unmarked);
        source.read_exact(&mut [0; 3][..mark_len])?;
        if encoding != UTF_8 {
            source = Box::new(Decoded {
                source,
                decoder: encoding.new_decoder_without_bom_handling(),
                text: Cursor::default(),
                has_ended: false,
            });
        }
        Ok(Self::new(source))
    }

    /// Reads bytes that are at hand.
    pub(super) fn of_head(head: &[u8]) -> Self {
        Self {
            buffer: head.to_vec(),
            end: head.len(),
            has_ended: true,
            ..Self::new(Box::new(io::empty()))
        }
    }

    fn new(source: Source) -> Self {
        Self {
            source,
            buffer: Vec::new(),
            at: 0,
            end: 0,
            has_ended: false,
            line: 1,
            gap: Gap::default(),
        }
    }

    /// Returns the next bytes without consuming them. They are none only at the end.
    pub(super) fn some(&mut self) -> Result<&[u8], ReadError> {
        self.at_least(1)
    }

    /// Like [`some`](Self::some), with at least `len` bytes if the input has them.
    pub(super) fn at_least(&mut self, len: usize) -> Result<&[u8], ReadError> {
        while self.end - self.at < len && !self.has_ended {
            self.fill()
                .map_err(|error| ReadError::of(self.line, &error))?;
        }
        Ok(&self.buffer[self.at..self.end])
    }

    /// Returns the next byte without consuming it.
    pub(super) fn peek(&mut self) -> Result<Option<u8>, ReadError> {
        Ok(self.some()?.first().copied())
    }

    /// Consumes bytes, none of which ends a line.
    pub(super) fn consume(&mut self, len: usize) {
        self.at += len;
    }

    /// Makes `byte` the next one.
    pub(super) fn unread(&mut self, byte: u8) {
        self.buffer.insert(self.at, byte);
        self.end += 1;
    }

    /// Consumes `word` if it is next. Waits only for bytes that may still belong to it.
    pub(super) fn skip(&mut self, word: &[u8]) -> Result<bool, ReadError> {
        for (at, byte) in word.iter().enumerate() {
            if self.at_least(at + 1)?.get(at) != Some(byte) {
                return Ok(false);
            }
        }
        self.consume(word.len());
        Ok(true)
    }

    /// Consumes the line end of any system, and returns it. Returns `None` if none is next.
    pub(super) fn line_end(&mut self) -> Result<Option<&'static [u8]>, ReadError> {
        // The second one comes of a conversion that was made twice.
        for end in [&b"\n"[..], b"\r\r\n", b"\r\n", b"\r"] {
            if self.skip(end)? {
                self.line += 1;
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Counts a row that has no data. Fails after too many of them.
    pub(super) fn count_empty_row(&mut self) -> Result<(), ReadError> {
        self.gap.empty += 1;
        self.gap
            .check()
            .map_err(|why| ReadError::invalid(self.line, why))
    }

    /// Returns whether the rest of the input has been read.
    pub(super) fn is_at_hand(&self) -> bool {
        self.has_ended
    }

    /// Returns the first two bytes that are neither white space nor part of a byte order mark.
    pub(super) fn first_signs(&mut self) -> io::Result<Vec<u8>> {
        let is_sign = |byte: &&u8| !byte.is_ascii_whitespace() && !BOM.contains(byte);
        let head = self.head(2, |byte| is_sign(&byte))?;
        Ok(head.iter().filter(is_sign).take(2).copied().collect())
    }

    /// Reads ahead until `wanted` bytes count, the end or [`HEAD_LEN`]. Consumes nothing.
    pub(super) fn head(
        &mut self,
        wanted: usize,
        counts: impl Fn(&u8) -> bool,
    ) -> io::Result<&[u8]> {
        let (mut seen, mut found) = (0, 0);
        loop {
            let head = &self.buffer[self.at..self.end];
            found += head[seen..]
                .iter()
                .filter(|it| counts(it))
                .take(wanted)
                .count();
            seen = head.len();
            if self.has_ended || seen >= HEAD_LEN || found >= wanted {
                return Ok(&self.buffer[self.at..self.end]);
            }
            self.fill()?;
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        self.gap
            .check()
            .map_err(|why| io::Error::new(ErrorKind::InvalidData, why))?;
        if self.at > 0 {
            self.buffer.copy_within(self.at..self.end, 0);
            (self.at, self.end) = (0, self.end - self.at);
        }
        if self.buffer.len() < self.end + BLOCK_LEN / 2 {
            self.buffer.resize(self.end + BLOCK_LEN, 0);
        }
        match self.source.read(&mut self.buffer[self.end..]) {
            Ok(0) => self.has_ended = true,
            Ok(len) => {
                self.end += len;
                self.gap.bytes += len as u64;
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Returns the first bytes of a source, and the source with all its bytes.
fn peek(mut source: Source) -> io::Result<(Vec<u8>, Source)> {
    let mut magic = Vec::new();
    source.by_ref().take(8).read_to_end(&mut magic)?;
    Ok((magic.clone(), Box::new(Cursor::new(magic).chain(source))))
}

fn unpack(source: Source) -> io::Result<Source> {
    let (magic, source) = peek(source)?;
    Ok(if magic.starts_with(b"\x1f\x8b") {
        Box::new(Unpacked(MultiGzDecoder::new(source.take(MAX_PADDING_LEN))))
    } else {
        source
    })
}

impl Read for Unpacked {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.get_mut().set_limit(MAX_PADDING_LEN);
        let read = self.0.read(out);
        if self.0.get_ref().limit() == 0 && !matches!(read, Ok(1..)) {
            let why =
                "1 MiB of the gzip has no data, and so no rows. Check the program that writes it";
            return Err(io::Error::new(ErrorKind::InvalidData, why));
        }
        read
    }
}

impl Read for Decoded {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.text.position() == self.text.get_ref().len() as u64 && !self.has_ended {
            let (mut raw, mut piece) = ([0; 4 << 10], [0; 4 << 10]);
            let len = self.source.read(&mut raw)?;
            self.has_ended = len == 0;
            let (mut raw, mut text) = (&raw[..len], Vec::new());
            loop {
                let (result, read, written) =
                    self.decoder
                        .decode_to_utf8_without_replacement(raw, &mut piece, len == 0);
                text.extend_from_slice(&piece[..written]);
                raw = &raw[read..];
                match result {
                    DecoderResult::InputEmpty => break,
                    DecoderResult::OutputFull => {}
                    DecoderResult::Malformed(..) => text.push(0xff),
                }
            }
            self.text = Cursor::new(text);
        }
        self.text.read(out)
    }
}
