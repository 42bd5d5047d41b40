//! `Json`: a value that is stored as JSON.

use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use dunlin_protocol::forms::decode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{FromBytes, IntoBytes, ValueError};

/// Stores what it contains as JSON. Read it with [`Get::json`](crate::Get::json).
///
/// ```no_run
/// use dunlin_client::Json;
///
/// #[derive(Default, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct Cart {
///     items: Vec<String>,
/// }
///
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// client.put("cart:7", Json(Cart::default())).await?;
/// client.update("cart:7", |cart: Option<Json<Cart>>| {
///     let mut cart = cart.unwrap_or_default();
///     cart.items.push("a pen".to_owned());
///     Some(cart)
/// }).await?;
/// let cart: Option<Cart> = client.get("cart:7").json().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Json<T>(
    /// The value.
    pub T,
);

impl<T> Deref for Json<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Json<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

impl<T: Serialize> IntoBytes for Json<T> {
    fn into_bytes(self) -> Result<Bytes, ValueError> {
        let written = serde_json::to_vec(&self.0);
        written
            .map(Bytes::from)
            .map_err(|error| ValueError::Unwritable(error.to_string()))
    }
}

impl<T: DeserializeOwned> FromBytes for Json<T> {
    fn from_bytes(bytes: &Bytes) -> Result<Self, ValueError> {
        let text = decode(bytes).map_err(|error| ValueError::Json(error.to_string()))?;
        let read = serde_json::from_slice(&text);
        read.map(Self)
            .map_err(|error| ValueError::Json(error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_round_trips_and_errors_are_told() {
        let bytes = Json(&[1, 2]).into_bytes().expect("JSON");
        assert_eq!(bytes, "[1,2]");
        assert_eq!(Json::from_bytes(&bytes), Ok(Json(vec![1, 2])));
        let saved = Bytes::from("\u{feff}[1, 2]\r\n");
        assert_eq!(Json::from_bytes(&saved), Ok(Json(vec![1, 2])));
        let wrong = Json::<String>::from_bytes(&bytes).expect_err("no string");
        assert!(wrong.to_string().contains("invalid type"), "{wrong}");
        let keys = std::collections::BTreeMap::from([((1, 2), 3)]);
        let wrong = Json(keys).into_bytes().expect_err("keys must be strings");
        assert!(matches!(wrong, ValueError::Unwritable(_)), "{wrong}");
    }
}
