//! `FromBytes`: what a value can be read as.

use bytes::Bytes;
use dunlin_protocol::forms::trim;

use super::ValueError;

/// What [`Client::update`](crate::Client::update) can read a value as: text, bytes, whole numbers,
/// and [`Json`](crate::Json).
pub trait FromBytes: Sized {
    /// Reads a value.
    ///
    /// # Errors
    /// Fails if the value is not of this type.
    fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError>;
}

impl FromBytes for Bytes {
    fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError> {
        Ok(bytes.clone())
    }
}

impl FromBytes for Vec<u8> {
    fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError> {
        Ok(bytes.to_vec())
    }
}

impl FromBytes for String {
    fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError> {
        String::from_utf8(bytes.to_vec()).map_err(|_| ValueError::Text)
    }
}

macro_rules! numbers {
    ($($type:ident)*) => {$(
        impl FromBytes for $type {
            fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError> {
                let text = std::str::from_utf8(bytes).ok();
                let number = text.and_then(|text| trim(text).parse().ok());
                number.ok_or(ValueError::Number(stringify!($type)))
            }
        }
    )*};
}

numbers! { i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize }

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_or_refused() {
        let bytes = Bytes::from_static(b"-12");
        assert_eq!(i64::from_bytes(&bytes), Ok(-12));
        assert_eq!(u8::from_bytes(&bytes), Err(ValueError::Number("u8")));
        assert_eq!(String::from_bytes(&bytes), Ok("-12".to_owned()));
        assert_eq!(u8::from_bytes(&Bytes::from_static(b"12\r\n")), Ok(12));
        let bytes = Bytes::from_static(b"\xff");
        assert_eq!(i64::from_bytes(&bytes), Err(ValueError::Number("i64")));
        assert_eq!(String::from_bytes(&bytes), Err(ValueError::Text));
        assert_eq!(Vec::from_bytes(&bytes), Ok(vec![0xff]));
    }
}
