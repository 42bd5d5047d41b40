//! `dunlin manual`.

use std::io;
use std::path::{Path, PathBuf};

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};
use dunlin_durable::{Kind, create_folders};

use super::args::Args;
use crate::cli::failure::Failure;
use crate::cli::terminal::output::{Output, counted};

/// Write the man pages of all commands into a folder
///
/// The pages have the same content as --help. The Debian package includes them.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin manual ~/.local/share/man/man1
  man dunlin-node-invite")]
pub(crate) struct RawManual {
    /// Folder for dunlin.1, dunlin-put.1 and so on. It is created, and older pages are replaced
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
}

pub(crate) fn run(folder: &Path, output: &mut Output) -> Result<(), Failure> {
    let mut dunlin = Args::definition().disable_help_subcommand(true);
    dunlin.build();
    let shown = folder.display().to_string();
    let pages = create_folders(folder, 0o777).and_then(|()| write_all(&dunlin, folder));
    let pages = pages.map_err(|e| Failure::local(format!("cannot write into {shown}: {e}")))?;
    let line = format!("wrote {} into {shown}", counted(pages, "page"));
    output.result(&line, [("pages", pages.into()), ("folder", shown.into())])
}

/// Writes the pages of a command and of its subcommands. Returns their number.
fn write_all(command: &Command, folder: &Path) -> io::Result<u64> {
    // The library would fill the lines of the examples like a paragraph.
    let none = None::<&'static str>;
    let man = Man::new(command.clone().after_help(none).after_long_help(none));
    let man = man.source(concat!("Dunlin ", env!("CARGO_PKG_VERSION")));
    let man = man.manual("Dunlin manual").date("\"\"");
    let mut page = Vec::new();
    man.render(&mut page)?;
    if let Some(more) = command.get_after_long_help().or(command.get_after_help()) {
        let mut roff = Roff::new();
        roff.control("SH", ["NOTES"]).control("nf", []);
        for line in more.to_string().lines() {
            roff.text([roman(line)]);
        }
        roff.control("fi", []).to_writer(&mut page)?;
    }
    dunlin_durable::write(&folder.join(man.get_filename()), page, Kind::Output)?;
    let mut inner = command.get_subcommands().filter(|it| !it.is_hide_set());
    inner.try_fold(1, |pages, inner| Ok(pages + write_all(inner, folder)?))
}
