//! One command per host: `dunlin init`, `node join --service`, and `node invite` for named hosts.
//!
//! Each command resumes when it is run again, and never overwrites the files of another node.

mod host;
mod init;
pub(super) mod invitees;
pub(super) mod service;
pub(super) mod unpinned;

use crate::cli::access::context::{self, ContextTask};
use crate::cli::context::Running;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::Output;

/// The commands that set up the first host and workstations.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Setup {
    Init(init::Init),
    #[command(subcommand)]
    Context(ContextTask),
}

impl Setup {
    pub(crate) fn run<'a>(self, common: &'a Common, output: &'a mut Output) -> Running<'a> {
        match self {
            Self::Init(task) => Box::pin(init::run(common, task, output)),
            Self::Context(task) => Box::pin(context::run(common, task, output)),
        }
    }
}
