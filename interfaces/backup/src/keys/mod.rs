//! The keys of an encrypted target: [sets them up](setup), unlocks them, and changes their
//! [recipients](mod@recipients).
//!
//! Each recipient has its own key file, so no change needs a conditional write, and damage locks
//! out only one recipient. This part never replaces a data key, and deletes a key file only when
//! asked to remove its recipient.

mod identity;
mod recipients;
mod setup;

use std::collections::BTreeSet;

pub use self::identity::{Identity, Recipient};
pub(crate) use self::recipients::renew_key_files;
pub use self::recipients::{Recipients, add_recipient, recipients, remove_recipients};
pub use self::setup::encrypt;
use crate::error::Error;
use crate::format::{ChunkName, DataKey, KeyFile, KeyName, LeaseName, Name, RunName, SegmentName};
use crate::format::{Claim, Manifest};
use crate::store::Store;

/// Returns the store with the data key that one of the identities unwraps. It writes nothing.
///
/// # Errors
/// Fails with [`Error::NoRun`] if the target is empty, and with [`Error::Key`] if it is not
/// encrypted, or no identity fits.
pub async fn unlock(store: &Store, identities: &[Identity]) -> Result<Store, Error> {
    let names = key_files(store).await?;
    if names.is_empty() {
        return Err(Error::NoRun("there is no finished backup".to_owned()));
    }
    let ids = BTreeSet::from_iter(names.iter().map(|it| format!("keys/{}-*", it.key)));
    if ids.len() > 1 {
        return Err(Error::Key(format!(
            "several data keys are mixed here: move all but one of {} elsewhere. `dunlin backup verify` then names the key that the runs need",
            Vec::from_iter(ids).join(", ")
        )));
    }
    let mut message = "the identity is not a recipient of this backup".to_owned();
    for name in names {
        match unwrap_file(store, name, identities).await {
            Ok(Some(key)) => return Ok(store.with_key(key, name)),
            Ok(None) => {}
            Err(Error::Damaged(damage)) => {
                message = format!("the identity opens no intact key file, and {damage}");
            }
            Err(error) => return Err(error),
        }
    }
    Err(Error::Key(format!(
        "{message}. Use another identity, which can also add this one with `dunlin backup recipient add`"
    )))
}

async fn unwrap_file(
    store: &Store,
    name: KeyName,
    identities: &[Identity],
) -> Result<Option<DataKey>, Error> {
    let Some(file) = store.key_file(name).await? else {
        return Ok(None);
    };
    let key = identities
        .iter()
        .find_map(|it| it.unwrap_key(&file.wrapped));
    if let Some(key) = &key {
        file.recipient(name, key).map_err(|it| it.of(name.path()))?;
    }
    Ok(key)
}

/// Lists the key files. Returns none only if the target is empty.
async fn key_files(store: &Store) -> Result<Vec<KeyName>, Error> {
    let mut files = store.list::<KeyName>().await?;
    if files.is_empty()
        && let Some(refusal) = refusal(store).await?
    {
        // A first backup may have begun since the list.
        files = store.list().await?;
        if files.is_empty() {
            return Err(Error::Key(refusal.to_owned()));
        }
    }
    Ok(files.iter().map(|it| it.name).collect())
}

/// Returns why no identity can use a target without key files, or `None` if it is empty.
async fn refusal(store: &Store) -> Result<Option<&'static str>, Error> {
    // A run stores its manifest before it releases its lease, so this order misses none.
    let lease = store.list::<LeaseName>().await?.pop();
    let read = match (store.list::<RunName>().await?.pop(), lease) {
        (Some(run), _) => store.read::<Manifest>(run.name).await.map(drop),
        (None, Some(lease)) => store.read::<Claim>(lease.name).await.map(drop),
        (None, None) => {
            let has_files = !store.list::<SegmentName>().await?.is_empty()
                || !store.list::<ChunkName>().await?.is_empty();
            return Ok(has_files.then_some(
                "the target has leftovers in data/ or chunks/, and encrypted backups need an empty one",
            ));
        }
    };
    match read {
        Ok(()) => Ok(Some(
            "the target is not encrypted, so use it without --identity and DUNLIN_BACKUP_IDENTITY. Encrypted backups need a new folder or prefix",
        )),
        Err(Error::Key(_)) => Ok(Some(
            "the target is encrypted, but has lost its key files. Put back keys/ from a copy or an earlier version, or back up to a new target",
        )),
        Err(error) => Err(error),
    }
}

async fn put_key(store: &Store, key: &DataKey, recipient: &Recipient) -> Result<(), Error> {
    let text = recipient.to_string();
    let file = KeyFile::encode(key, &text, &recipient.wrap_key(key));
    store.put(KeyName::of(key, &text), file).await
}
