//! `dunlin node auto-remove`: sets and shows the automatic removal of dead nodes.

use std::time::Duration;

use dunlin_client::{AutoRemoveState, Client};
use dunlin_protocol::forms::is_word;
use serde_json::json;

use crate::cli::cluster::fetch_status;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::{Common, duration};
use crate::cli::terminal::output::{Output, say};

/// A reboot may take this long.
const REBOOT: Duration = Duration::from_secs(600);
/// The time in which the nodes find the obstacles to a removal.
const ASSESSMENT: Duration = Duration::from_secs(3);

#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin node auto-remove --after 1h
  dunlin node auto-remove             Show what it will do and when, or why not
  dunlin node auto-remove --off")]
pub(super) struct RawAutoRemove {
    /// Remove a node that has been down for this long, from 10s to 30d
    #[arg(long, value_name = "TIME")]
    after: Option<String>,
    /// Turn auto-remove off. A removal that has begun continues
    #[arg(long, conflicts_with = "after")]
    off: bool,
}

/// What to do with the setting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AutoRemove {
    Show,
    Set(Option<Duration>),
}

impl TryFrom<RawAutoRemove> for AutoRemove {
    type Error = Failure;

    fn try_from(raw: RawAutoRemove) -> Result<Self, Failure> {
        let Some(text) = raw.after else {
            return Ok(if raw.off { Self::Set(None) } else { Self::Show });
        };
        if ["0", "0s", "off", "never"]
            .iter()
            .any(|it| is_word(&text, it))
        {
            return Err(Failure::usage(
                "--after needs a time such as 1h: to turn auto-remove off, use --off",
            ));
        }
        let after = duration("--after", &text)?;
        dunlin_protocol::AutoRemove::check_delay(after)
            .map_err(|why| Failure::usage(format!("--after: {why}")))?;
        Ok(Self::Set(Some(after)))
    }
}

pub(super) async fn auto_remove(
    common: &Common,
    client: &Client,
    task: AutoRemove,
    output: &mut Output,
) -> Result<(), Failure> {
    if let AutoRemove::Set(after) = task {
        client
            .set_auto_remove(after, common.change_timeout())
            .await?;
        if after.is_some_and(|it| it < REBOOT) {
            say("warning: with so short a delay, a reboot may remove a node for good");
        }
    }
    let node = fetch_status(common, client).await?.node;
    let mut status = client.auto_remove_of(node, common.timeout).await?;
    if task != AutoRemove::Show && status.state == AutoRemoveState::Waiting {
        tokio::time::sleep(ASSESSMENT).await;
        status = client.auto_remove_of(node, common.timeout).await?;
    }
    output.result(&status.text, [("auto_remove", json!(status))])
}
