//! The tokens with which clients of the HTTP interface prove who they are.

use dunlin_client::{Client, Error, Status};
use dunlin_protocol::{Millis, Rights, S3Key, S3Seed, Tokens, Version};
use rand::TryRng;
use rand::rngs::SysRng;

use super::{AdminError, record};

/// Returns the cluster's time, by which tokens begin and expire.
pub async fn now(client: &Client) -> Result<Millis, AdminError> {
    record::confirmed_time(client, Tokens::KEY).await
}

/// Creates a token and returns its text, of which the cluster stores only a hash. With
/// [`Millis::NONE`] as `ends_at`, it never ends.
pub async fn create(
    client: &Client,
    name: &str,
    rights: &Rights,
    (now, ends_at): (Millis, Millis),
) -> Result<String, AdminError> {
    let secret = random()?;
    change(client, |tokens| {
        Ok(tokens.create(name, secret, rights.clone(), now, ends_at)?)
    })
    .await
}

/// Like [`create`], and also returns the token's S3 credentials.
pub async fn create_with_s3_key(
    client: &Client,
    name: &str,
    rights: &Rights,
    now: Millis,
    ends_at: Millis,
) -> Result<(String, S3Key), AdminError> {
    client.refresh_topology().await?;
    if client.cluster_version() < Version::S3 {
        return Err(Error::Refused {
            status: Status::InvalidArgument,
            message: "S3 keys need cluster version 3: run `dunlin upgrade finish`".to_owned(),
            counts: Default::default(),
        }
        .into());
    }
    let (first, secret) = (S3Seed::new(random()?).to_bytes(), random()?);
    let seed = record::change(client, S3Seed::KEY, |record| {
        let record = record.unwrap_or(&first);
        Ok((S3Seed::from_bytes(record)?, record.to_vec()))
    })
    .await?;
    change(client, |tokens| {
        let text = tokens.create(name, secret, rights.clone(), now, ends_at)?;
        Ok((text, seed.key_of(name, &tokens.0[name])))
    })
    .await
}

fn random() -> Result<[u8; 32], AdminError> {
    let mut secret = [0; 32];
    SysRng
        .try_fill_bytes(&mut secret)
        .map_err(|e| AdminError::Local(format!("the system has no random numbers: {e}")))?;
    Ok(secret)
}

/// Returns all stored tokens. Some of them may have expired.
pub async fn all(client: &Client) -> Result<Tokens, AdminError> {
    Ok(match client.in_keyspace("system").get(Tokens::KEY).await? {
        Some(found) => Tokens::from_bytes(&found.value)?,
        None => Tokens::default(),
    })
}

/// Returns the tokens that have not expired by `now`.
pub async fn list(client: &Client, now: Millis) -> Result<Tokens, AdminError> {
    let mut tokens = all(client).await?;
    tokens.0.retain(|_, token| !token.has_ended(now));
    Ok(tokens)
}

/// Revokes a token.
pub async fn revoke(client: &Client, name: &str) -> Result<(), AdminError> {
    change(client, |tokens| {
        let missing = || AdminError::NoToken(name.to_owned());
        tokens.0.remove(name).map(drop).ok_or_else(missing)
    })
    .await
}

/// Changes the record of the tokens. If another client changes it meanwhile, `edit` runs again.
async fn change<T: Send>(
    client: &Client,
    mut edit: impl FnMut(&mut Tokens) -> Result<T, AdminError> + Send,
) -> Result<T, AdminError> {
    record::change(client, Tokens::KEY, |record| {
        let tokens = record.map(Tokens::from_bytes).transpose()?;
        let mut tokens = tokens.unwrap_or_default();
        let made = edit(&mut tokens)?;
        Ok((made, tokens.to_bytes()?))
    })
    .await
}
