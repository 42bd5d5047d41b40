//! The options that give rights to a certificate or a token.

use dunlin_client::Client;
use dunlin_protocol::forms::trim;
use dunlin_protocol::{Keyspace, Right, Rights};

use crate::cli::failure::Failure;
use crate::cli::terminal::output::say;

/// Each right includes those before it. `*` stands for all keyspaces.
#[derive(clap::Args, Debug)]
pub(crate) struct RawRights {
    /// Grant reads and scans in this keyspace, or in all with `*`. May be repeated
    #[arg(long, value_name = "KEYSPACE")]
    read: Vec<String>,
    /// Like --read, and also grant writes and deletes
    #[arg(long, value_name = "KEYSPACE")]
    write: Vec<String>,
    /// Like --write, and also grant administration of the keyspace. `*` makes a cluster admin
    #[arg(long, value_name = "KEYSPACE")]
    admin: Vec<String>,
}

pub(super) fn note_unknown_keyspaces(client: &Client, rights: &Rights) {
    let topology = client.topology();
    for (keyspace, _) in rights.iter() {
        if keyspace != "*" && topology.keyspace_named(keyspace).is_none() {
            say(&format!(
                "note: there is no keyspace `{keyspace}`. The right applies once it is created"
            ));
        }
    }
}

impl TryFrom<RawRights> for Rights {
    type Error = Failure;

    fn try_from(raw: RawRights) -> Result<Self, Failure> {
        let lists = [
            (Right::Read, raw.read),
            (Right::Write, raw.write),
            (Right::Admin, raw.admin),
        ];
        let mut rights = Self::default();
        for (right, keyspaces) in lists {
            for keyspace in keyspaces {
                match trim(&keyspace) {
                    "" => {
                        return Err(Failure::usage(format!(
                            "--{right} needs a keyspace, or `*`"
                        )));
                    }
                    "system" => {
                        let message = "only --admin '*' grants access to the keyspace `system`";
                        return Err(Failure::usage(message));
                    }
                    "*" => rights = rights.with("*", right),
                    name => {
                        Keyspace::check_name(name).map_err(|error| {
                            Failure::usage(format!(
                                "--{right} `{name}`: {error}. Repeat the option for several keyspaces, or pass `*` alone for all"
                            ))
                        })?;
                        rights = rights.with(name, right);
                    }
                }
            }
        }
        Ok(rights)
    }
}
