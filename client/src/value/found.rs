//! `Found` and `Entry`: the values that reads and scans bring.

use bytes::Bytes;
use dunlin_protocol::message::EntryView;
use dunlin_protocol::{Attributes, Content, Key, Millis, Outcome, Stamp};

use crate::value::{FromBytes, ValueError};

/// The value of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Found {
    /// The value. Empty after [`Get::head_only`](crate::Get::head_only).
    pub value: Bytes,
    /// Attributes of the value. Empty after [`Get::head_only`](crate::Get::head_only).
    pub attributes: Attributes,
    /// Version of the key, for conditions.
    pub version: Stamp,
    /// When the value expires, by the cluster's time. [`Millis::NONE`] if it never does.
    pub expires_at: Millis,
}

/// A key with its value.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Entry {
    /// The key.
    pub key: Key,
    /// The value. Empty after [`Scan::keys_only`](crate::Scan::keys_only), and if the value is so
    /// large that it is stored in chunks. Read such a value by its key.
    pub value: Bytes,
    /// Attributes of the value. Empty after [`Scan::keys_only`](crate::Scan::keys_only).
    pub attributes: Attributes,
    /// Length of the value in bytes.
    pub value_len: u64,
    /// Version of the key.
    pub version: Stamp,
    /// When the value expires, by the cluster's time. [`Millis::NONE`] if it never does.
    pub expires_at: Millis,
}

impl Found {
    /// Returns what an outcome shows. Returns `None` if the key has no value, and for a value in
    /// chunks, which a [`Download`](crate::Download) brings.
    pub(crate) fn of(outcome: Outcome) -> Option<Self> {
        let (value, attributes) = match outcome.content {
            Some(Content::Value(value, attributes)) => (value, attributes),
            Some(Content::Tombstone | Content::Chunked(..)) => return None,
            None => Default::default(),
        };
        Some(Self {
            value,
            attributes,
            version: outcome.version,
            expires_at: outcome.expires_at,
        })
    }
}

impl From<EntryView> for Entry {
    fn from(view: EntryView) -> Self {
        let (value, attributes) = match view.content {
            Some(Content::Value(value, attributes)) => (value, attributes),
            Some(Content::Chunked(_, attributes)) => (Bytes::new(), attributes),
            Some(Content::Tombstone) | None => Default::default(),
        };
        Self {
            key: view.key,
            value,
            attributes,
            value_len: view.value_len,
            version: view.version,
            expires_at: view.expires_at,
        }
    }
}

impl Found {
    fn whole(&self) -> Result<&Bytes, ValueError> {
        Ok(&self.value)
    }
}

impl Entry {
    /// Whether the key has no value, and is listed only so that its delete is repeated.
    #[doc(hidden)]
    pub fn is_deleted(&self) -> bool {
        self.expires_at == dunlin_protocol::message::EntryView::DELETED
    }

    /// Returns whether the scan brought the value. It leaves out values that are stored in chunks,
    /// and all of them after [`Scan::keys_only`](crate::Scan::keys_only).
    pub fn has_value(&self) -> bool {
        self.value.len() as u64 == self.value_len
    }

    fn whole(&self) -> Result<&Bytes, ValueError> {
        if self.has_value() {
            Ok(&self.value)
        } else {
            Err(ValueError::NotBrought)
        }
    }
}

macro_rules! typed_values {
    ($($type:ident)*) => {$(
        impl $type {
            /// Returns the value as text.
            ///
            /// # Errors
            /// Fails if the value is not UTF-8.
            pub fn text(&self) -> Result<&str, ValueError> {
                std::str::from_utf8(self.whole()?).map_err(|_| ValueError::Text)
            }

            /// Returns the value as a number, as [`Client::increment`](crate::Client::increment)
            /// stores it.
            ///
            /// # Errors
            /// Fails if the value is not the decimal text of a 64-bit number.
            pub fn number(&self) -> Result<i64, ValueError> {
                i64::from_bytes(self.whole()?)
            }

            /// Reads the value as JSON.
            ///
            /// # Errors
            /// Fails if the value is not JSON, or not that of a `T`.
            #[cfg(feature = "json")]
            pub fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T, ValueError> {
                crate::value::Json::from_bytes(self.whole()?).map(|json| json.0)
            }
        }
    )*};
}

typed_values! { Found Entry }
