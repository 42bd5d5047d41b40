//! `dunlin token`: the tokens with which clients of the HTTP interface prove who they are.

use std::time::Duration;

use dunlin_client::Client;
use dunlin_node::admin::tokens;
use dunlin_protocol::{Millis, Rights};
use serde_json::{Map, Value, json};
use time::OffsetDateTime;

use super::rights::{RawRights, note_unknown_keyspaces};
use crate::cli::context::with_client;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, done, say};

/// Create, list and revoke the tokens of HTTP, S3 and Redis clients
///
/// An HTTP client sends its token with each request, in the header `Authorization: Bearer TOKEN`.
/// All nodes accept it.
///
/// These commands need a cluster admin's certificate.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin token create shop --write default
  dunlin token create report --read default --read logs --ttl 90d
  dunlin token create prometheus        Only for cluster status and metrics
  dunlin token create etl --write lake --s3
  dunlin token list
  dunlin token revoke shop")]
pub(crate) struct RawToken {
    #[command(subcommand)]
    task: RawTask,
}

#[derive(clap::Subcommand, Debug)]
enum RawTask {
    /// Create a token and print it once. The cluster stores only its hash
    Create {
        /// Name of the token: letters, digits and hyphens
        name: String,
        #[command(flatten)]
        rights: RawRights,
        /// Time until the token expires, such as 12h or 90d [default: never]
        #[arg(long, value_name = "TIME")]
        ttl: Option<String>,
        /// Also print an S3 access key and secret key, with the same rights and expiry
        #[arg(long)]
        s3: bool,
    },
    /// List the tokens with their rights
    List,
    /// Revoke a token
    ///
    /// Nodes reject it within 5 seconds. During an outage, a node may accept it for another hour,
    /// and an isolated region until it reconnects.
    Revoke {
        /// Name of the token
        name: String,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Token {
    Create {
        name: String,
        rights: Rights,
        ttl: Option<Duration>,
        s3: bool,
    },
    List,
    Revoke {
        name: String,
    },
}

impl TryFrom<RawToken> for Token {
    type Error = Failure;

    fn try_from(raw: RawToken) -> Result<Self, Failure> {
        Ok(match raw.task {
            RawTask::Create {
                name,
                rights,
                ttl,
                s3,
            } => Self::Create {
                name,
                rights: rights.try_into()?,
                ttl: crate::cli::syntax::command::ttl(ttl)?.filter(|ttl| !ttl.is_zero()),
                s3,
            },
            RawTask::List => Self::List,
            RawTask::Revoke { name } => Self::Revoke { name },
        })
    }
}

pub(crate) async fn run(common: &Common, token: Token, output: &mut Output) -> Result<(), Failure> {
    with_client(common, async |client| {
        let now = tokens::now(client).await?;
        match token {
            Token::Create {
                name,
                rights,
                ttl,
                s3,
            } => create(client, &name, rights, now, ttl, s3, output).await,
            Token::List => list(client, now, output).await,
            Token::Revoke { name } => revoke(client, &name, output).await,
        }
    })
    .await
}

async fn create(
    client: &Client,
    name: &str,
    rights: Rights,
    now: Millis,
    ttl: Option<Duration>,
    has_s3_key: bool,
    output: &mut Output,
) -> Result<(), Failure> {
    let ends_at = ttl.map_or(Millis::NONE, |ttl| now + ttl);
    let (text, key) = if has_s3_key {
        let (text, key) = tokens::create_with_s3_key(client, name, &rights, now, ends_at).await?;
        (text, Some(key))
    } else {
        (
            tokens::create(client, name, &rights, (now, ends_at)).await?,
            None,
        )
    };
    note_unknown_keyspaces(client, &rights);
    if output.is_json() {
        let mut object = done(&format!("created the token `{name}`"));
        object.insert("token".to_owned(), text.into());
        if let Some(key) = key {
            object.insert("access_key".to_owned(), key.access_key.to_string().into());
            object.insert("secret_key".to_owned(), key.secret_key.into());
        }
        object.extend(to_json(name, &rights, now, ends_at));
        return output.object(object);
    }
    output.line(text)?;
    if let Some(key) = key {
        output.line(format!("AWS_ACCESS_KEY_ID={}", key.access_key))?;
        output.line(format!("AWS_SECRET_ACCESS_KEY={}", key.secret_key))?;
    }
    say("note: save the token now, because it is not shown again");
    Ok(())
}

async fn list(client: &Client, now: Millis, output: &mut Output) -> Result<(), Failure> {
    let usable = tokens::list(client, now).await?.0;
    if output.is_json() {
        let mut object = done(&counted(usable.len() as u64, "token"));
        let tokens = usable.iter().map(|(name, token)| {
            Value::Object(to_json(
                name,
                &token.rights,
                token.created_at,
                token.ends_at,
            ))
        });
        object.insert("tokens".to_owned(), tokens.collect());
        return output.object(object);
    }
    let rows: Vec<_> = usable
        .iter()
        .map(|(name, token)| {
            let rights = token.rights.iter();
            let rights: Vec<_> = rights
                .map(|(place, right)| format!("{right} {place}"))
                .collect();
            let rights = if rights.is_empty() {
                "-".to_owned()
            } else {
                rights.join(", ")
            };
            [
                name.clone(),
                rights,
                day(token.created_at),
                day(token.ends_at),
            ]
        })
        .collect();
    output.table(["NAME", "RIGHTS", "CREATED", "ENDS"], &rows)
}

async fn revoke(client: &Client, name: &str, output: &mut Output) -> Result<(), Failure> {
    tokens::revoke(client, name).await?;
    let line = format!("revoked the token `{name}`");
    output.result(&line, [("name", name.into())])
}

fn to_json(name: &str, rights: &Rights, created_at: Millis, ends_at: Millis) -> Map<String, Value> {
    let rights = rights.iter();
    let rights = rights.map(|(place, right)| (place.to_owned(), right.word().into()));
    let mut facts = Map::new();
    facts.insert("name".to_owned(), name.into());
    facts.insert("rights".to_owned(), Value::Object(rights.collect()));
    facts.insert("created_at_millis".to_owned(), json!(created_at.0));
    if ends_at.is_some() {
        facts.insert("ends_at_millis".to_owned(), json!(ends_at.0));
    }
    facts
}

/// Formats the day of a time, or a dash if there is none.
fn day(at: Millis) -> String {
    let seconds = i64::try_from(at.0 / 1_000).ok().filter(|_| at.is_some());
    let time = seconds.and_then(|seconds| OffsetDateTime::from_unix_timestamp(seconds).ok());
    time.map_or("-".to_owned(), |time| time.date().to_string())
}
