//! [`Session`]: what commands have written and read, kept for later ones at `--level session`.

use std::fs::File;
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use dunlin_client::Client;
use dunlin_durable::{Draft, Kind};
use dunlin_protocol::forms::{read_text, trim};

use super::failure::Failure;

/// Where the token of a session is between two commands.
#[derive(Clone, Debug)]
pub(crate) enum Session {
    /// In the file of `--session`.
    File(PathBuf),
    /// In the memory of `dunlin shell`, where it outlasts a connection.
    Shell(Arc<Mutex<String>>),
}

impl Session {
    /// Runs `work` in this session. What it has seen is kept even if it fails half-way.
    pub(crate) async fn run<T>(
        &self,
        client: &Client,
        work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        match self {
            Self::File(path) => run_with_file(path, client, work).await,
            Self::Shell(kept) => {
                let token = || kept.lock().unwrap_or_else(PoisonError::into_inner);
                let client = resume(client, &token())?;
                let done = work(&client).await;
                *token() = client.session_token();
                done
            }
        }
    }
}

fn resume(client: &Client, token: &str) -> Result<Client, Failure> {
    match trim(token) {
        "" => Ok(client.new_session()),
        token => Ok(client.resume_session(token)?),
    }
}

async fn run_with_file<T>(
    path: &Path,
    client: &Client,
    work: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let name = path.display();
    let cannot = |e: io::Error| Failure::local(format!("--session: cannot use {name}: {e}"));
    let before = match File::open(path).and_then(read_text) {
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        read => read.map_err(cannot)?,
    };
    let client = resume(client, &before).map_err(|_| {
        Failure::usage(format!(
            "--session: {name} has no valid session token: name another file, or delete it to start a new session"
        ))
    })?;
    // A file that cannot be written shows before anything is sent.
    let destination = Draft::open(path, Kind::Output).map_err(cannot)?;
    let done = work(&client).await;
    let token = client.session_token();
    let save = || {
        writeln!(destination.writer()?, "{token}")?;
        destination.commit()
    };
    let saved = if token == trim(&before) {
        Ok(())
    } else {
        save()
    };
    let done = done?;
    saved.map_err(|e| cannot(e).advice("The command itself has succeeded."))?;
    Ok(done)
}
