//! [`Expiry`]: when a certificate expires.

use std::fmt;
use std::time::Duration;

use dunlin_protocol::Millis;
use time::OffsetDateTime;

use super::fields;
use super::{TlsError, certificates};

/// The time at which a certificate expires. Displayed as a date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Expiry(OffsetDateTime);

impl Expiry {
    /// Operators are warned if a certificate expires within this time.
    pub const WARNING: Duration = Duration::from_secs(30 * 86_400);

    /// Reads the expiry of a certificate in DER.
    pub fn of_der(certificate: &[u8]) -> Result<Self, TlsError> {
        Ok(Self(fields::of_der(certificate)?.end))
    }

    /// Reads the expiry of the first certificate in a PEM text.
    pub fn of_pem(text: &str) -> Result<Self, TlsError> {
        Self::of_der(
            certificates(text, "certificate")?
                .first()
                .ok_or(TlsError::NoCertificate)?,
        )
    }

    /// The time in milliseconds.
    pub fn at(self) -> Millis {
        Millis(
            u64::try_from(self.0.unix_timestamp())
                .unwrap_or(0)
                .saturating_mul(1_000),
        )
    }

    /// Says when the certificate expires, as the rest of a sentence. Returns `None` if that is
    /// further away than [`WARNING`](Self::WARNING).
    pub fn warning(self, now: Millis) -> Option<String> {
        let left = self.at().since(now);
        match left.as_secs() / 86_400 {
            _ if left > Self::WARNING => None,
            _ if left.is_zero() => Some(format!("expired on {self}, and connections are refused")),
            0 => Some(format!("expires on {self}, within a day")),
            1 => Some(format!("expires on {self}, in 1 day")),
            days => Some(format!("expires on {self}, in {days} days")),
        }
    }
}

impl fmt::Display for Expiry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.date())
    }
}
