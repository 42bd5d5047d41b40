//! The arguments of `EVAL` and `SCRIPT`.

use std::sync::Arc;

use bytes::Bytes;
use dunlin_protocol::Right;
use tokio::time::Instant;

use super::Session;
use super::local::unknown_subcommand;
use super::several::check_flush_mode;
use super::sharing::Shared;
use crate::command::{Command, Form, Keyword, distinct, integer};
use crate::memory::Lease;
use crate::resp::Reply;
use crate::script::{Call, MAX_TOTAL_TIME, READ_ONLY, Scripts};
use crate::store::{Snapshot, Step};

/// Returns the keys that an `EVAL` declares, and its other arguments.
pub(super) fn split_keys(words: &[Bytes]) -> Result<(&[Bytes], &[Bytes]), Reply> {
    let count = usize::try_from(integer(&words[2])?);
    let count = count.map_err(|_| Reply::error("ERR Number of keys can't be negative"))?;
    words[3..].split_at_checked(count).ok_or(Reply::error(
        "ERR Number of keys can't be greater than number of args",
    ))
}

pub(super) fn has_several_keys(words: &[Bytes]) -> bool {
    split_keys(words).is_ok_and(|(keys, _)| keys.iter().any(|it| *it != keys[0]))
}

impl Session {
    pub(super) fn scripts(&self) -> Result<&Arc<dyn Scripts>, Reply> {
        self.service.scripts.as_ref().ok_or(Reply::error(
            "ERR scripts are off: set redis.scripts = true on the nodes",
        ))
    }

    pub(super) fn call(&self, command: &Command, words: &[Bytes]) -> Result<Arc<Call>, Reply> {
        let Form::Script {
            is_named,
            may_write,
        } = command.form
        else {
            unreachable!("{} runs no script", command.name)
        };
        let (scripts, (keys, arguments)) = (self.scripts()?, split_keys(words)?);
        let source = if is_named {
            scripts.find(&words[1]).ok_or(Reply::error(
                "NOSCRIPT No matching script. Please use EVAL.",
            ))?
        } else {
            scripts.remember(self.identity(), &words[1])?;
            words[1].clone()
        };
        Ok(Arc::new(Call {
            scripts: scripts.clone(),
            owner: self.identity(),
            source,
            keys: keys.to_vec(),
            distinct_keys: distinct(keys)?,
            arguments: arguments.to_vec(),
            write_refusal: if may_write {
                self.check(Right::Write).err()
            } else {
                Some(READ_ONLY)
            },
        }))
    }

    pub(super) async fn run_keyless(
        &mut self,
        call: Arc<Call>,
        lease: &mut Lease,
    ) -> Result<Reply, Reply> {
        let target = self.target();
        target.client.charge(1).await?;
        Ok(Snapshot::default()
            .apply(&Step::Script(call), target, lease)
            .await?)
    }

    pub(super) async fn script(&mut self, words: &[Bytes]) -> Result<Reply, Reply> {
        let (scripts, shared) = (self.scripts()?.clone(), Shared::of(self.host.client()));
        let owner = self.identity();
        match (Keyword::of(&words[1]).as_str(), &words[2..]) {
            ("load", [source]) => {
                self.target().client.charge(1).await?;
                scripts.check(owner.clone(), source.clone()).await?;
                let name = scripts.remember(owner.clone(), source)?;
                self.share(name.clone(), source, true).await;
                Ok(Reply::text(name))
            }
            ("exists", names @ [_, ..]) => {
                let (mut flags, began) = (Vec::new(), Instant::now());
                for name in names {
                    if began.elapsed() < MAX_TOTAL_TIME {
                        self.prepare_script(true, name).await;
                    }
                    flags.push(Reply::flag(scripts.find(name).is_some()));
                }
                Ok(Reply::Array(flags))
            }
            ("flush", mode) => {
                check_flush_mode(mode)?;
                self.check(Right::Admin)?;
                self.target().client.charge(1).await?;
                let is_root = self.rights.as_ref().is_some_and(|it| it.are_all());
                let owner = (!is_root).then_some(&*owner);
                if let Some(shared) = shared {
                    shared.flush(owner).await?;
                }
                scripts.forget(owner);
                Ok(Reply::OK)
            }
            _ => Err(unknown_subcommand(words)),
        }
    }
}
