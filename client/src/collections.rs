//! `Map` and `Set`: the types of a merging keyspace (docs/protocol.md 2.14).

use std::time::Duration;

use bytes::Bytes;
use dunlin_protocol::{Canary, CollectionKind, Consistency, Key, KeyspaceId, Status, Version};

use crate::changes::WatchRequest;
use crate::client::Client;
use crate::error::Error;
use crate::request::{Get, ResponseFuture, Write};
use crate::scan::Scan;
use crate::scan::deletion::DeletePrefix;
use crate::value::IntoBytes;

/// A map in a [merging](crate::KeyspaceSettings::merging) keyspace. Every region can update it,
/// even in isolation. Different fields never conflict, and on one field the later write wins.
///
/// ```no_run
/// # async fn example(client: dunlin_client::Client) -> Result<(), dunlin_client::Error> {
/// let cart = client.in_keyspace("shop").map("cart:ada");
/// cart.put("pens", 3).await?;
/// cart.remove("ink").await?;
/// let mut items = cart.items();
/// while let Some(item) = items.next().await.transpose()? {
///     println!("{} {}", item.number()?, item.key);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Map {
    client: Client,
    prefix: Result<Bytes, Error>,
}

/// A set in a merging keyspace. It merges like a [`Map`] without values.
#[derive(Clone, Debug)]
pub struct Set(Map);

/// The request of [`Set::contains`]. Await it.
#[derive(Clone, Debug)]
#[must_use = "a request is sent when it is awaited"]
pub struct Contains(Get);

impl Client {
    /// Returns the map with this name. It is empty until it gets a field.
    pub fn map(&self, name: impl IntoBytes) -> Map {
        self.collection(CollectionKind::Map, name)
    }

    /// Returns the set with this name. A map can have the same name.
    pub fn set(&self, name: impl IntoBytes) -> Set {
        Set(self.collection(CollectionKind::Set, name))
    }

    /// Returns either type as a map. The values of a set are empty.
    #[doc(hidden)]
    pub fn collection(&self, kind: CollectionKind, name: impl IntoBytes) -> Map {
        let prefix = filled("the name of a map or set", name)
            .and_then(|it| Ok(Key::new(kind.prefix(&it))?.to_bytes()));
        Map {
            client: self.clone().requiring_merging(),
            prefix,
        }
    }

    /// Makes all requests fail unless the keyspace is merging.
    #[doc(hidden)]
    #[must_use]
    pub fn requiring_merging(mut self) -> Self {
        self.needs_merging = Some(true);
        self
    }

    /// Makes all requests fail if the keyspace is merging, as S3 and Redis need.
    #[doc(hidden)]
    #[must_use]
    pub fn refusing_merging(mut self) -> Self {
        self.needs_merging = Some(false);
        self
    }

    /// Returns whether a keyspace is merging in the client's topology.
    pub fn is_merging(&self, keyspace: KeyspaceId) -> bool {
        self.core.names().is_merging(keyspace)
    }

    /// Returns whether the client's keyspace supports [`Write::seen_version`].
    #[doc(hidden)]
    pub fn has_seen_versions(&self) -> bool {
        self.cluster_version() >= Version::PLAIN_WRITES
            && self.keyspace_id().is_some_and(|it| self.is_merging(it))
    }
}

fn filled(what: &str, bytes: impl IntoBytes) -> Result<Bytes, Error> {
    let bytes = Some(bytes.into_bytes()?).filter(|it| !it.is_empty());
    bytes
        .ok_or_else(|| Error::refused(Status::InvalidArgument, format!("{what} must not be empty")))
}

impl Map {
    /// Stores a value of up to 256 KiB in a field, which can have its own [TTL](Write::ttl).
    pub fn put(&self, field: impl IntoBytes, value: impl IntoBytes) -> Write {
        self.client
            .put(Bytes::new(), value)
            .with_key(self.key(field))
    }

    /// Reads a field.
    pub fn get(&self, field: impl IntoBytes) -> Get {
        self.client.get(Bytes::new()).with_key(self.key(field))
    }

    /// Removes a field. This overrides all earlier puts of the field, even unseen ones.
    pub fn remove(&self, field: impl IntoBytes) -> Write {
        self.client.delete(Bytes::new()).with_key(self.key(field))
    }

    /// Lists the fields in ascending order, a page at a time. The keys of the entries are the
    /// fields, and so are the scan's bounds.
    pub fn items(&self) -> Scan {
        self.client.scan().within(self.prefix.clone())
    }

    /// Lists the fields at the level of the deletes, and removes the versions that it saw. So a
    /// field that another region has added or updated meanwhile survives. Before cluster version 5,
    /// only an added one does. This is not atomic: repeat it after an error.
    pub fn delete(&self) -> DeletePrefix {
        let cut = if Canary::DeleteCrossesNames.is_planted() {
            "x/map/".len()
        } else {
            0
        };
        DeletePrefix::new(
            &self.client,
            self.prefix.clone().map(|it| it.slice(..it.len() - cut)),
        )
    }

    /// Watches the map. The keys of the events are the fields.
    pub fn watch(&self) -> WatchRequest {
        self.client
            .watch_prefix(Bytes::new())
            .within(self.prefix.clone())
    }

    fn key(&self, field: impl IntoBytes) -> Result<Bytes, Error> {
        let prefix = self.prefix.as_deref().map_err(Error::clone)?;
        Ok([prefix, &filled("a field or member", field)?]
            .concat()
            .into())
    }
}

impl Set {
    /// Adds a member, which can have its own [TTL](Write::ttl).
    pub fn add(&self, member: impl IntoBytes) -> Write {
        self.0.put(member, Bytes::new())
    }

    /// Asks whether the set has a member.
    pub fn contains(&self, member: impl IntoBytes) -> Contains {
        Contains(self.0.get(member))
    }

    /// Removes a member, like [`Map::remove`].
    pub fn remove(&self, member: impl IntoBytes) -> Write {
        self.0.remove(member)
    }

    /// Lists the members as keys, like [`Map::items`].
    pub fn items(&self) -> Scan {
        self.0.items()
    }

    /// Removes the members that it can see, like [`Map::delete`].
    pub fn delete(&self) -> DeletePrefix {
        self.0.delete()
    }

    /// Watches the set. The keys of the events are the members.
    pub fn watch(&self) -> WatchRequest {
        self.0.watch()
    }
}

impl Contains {
    /// Sets the consistency. The keyspace provides the default.
    pub fn consistency(self, consistency: impl Into<Option<Consistency>>) -> Self {
        Self(self.0.consistency(consistency))
    }

    /// Sets the time limit for all attempts.
    pub fn timeout(self, timeout: Duration) -> Self {
        Self(self.0.timeout(timeout))
    }
}

impl IntoFuture for Contains {
    type Output = Result<bool, Error>;
    type IntoFuture = ResponseFuture<bool>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { Ok(self.0.await?.is_some()) })
    }
}
