//! `dunlin shell`: reads commands from a terminal or a pipe, and runs them over one connection.

mod completer;
mod history;
mod link;
mod pending;
mod words;

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::rc::Rc;

use dunlin_protocol::forms::{Lines, printable};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use self::completer::Completer;
use self::link::Link;
use self::pending::Pending;
use super::failure::Failure;
use super::session::Session;
use super::{asks_for_json, parse, report, runtime, send};
use crate::cli::syntax::args::RawCommon;
use crate::cli::syntax::command::{Command, Common, Request, Task};
use crate::cli::terminal::output::{Output, say};

/// Maximum length of a command in a script, in bytes.
const MAX_COMMAND: usize = 16 << 20;

/// Run commands at a prompt, over one connection
///
/// Type commands without the leading `dunlin`, using normal shell quoting. Options passed to
/// `dunlin shell`, such as --keyspace, apply to every command.
///
/// All commands in a shell share one session for `--level session`.
///
/// Tab completes commands, options and keys. Ctrl-C cancels a command, and Ctrl-D exits. The
/// history is kept in ~/.local/state/dunlin/history, which only you can read. A command that begins
/// with a space is not kept.
///
/// If stdin is not a terminal, the shell runs it as a script. It continues after errors, and the
/// first error determines the exit code. A command is limited to 16 MiB.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin shell
  dunlin shell < commands.txt
  printf 'put a 1\\nincr a\\n' | dunlin shell --json")]
pub(crate) struct RawShell {}

struct Prompt {
    link: Rc<Link>,
    /// The options of the shell, as they were typed.
    options: RawCommon,
    session: Session,
    runtime: Handle,
}

/// Runs the shell, and returns its exit code.
pub(crate) fn run(common: Common, options: RawCommon) -> Result<u8, Failure> {
    let runtime = runtime()?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel::<()>();
    // This thread keeps the connections alive while the user types.
    let driver = std::thread::spawn(move || runtime.block_on(stopped));
    let prompt = Prompt {
        link: Rc::new(handle.block_on(Link::open(common))?),
        options,
        session: Session::Shell(Default::default()),
        runtime: handle,
    };
    let ended = if io::stdin().is_terminal() {
        prompt.interact().map(|()| 0)
    } else {
        prompt.run_script()
    };
    prompt.runtime.block_on(prompt.link.close());
    drop(stop);
    let joined = driver.join();
    assert!(joined.is_ok(), "the driver does not panic");
    ended
}

impl Prompt {
    /// Runs what is typed until Ctrl-D.
    fn interact(&self) -> Result<(), Failure> {
        let cannot = |e: ReadlineError| Failure::local(format!("cannot read the terminal: {e}"));
        let config = Config::builder()
            .auto_add_history(true)
            .history_ignore_space(true)
            .completion_type(CompletionType::List)
            .build();
        let mut editor = Editor::<Completer, FileHistory>::with_config(config).map_err(cannot)?;
        editor.set_helper(Some(Completer::new(
            self.link.clone(),
            self.runtime.clone(),
        )));
        let history = history::file().filter(|file| match history::add(file, "") {
            Ok(()) => editor.load_history(file).is_ok(),
            Err(error) => {
                say(&format!(
                    "note: no history, because {} cannot be used: {error}",
                    file.display()
                ));
                false
            }
        });
        say("Type `help` for the commands. Tab completes, and Ctrl-D leaves the shell.");
        let prompt = match self.link.common().keyspace.as_str() {
            "default" => "dunlin> ".to_owned(),
            keyspace => format!("dunlin {}> ", printable(keyspace)),
        };
        loop {
            let line = match editor.readline(&prompt) {
                Ok(line) => line,
                Err(ReadlineError::Interrupted) => continue,
                Err(ReadlineError::Eof) => return Ok(()),
                Err(error) => return Err(cannot(error)),
            };
            if let Some(file) = &history
                && let Err(error) = history::add(file, &line)
            {
                say(&format!("note: cannot write {}: {error}", file.display()));
            }
            // Pasted text may have several commands.
            let mut pending = Pending::default();
            for words in line
                .lines()
                .filter_map(|line| pending.push(line.as_bytes()))
            {
                if is_exit(&words) {
                    return Ok(());
                }
                self.run(words, None);
            }
        }
    }

    /// Runs the commands that stdin has. Returns the exit code of the first one that fails.
    fn run_script(&self) -> Result<u8, Failure> {
        let (mut code, mut first, mut pending) = (0, 1, Pending::default());
        // The empty line ends a last line that has a backslash.
        let lines = Lines::new(io::stdin().lock(), MAX_COMMAND).chain([Ok(Vec::new())]);
        for (number, line) in (1u64..).zip(lines) {
            let line = line.map_err(|error| Failure::unreadable(number, "stdin", &error))?;
            let Some(words) = pending.push(&line) else {
                if pending.len() > MAX_COMMAND {
                    return Err(Failure::usage(format!(
                        "line {first}: the command is longer than {MAX_COMMAND} bytes: is a quote not closed?"
                    )));
                }
                continue;
            };
            if is_exit(&words) {
                return Ok(code);
            }
            let ended = self.run(words, Some(number));
            code = if code == 0 { ended } else { code };
            first = number + 1;
        }
        match pending.len() {
            0 => Ok(code),
            _ => Err(Failure::usage(format!(
                "line {first}: the last command has a quote that is not closed"
            ))),
        }
    }

    /// Runs a command, and reports its error. Returns the exit code.
    fn run(&self, words: Vec<OsString>, line: Option<u64>) -> u8 {
        if words.is_empty() {
            return 0;
        }
        let name = (words[0] != "dunlin").then(|| "dunlin".into());
        let typed: Vec<_> = name.into_iter().chain(words).collect();
        let Err(mut failure) = self.execute(&typed) else {
            return 0;
        };
        if let Some(line) = line {
            failure.message = format!("line {line}: {}", failure.message);
        }
        report(&failure, self.link.common().json || asks_for_json(&typed))
    }

    fn execute(&self, typed: &[OsString]) -> Result<(), Failure> {
        let Some(Command { mut common, task }) = parse(typed, &self.options)? else {
            return Ok(());
        };
        if matches!(task, Task::Lock(_)) {
            let message = "`lock` runs another program: run it outside of `dunlin shell`";
            return Err(Failure::usage(message));
        }
        let Task::Request(request) = task else {
            return Err(Failure::usage(
                "this command does not use the connection: run it outside of `dunlin shell`",
            ));
        };
        common.at_prompt = true;
        common.session.get_or_insert_with(|| self.session.clone());
        // Another cluster, region or time limit needs a client of its own.
        let own = self.link.common();
        let is_same = (&common.context, &common.at, &common.region, common.timeout)
            == (&own.context, &own.at, &own.region, own.timeout);
        // `watch` and `top` exit on their own at Ctrl-C. So does `bench`, and prints its figures.
        // Without a terminal, Ctrl-C ends the whole shell.
        let is_awaited = io::stdin().is_terminal()
            && !matches!(
                request,
                Request::Bench(_) | Request::Watch(_) | Request::Top(_)
            );
        let mut output = Output::new(common.json);
        let work = async {
            if is_same {
                common.client = Some(self.link.client().await?);
            }
            send(&common, request, &mut output).await
        };
        self.runtime.block_on(Box::pin(async {
            let ended = tokio::select! {
                biased;
                ended = work => ended,
                failure = interruption(is_awaited) => Err(failure),
            };
            if let Err(failure) = &ended {
                self.link.check(failure).await;
            }
            ended
        }))
    }
}

/// Waits for Ctrl-C, or for ever.
async fn interruption(is_awaited: bool) -> Failure {
    if !is_awaited {
        return std::future::pending().await;
    }
    match signal(SignalKind::interrupt()) {
        Ok(mut interrupts) => {
            interrupts.recv().await;
            Failure::local("interrupted. What the command has sent may still take effect")
        }
        Err(error) => Failure::local(format!("cannot handle Ctrl-C: {error}")),
    }
}

fn is_exit(words: &[OsString]) -> bool {
    matches!(words, [word] if word.eq_ignore_ascii_case("exit") || word.eq_ignore_ascii_case("quit"))
}
