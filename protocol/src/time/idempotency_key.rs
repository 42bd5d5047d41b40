//! Operation ids that an application chose (docs/protocol.md 2.1).

use super::{Millis, OpId, Times};
use crate::status::Status;

/// The error for an idempotency key that cannot name an operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "an idempotency key is a UUID of version 7, or an operation id of 26 characters: both contain \
     the time, which other keys lack"
)]
pub struct ParseKeyError;

/// Reads the operation id that an idempotency key names. The key is such an id, or a UUID of
/// version 7. Both begin with 48 bits of milliseconds, so the bits of the UUID are the id.
///
/// # Errors
/// Fails for keys that contain no time, such as random UUIDs.
pub fn parse_idempotency_key(text: &str) -> Result<OpId, ParseKeyError> {
    let id = text.parse().ok().or_else(|| id_in(text));
    id.filter(|id| !id.is_zero()).ok_or(ParseKeyError)
}

/// Reads a UUID with or without its hyphens, in braces, or as a URN.
fn id_in(text: &str) -> Option<OpId> {
    let text = crate::forms::unquote(text);
    let braced = text.strip_prefix('{').and_then(|t| t.strip_suffix('}'));
    let uuid = braced.or(text.strip_prefix("urn:uuid:")).unwrap_or(text);
    let is_uuid = uuid.bytes().enumerate().all(|(at, byte)| match at {
        8 | 13 | 18 | 23 if uuid.len() == 36 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    });
    if !is_uuid || ![32, 36].contains(&uuid.len()) {
        return None;
    }
    let bits = u128::from_str_radix(&uuid.replace('-', ""), 16).ok()?;
    Some(OpId::from_bits(bits)).filter(|it| it.is_uuid())
}

impl Times {
    /// The latest time that a node accepts in a stamp of a client. It could generate none after
    /// later ones.
    pub fn latest_accepted(&self, now: Millis) -> Millis {
        now + (self.max_clock_skew / 2).saturating_sub(self.redraw_window)
    }

    /// Checks an id that an application chose, at this time of the cluster.
    ///
    /// # Errors
    /// Returns the status with which nodes refuse the id: `CLOCK_SKEW` or `OP_EXPIRED`.
    pub fn check_chosen(&self, id: OpId, now: Millis) -> Result<(), Status> {
        if id.wall() > self.latest_accepted(now) {
            return Err(Status::ClockSkew);
        }
        if now.since(id.wall()) <= self.op_lifetime {
            Ok(())
        } else {
            Err(Status::OpExpired)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_and_uuids_of_version_7_are_taken_bit_by_bit() {
        // The example of RFC 9562.
        let uuid = "017F22E2-79B0-7CC3-98C4-DC0C0C07398F";
        let id = parse_idempotency_key(uuid).expect("valid");
        assert_eq!(id.to_bits(), 0x017F_22E2_79B0_7CC3_98C4_DC0C_0C07_398F);
        assert_eq!(id.wall(), Millis(0x017F_22E2_79B0));
        for same in [
            uuid.to_lowercase(),
            id.to_string(),
            uuid.replace('-', ""),
            format!("{{{uuid}}}\r\n"),
            format!("urn:uuid:{uuid}"),
        ] {
            assert_eq!(parse_idempotency_key(&same), Ok(id), "{same}");
        }
    }

    #[test]
    fn keys_without_a_time_are_refused() {
        for text in [
            "919108f7-52d1-4320-9bac-f847db4148a8",
            "00000000000000000000000000",
            "",
            "abc",
            "017F22E279B07CC398C4DC0C0C07398",
        ] {
            assert_eq!(parse_idempotency_key(text), Err(ParseKeyError), "{text}");
        }
    }

    #[test]
    fn an_id_is_good_for_two_minutes() {
        let now = Millis(1_000_000);
        let at = |millis| Times::default().check_chosen(OpId::new(Millis(millis), 0, 1), now);
        for good in [1_000_000, 1_004_000, 880_000] {
            assert_eq!(at(good), Ok(()));
        }
        assert_eq!(at(879_999), Err(Status::OpExpired));
        assert_eq!(at(1_005_000), Err(Status::ClockSkew));
    }
}
