//! Bytes as hexadecimal digits, as the command line prints them in JSON.

const DIGITS: &[u8; 16] = b"0123456789abcdef";

pub(crate) fn encode(bytes: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + 2 * bytes.len(), 0);
    for (pair, byte) in out[start..].as_chunks_mut().0.iter_mut().zip(bytes) {
        *pair = [
            DIGITS[usize::from(byte >> 4)],
            DIGITS[usize::from(byte & 15)],
        ];
    }
}

/// Returns `None` unless `text` is pairs of digits, in either case.
pub(crate) fn decode(text: &str) -> Option<Vec<u8>> {
    /// The value of each digit, and 255 for other bytes.
    static VALUES: [u8; 256] = {
        let (mut values, mut value) = ([255; 256], 0);
        while value < DIGITS.len() {
            values[DIGITS[value] as usize] = value as u8;
            values[DIGITS[value].to_ascii_uppercase() as usize] = value as u8;
            value += 1;
        }
        values
    };
    let (pairs, rest) = text.as_bytes().as_chunks();
    let (mut bytes, mut seen) = (vec![0; pairs.len()], 0);
    for (byte, [high, low]) in bytes.iter_mut().zip(pairs) {
        let (high, low) = (VALUES[*high as usize], VALUES[*low as usize]);
        seen |= high | low;
        *byte = (high << 4) | low;
    }
    (rest.is_empty() && seen < 16).then_some(bytes)
}
