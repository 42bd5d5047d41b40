//! `dunlin set` has subcommands for sets, and is also a released alias of `dunlin put`.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{FromArgMatches, Subcommand};

use super::args::{Args, RawTask};
use crate::cli::data::collection::RawSet;
use crate::cli::terminal::output::say;

/// Parses a command line. If it fits both meanings of `set`, the result has both.
pub(crate) fn parse(typed: &[OsString]) -> Result<Args, clap::Error> {
    let with = |it: clap::Command| Args::from_arg_matches(&it.try_get_matches_from(typed)?);
    let mut parsed = with(Args::definition());
    if !typed.iter().any(|it| it == "set") {
        return parsed;
    }
    let aliased = Args::definition()
        .mut_subcommand("set", |it| it.name("\0").hide(true))
        .mut_subcommand("put", |it| it.alias("set"));
    match (&mut parsed, with(aliased)) {
        (
            Ok(args),
            Ok(Args {
                task: RawTask::Put(put),
                ..
            }),
        ) => args.set_as_put = Some(put),
        (Err(_), Ok(args)) => {
            if let RawTask::Put(put) = &args.task
                && let Some(verb) = put.key.to_str().filter(|it| RawSet::has_subcommand(it))
            {
                say(&format!(
                    "note: this is `dunlin put {verb}`. For a set, see `dunlin set {verb} --help`"
                ));
            }
            return Ok(args);
        }
        (Err(own), Err(of_put))
            if own.kind() == ErrorKind::InvalidSubcommand
                && own.get(ContextKind::SuggestedSubcommand).is_none() =>
        {
            return Err(of_put);
        }
        _ => {}
    }
    parsed
}
