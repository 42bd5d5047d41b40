//! Cut connections and lost replies, in a chaos test.

use std::io;

use bytes::Bytes;
use dunlin_front::Disruption;
use dunlin_protocol::Right;

use super::Session;
use crate::command::{COMMANDS, Command, Control, Form};

impl Session {
    /// Handles a request as the gate says. The requests before it get their replies.
    pub(crate) async fn pass_gate(&mut self, words: &[Bytes]) -> io::Result<()> {
        let Some(Disruption { runs, end, .. }) = self.judge(words) else {
            return self.handle(words).await;
        };
        self.finish_wave().await?;
        self.socket.flush().await?;
        if runs {
            self.socket.is_abandoned = true;
            self.handle(words).await?;
            self.finish_wave().await?;
        }
        match end.await {}
    }

    /// Only commands that reach the cluster count, so the gate never sees a password.
    fn judge(&self, words: &[Bytes]) -> Option<Disruption> {
        let command = &COMMANDS[Command::index_of(words).ok()?];
        let (key, is_write) = match command.form {
            Form::Control(Control::Exec) => (None, true),
            _ if self.chosen.queue.is_some() => return None,
            Form::Local(_) | Form::Control(_) => return None,
            Form::Script { may_write, .. } => (words.get(3), may_write),
            Form::Collection(keys, _) => {
                (Some(keys.first(words)), command.right != Some(Right::Read))
            }
            Form::Keyed(..) | Form::Whole(_) => (words.get(1), command.right != Some(Right::Read)),
        };
        let (verb, key) = (
            command.name.to_uppercase(),
            key.cloned().unwrap_or_default(),
        );
        let len = words[1..].iter().map(|it| it.len() as u64).sum();
        self.gate.as_ref()?.judge(&verb, &key, is_write, Some(len))
    }
}
