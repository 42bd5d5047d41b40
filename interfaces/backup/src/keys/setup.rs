//! [`encrypt`]: gives an empty target its data key.
//!
//! Not all stores have conditional writes, so the order of steps picks one of several first
//! backups. Each stores a [marker](MarkerName), and then looks for other markers, leases, runs and
//! keys. A plain run stores its lease, and then looks for markers. So one of any two sees the
//! other, and withdraws.
//!
//! A marker that stays without a key is attributed to a crashed process. If the process was
//! only paused, the target gets two keys. Then it refuses new commands, and loses nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Identity, key_files, put_key, unlock};
use crate::error::Error;
use crate::format::seal::Sealed;
use crate::format::{Claim, DataKey, MarkerName, Name};
use crate::progress::Progress;
use crate::store::Store;

/// How long another process may take from its marker to its key.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum backoff after a collision.
const BACKOFF_MILLIS: u64 = 2_000;

/// Like [`unlock`], but first encrypts an empty target for these identities. `secret` then becomes
/// its data key, so it must come from a cryptographically secure generator.
///
/// # Errors
/// Fails with [`Error::Key`] if the target has plain runs, or no identity fits its key.
pub async fn encrypt(
    store: &Store,
    identities: &[Identity],
    secret: [u8; 32],
    progress: &Progress,
) -> Result<Store, Error> {
    if identities.is_empty() {
        return Err(Error::Invalid("encryption needs an identity".to_owned()));
    }
    let (key, mut seen, mut attempt) = (DataKey::new(secret), BTreeMap::new(), 0_u64);
    while key_files(store).await?.is_empty() {
        attempt += 1;
        let marker = MarkerName(u64::from_le_bytes(key.blind(&attempt.to_le_bytes())));
        let cipher = key.cipher(marker.path().as_ref());
        store.put(marker, Claim::default().encode(&cipher)).await?;
        let is_alone = is_alone(store, marker, &mut seen).await;
        if let Ok(true) = is_alone {
            for identity in identities {
                put_key(store, &key, &identity.recipient()).await?;
            }
            progress.note("the target is now encrypted, and nothing can be restored without an identity. Add a spare one with `dunlin backup recipient add`".to_owned());
            break;
        }
        store.delete(&[marker]).await?;
        is_alone?;
        if attempt == 1 {
            progress.note(format!(
                "waiting up to {TIMEOUT:?} for another backup that has begun to encrypt the target"
            ));
        }
        sleep(Duration::from_millis(marker.0 % BACKOFF_MILLIS)).await;
    }
    unlock(store, identities).await
}

/// Returns whether the target is still empty, and all other markers have timed out.
async fn is_alone(
    store: &Store,
    own: MarkerName,
    seen: &mut BTreeMap<MarkerName, Instant>,
) -> Result<bool, Error> {
    let mut rivals = store.list::<MarkerName>().await?;
    rivals.retain(|it| {
        it.name != own && seen.entry(it.name).or_insert_with(Instant::now).elapsed() < TIMEOUT
    });
    Ok(rivals.is_empty() && key_files(store).await?.is_empty())
}
