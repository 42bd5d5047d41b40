//! `Float`: the numbers of `INCRBYFLOAT`.
//!
//! Redis adds C's `long double` and prints 17 decimals, so 0.1 and 0.2 make 0.3. An `f64` would
//! show its rounding error, and lose integers above 2^53. So sums below 10^21 use fixed-point
//! decimals.

use bytes::Bytes;

use crate::resp::Reply;

pub(super) const INVALID: Reply = Reply::error("ERR value is not a valid float");
const DECIMALS: usize = 17;
const ONE: u128 = 10_u128.pow(DECIMALS as u32);
/// As in Redis.
const MAX_LEN: usize = 5 << 10;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Float {
    binary: f64,
    fixed: Option<i128>,
}

impl Float {
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let text = str::from_utf8(Some(text).filter(|it| it.len() < MAX_LEN)?).ok()?;
        let binary = text.parse().ok().filter(|it: &f64| !it.is_nan())?;
        let fixed = fixed(text)
            .or_else(|| fixed(&binary.to_string()))
            .or_else(|| fixed(&format!("{binary:.DECIMALS$}")));
        Some(Self { binary, fixed })
    }

    pub(super) fn is_finite(self) -> bool {
        self.binary.is_finite()
    }

    /// Returns the sum as text.
    pub(super) fn plus(self, other: Self) -> Result<Bytes, Reply> {
        if let Some(sum) = self
            .fixed
            .zip(other.fixed)
            .and_then(|(a, b)| a.checked_add(b))
        {
            let (sign, size) = (if sum < 0 { "-" } else { "" }, sum.unsigned_abs());
            let text = format!("{sign}{}.{:0DECIMALS$}", size / ONE, size % ONE);
            return Ok(text
                .trim_end_matches('0')
                .trim_end_matches('.')
                .to_owned()
                .into());
        }
        match self.binary + other.binary {
            sum if sum.is_finite() => Ok(sum.to_string().into()),
            _ => Err(Reply::error("ERR increment would produce NaN or Infinity")),
        }
    }
}

fn fixed(text: &str) -> Option<i128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    (fraction.len() <= DECIMALS).then(|| format!("{whole}{fraction:0<DECIMALS$}").parse().ok())?
}
