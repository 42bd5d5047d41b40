//! `IntoBytes`: what can be sent as a key or a value.

use std::borrow::Cow;

use bytes::Bytes;
use dunlin_protocol::Key;

use super::ValueError;

/// What can be sent as a key, a value or a bound of a scan: text, bytes, whole numbers, and
/// [`Json`](crate::Json).
///
/// Owned bytes are not copied, and borrowed ones are copied once. Numbers become decimal text,
/// which is what [`Client::increment`](crate::Client::increment) works on.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let (name, picture) = (String::from("ada"), vec![0xff, 0xd8]);
/// client.put(&name, "a borrowed key, and text").await?;
/// client.put(format!("{name}/picture"), picture).await?;
/// client.put("visits", 5).await?;
/// client.put([0, 1, 2], name.as_bytes()).await?;
/// # Ok(())
/// # }
/// ```
pub trait IntoBytes {
    /// Returns the bytes.
    ///
    /// # Errors
    /// Fails only for a [`Json`](crate::Json) that cannot be written. The request that uses it then
    /// fails, and nothing is sent.
    fn into_bytes(self) -> Result<Bytes, ValueError>;
}

/// Accepts references, too. The clone is cheap, or the bytes have to be copied anyway.
impl<T: IntoBytes + Clone> IntoBytes for &T {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        self.clone().into_bytes()
    }
}

impl IntoBytes for &str {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        self.as_bytes().into_bytes()
    }
}

impl IntoBytes for &[u8] {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        Ok(Bytes::copy_from_slice(self))
    }
}

impl<const N: usize> IntoBytes for [u8; N] {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        self.as_slice().into_bytes()
    }
}

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        Ok(self.into_owned().into())
    }
}

impl IntoBytes for Cow<'_, [u8]> {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        Ok(self.into_owned().into())
    }
}

impl IntoBytes for Key {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        Ok(self.to_bytes())
    }
}

macro_rules! owned {
    ($($type:ty)*) => {$(
        impl IntoBytes for $type {
            fn into_bytes(self) -> Result<Bytes, ValueError> {
                Ok(self.into())
            }
        }
    )*};
}

owned! { Bytes bytes::BytesMut Vec<u8> Box<[u8]> String }

macro_rules! numbers {
    ($($type:ty)*) => {$(
        impl IntoBytes for $type {
            fn into_bytes(self) -> Result<Bytes, ValueError> {
                Ok(self.to_string().into())
            }
        }
    )*};
}

numbers! { i8 i16 i32 i64 i128 isize u8 u16 u32 u64 u128 usize }

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(from: impl IntoBytes, expected: &[u8]) {
        assert_eq!(from.into_bytes().expect("bytes"), expected);
    }

    #[test]
    fn everything_sensible_is_taken() {
        let (text, bytes) = (String::from("a"), Bytes::from_static(b"a"));
        let (vec, key) = (vec![b'a'], Key::new("a").expect("a key"));
        let (literal, number) = (&"a", &u64::MAX);
        check("a", b"a");
        check(literal, b"a");
        check(&text, b"a");
        check(text.clone(), b"a");
        check(Cow::from("a"), b"a");
        check(Cow::from(&text), b"a");
        check(Cow::from(&vec), b"a");
        check(&bytes, b"a");
        check(bytes, b"a");
        check(&vec, b"a");
        check(&vec[..], b"a");
        check(vec, b"a");
        check(*b"a", b"a");
        check(b"a", b"a");
        check(&key, b"a");
        check(key, b"a");
        check(-5, b"-5");
        check(number, b"18446744073709551615");
    }

    #[test]
    fn owned_bytes_are_not_copied() {
        let vec = vec![b'a'; 100];
        let place = vec.as_ptr();
        let bytes = vec.into_bytes().expect("bytes");
        assert_eq!(bytes.as_ptr(), place);
        assert_eq!((&bytes).into_bytes().expect("bytes").as_ptr(), place);
        let text = String::from_utf8(vec![b'a'; 100]).expect("text");
        let place = text.as_ptr();
        assert_eq!(IntoBytes::into_bytes(text).expect("bytes").as_ptr(), place);
    }
}
