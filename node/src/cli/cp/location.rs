//! `Copy`: the source and the destination of `dunlin cp`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use dunlin_protocol::Key;

use crate::cli::data::values::is_stdout;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::key;

/// Copy files into the cluster or out of it
///
/// One side is a local path, or `-` for stdin or stdout. The other one is
/// `dunlin://KEYSPACE/PREFIX`. From a folder, each file becomes a key: the prefix, a slash, and the
/// path of the file within the folder.
///
/// Uploads store a checksum in the attribute `blake3`, and downloads verify it. An application that
/// replaces the value must drop that attribute, because a stale checksum looks like damage.
/// Symbolic links and special files within a folder are skipped. Files above 2 GiB are reported and
/// skipped, and the exit code is then 7.
///
/// An existing destination file keeps its mode, owner and links, and changes only when the whole
/// value has arrived. With -r, nothing is written outside of the destination, and locks are neither
/// copied nor replaced.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin cp notes.txt dunlin://default/notes.txt
  dunlin cp -r src/ dunlin://default/src/
  dunlin cp -r dunlin://default/src/ out/
  dunlin cp dunlin://default/notes.txt - | wc
                                      With `-`, copy to stdout or from stdin")]
pub(crate) struct RawCopy {
    /// Copy folders recursively
    #[arg(short, long)]
    recursive: bool,
    /// Consistency level: one, two, three, a number, quorum, all, serial, local-one, local-quorum,
    /// each-quorum, session or bounded=TIME [default: the keyspace's]
    #[arg(long, value_name = "LEVEL")]
    pub(crate) level: Option<String>,
    /// Where to copy from
    src: OsString,
    /// Where to copy to
    dst: OsString,
}

/// The source or the destination of a copy.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Location {
    Local(PathBuf),
    /// Stdin or stdout.
    Standard,
    Remote {
        keyspace: String,
        prefix: Vec<u8>,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Copy {
    Up {
        source: PathBuf,
        keyspace: String,
        prefix: Vec<u8>,
        recursive: bool,
    },
    Down {
        keyspace: String,
        prefix: Vec<u8>,
        target: PathBuf,
        recursive: bool,
    },
    /// Stores what comes from stdin.
    Stdin { keyspace: String, key: Key },
    /// Prints a value.
    Stdout { keyspace: String, key: Key },
}

impl Copy {
    pub(crate) fn keyspace(&self) -> &str {
        match self {
            Self::Up { keyspace, .. }
            | Self::Down { keyspace, .. }
            | Self::Stdin { keyspace, .. }
            | Self::Stdout { keyspace, .. } => keyspace,
        }
    }
}

impl TryFrom<RawCopy> for Copy {
    type Error = Failure;

    fn try_from(raw: RawCopy) -> Result<Self, Failure> {
        let recursive = raw.recursive;
        let single = |prefix: Vec<u8>| {
            if recursive || prefix.is_empty() || prefix.ends_with(b"/") {
                Err(Failure::usage(
                    "`-` stands for a single value: leave out -r, and write the whole key after dunlin://KEYSPACE/",
                ))
            } else {
                key(OsString::from_vec(prefix))
            }
        };
        match (location(raw.src)?, location(raw.dst)?) {
            (Location::Standard, Location::Remote { keyspace, prefix }) => Ok(Self::Stdin {
                keyspace,
                key: single(prefix)?,
            }),
            (Location::Remote { keyspace, prefix }, Location::Standard) => Ok(Self::Stdout {
                keyspace,
                key: single(prefix)?,
            }),
            (Location::Local(source), Location::Remote { keyspace, prefix }) => Ok(Self::Up {
                source,
                keyspace,
                prefix,
                recursive,
            }),
            (Location::Remote { keyspace, prefix }, Location::Local(target)) => {
                if !recursive && (prefix.is_empty() || prefix.ends_with(b"/")) {
                    return Err(Failure::usage(
                        "SRC is a folder in the cluster: add -r to copy it",
                    ));
                }
                // The summary must not become a part of the value.
                if !recursive && is_stdout(&target) {
                    let key = single(prefix)?;
                    return Ok(Self::Stdout { keyspace, key });
                }
                Ok(Self::Down {
                    keyspace,
                    prefix,
                    target,
                    recursive,
                })
            }
            (Location::Local(_) | Location::Standard, Location::Local(_) | Location::Standard) => {
                Err(Failure::usage(
                    "both sides are local: one of them must be dunlin://KEYSPACE/PREFIX",
                ))
            }
            (Location::Remote { .. }, Location::Remote { .. }) => Err(Failure::usage(
                "both sides are in the cluster: one of them must be a local path",
            )),
        }
    }
}

fn location(text: OsString) -> Result<Location, Failure> {
    let bytes = text.into_vec();
    let Some(rest) = bytes.strip_prefix(b"dunlin://") else {
        if bytes.is_empty() {
            return Err(Failure::usage("SRC and DST must not be empty"));
        }
        if bytes == b"-" {
            return Ok(Location::Standard);
        }
        return Ok(Location::Local(OsString::from_vec(bytes).into()));
    };
    let (keyspace, prefix) = match rest.iter().position(|b| *b == b'/') {
        Some(at) => (&rest[..at], &rest[at + 1..]),
        None => (rest, &[][..]),
    };
    match std::str::from_utf8(keyspace) {
        Ok(name) if !name.is_empty() => Ok(Location::Remote {
            keyspace: name.to_owned(),
            prefix: prefix.to_vec(),
        }),
        _ => Err(Failure::usage(
            "write a location in the cluster as dunlin://KEYSPACE/PREFIX",
        )),
    }
}
