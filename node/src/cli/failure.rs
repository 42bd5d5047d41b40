//! `Failure`: the error with which a command ends.

use std::fmt;
use std::io;

use dunlin_client::{ConnectError, Error, InDoubt};
use dunlin_node::ServeError;
use dunlin_node::admin::AdminError;
use dunlin_node::config::ConfigError;
use dunlin_node::daemon::DaemonError;
use dunlin_node::transport::tls::TlsError;
use dunlin_protocol::Status;
use serde_json::{Map, Value};

/// A stable code, a message for people, and facts for machines.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Failure {
    pub(crate) status: Status,
    pub(crate) message: String,
    pub(crate) facts: Map<String, Value>,
    broken_pipe: bool,
    reported: bool,
    is_help: bool,
}

impl Failure {
    pub(crate) fn new(status: Status, message: impl Into<String>) -> Self {
        Self {
            status,
            message: message.into(),
            facts: Map::new(),
            broken_pipe: false,
            reported: false,
            is_help: false,
        }
    }

    /// An error on this machine.
    pub(crate) fn local(message: impl Into<String>) -> Self {
        Self::new(Status::Local, message)
    }

    /// An error in the arguments.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Status::InvalidArgument, message)
    }

    /// An error while a line of a file is read.
    pub(crate) fn unreadable(line: u64, file: &str, error: &io::Error) -> Self {
        let message = format!("cannot read line {line} of {file}: {error}");
        match error.kind() {
            io::ErrorKind::InvalidData => Self::usage(message),
            _ => Self::local(message),
        }
    }

    /// The help, printed because no command was given.
    pub(crate) fn help(text: impl Into<String>) -> Self {
        Self {
            is_help: true,
            ..Self::usage(text)
        }
    }

    pub(crate) fn fact(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.facts.insert(name.to_owned(), value.into());
        self
    }

    /// Adds a line that says what to do.
    pub(crate) fn advice(mut self, advice: &str) -> Self {
        self.message = format!("{}\n{advice}", self.message);
        self
    }

    /// Whether nobody reads stdout any more. That is not an error.
    pub(crate) fn is_broken_pipe(&self) -> bool {
        self.broken_pipe
    }

    /// Whether the message is a help text, which is printed as it is.
    pub(crate) fn is_help(&self) -> bool {
        self.is_help
    }

    /// Marks the failure as part of the object that was already printed on stdout.
    pub(crate) fn reported(self) -> Self {
        Self {
            reported: true,
            ..self
        }
    }

    pub(crate) fn is_reported(&self) -> bool {
        self.reported
    }

    pub(crate) fn to_json(&self) -> Map<String, Value> {
        let mut object = Map::new();
        object.insert("code".to_owned(), self.status.code().into());
        object.insert("message".to_owned(), self.message.clone().into());
        object.extend(self.facts.clone());
        object
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

/// For errors of writing to stdout.
impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let broken_pipe = error.kind() == io::ErrorKind::BrokenPipe;
        Self {
            broken_pipe,
            ..Self::local(format!("cannot write the output: {error}"))
        }
    }
}

impl From<AdminError> for Failure {
    fn from(error: AdminError) -> Self {
        let mut failure = Self::new(error.status(), error.to_string());
        let AdminError::Request(error) = error else {
            return failure;
        };
        if error.is_superseded() {
            failure = failure.fact("superseded", true);
        }
        match error {
            Error::Precondition { current, .. } if current.is_zero() => failure,
            Error::Precondition { current, .. } => failure.fact("version", current.to_string()),
            Error::Refused { counts, .. } | Error::TimedOut { counts, .. } => {
                with_counts(failure, counts)
            }
            Error::Indefinite(doubt) if doubt.op_id.is_zero() => with_counts(failure, doubt.counts),
            Error::Indefinite(InDoubt { op_id, counts, .. }) => {
                with_counts(failure, counts).fact("op_id", op_id.to_string())
            }
            Error::Value(_) => failure,
        }
    }
}

fn with_counts(failure: Failure, counts: dunlin_protocol::Counts) -> Failure {
    if counts.need == 0 {
        return failure;
    }
    failure
        .fact("need", counts.need)
        .fact("got", counts.got)
        .fact("alive", counts.alive)
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        AdminError::from(error).into()
    }
}

impl From<ConnectError> for Failure {
    fn from(error: ConnectError) -> Self {
        AdminError::from(error).into()
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        AdminError::from(error).into()
    }
}

impl From<DaemonError> for Failure {
    fn from(error: DaemonError) -> Self {
        Self::new(error.status(), error.to_string())
    }
}

impl From<ServeError> for Failure {
    fn from(error: ServeError) -> Self {
        DaemonError::from(error).into()
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(error.status(), error.to_string())
    }
}

/// Returns the advice for a command that failed for some of its files or keys.
pub(crate) fn how_to_retry(status: Status) -> &'static str {
    if status.is_transient() {
        "Run the same command again to retry"
    } else {
        "Remove the cause, then run the same command again"
    }
}
