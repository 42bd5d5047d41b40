//! Lists, adds and removes the recipients of an unlocked store.

use super::{Recipient, put_key};
use crate::error::{Damage, Error};
use crate::format::{KeyFile, KeyName, Name};
use crate::store::{Store, Unlocked};

/// Those who can unlock a target.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct Recipients {
    /// The public keys whose key files are intact, in order.
    pub intact: Vec<String>,
    /// The one whose identity has unlocked the store.
    pub own: Option<String>,
    /// The other key files.
    pub damaged: Vec<Damage>,
}

/// Reads and authenticates all key files.
///
/// # Errors
/// Fails if the store does, or is not unlocked.
pub async fn recipients(store: &Store) -> Result<Recipients, Error> {
    let (Unlocked { key, file: own }, mut found) = (unlocked(store).await?, Recipients::default());
    for name in store.list::<KeyName>().await?.iter().map(|it| it.name) {
        let Some(file) = store.key_file(name).await.transpose() else {
            continue;
        };
        match file.and_then(|it| it.recipient(name, key).map_err(|it| it.of(name.path()))) {
            Ok(recipient) => {
                if name == *own {
                    found.own = Some(recipient.clone());
                }
                found.intact.push(recipient);
            }
            Err(Error::Damaged(damage)) => found.damaged.push(damage),
            Err(error) => return Err(error),
        }
    }
    found.intact.sort();
    Ok(found)
}

/// Wraps the data key for a recipient, which opens all earlier and later runs to it. This also
/// repairs its key file.
///
/// # Errors
/// Fails if the store does, or is not unlocked.
pub async fn add_recipient(store: &Store, recipient: &Recipient) -> Result<(), Error> {
    put_key(store, &unlocked(store).await?.key, recipient).await
}

/// Uploads the intact key files again, since the retention of Object Lock counts from the upload.
pub(crate) async fn renew_key_files(store: &Store) -> Result<(), Error> {
    let Some(Unlocked { key, .. }) = store.unlocked.as_deref().filter(|_| store.folder.is_none())
    else {
        return Ok(());
    };
    for name in store.list::<KeyName>().await?.iter().map(|it| it.name) {
        let is_intact = |bytes: &[u8]| {
            KeyFile::decode(name, bytes).is_ok_and(|it| it.recipient(name, key).is_ok())
        };
        store.upload_again(name, is_intact).await?;
    }
    Ok(())
}

/// Deletes the key files of recipients. The data key stays the same, so whoever has kept it, or one
/// of these files, can still read all runs.
///
/// # Errors
/// Removes nothing if one of them is no recipient, or has unlocked the store. So an identity that
/// is known to work always remains.
pub async fn remove_recipients(store: &Store, recipients: &[Recipient]) -> Result<(), Error> {
    let (Unlocked { key, file: own }, mut names) = (unlocked(store).await?, Vec::new());
    for recipient in recipients {
        let name = KeyName::of(key, &recipient.to_string());
        if name == *own {
            return Err(Error::Invalid(format!(
                "{recipient} belongs to the identity in use. To remove it, use only an identity that stays"
            )));
        }
        if !store.exists(&name.path()).await? {
            return Err(Error::NoRun(format!(
                "{recipient} is not a recipient. `dunlin backup recipient list` shows them all"
            )));
        }
        names.push(name);
    }
    store.delete(&names).await?;
    // Two recipients that remove each other at once must not leave the target without a key.
    if let Err(error) = store.check_key().await {
        for recipient in recipients {
            put_key(store, key, recipient).await?;
        }
        return Err(error);
    }
    store.sync_deletes().await
}

async fn unlocked(store: &Store) -> Result<&Unlocked, Error> {
    store.check_key().await?;
    let plain = || Error::Key("the target is not encrypted, so it has no recipients".to_owned());
    store.unlocked.as_deref().ok_or_else(plain)
}
