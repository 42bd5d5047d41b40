//! [`Order`]: a fault as the command line and the API take it, before it is checked.

use std::sync::LazyLock;

use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand, ValueEnum};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// Kill nodes. They restart when the fault ends
    Kill,
    /// Shut nodes down gracefully. They restart when the fault ends
    Stop,
    /// Freeze nodes. Their connections stay open, and get no response
    Pause,
    /// Drop all packets between some nodes and the others. Clients still reach both sides
    Partition,
    /// Delay packets between nodes, by 100ms each way by default
    Delay,
    /// Drop random packets between nodes, 10% by default
    Loss,
    /// Delay replication to nodes, by 1s by default, and send the reads at `one` there
    Lag,
    /// Delay each sync of a disk, by 200ms by default
    DiskSlow,
    /// Make disks refuse new values
    DiskFull,
    /// Skew clocks, by 2s by default. A negative time sets them back
    Clock,
    /// Run HTTP, S3 and Redis requests, but close their connections instead of replying
    LoseReply,
    /// Close the connections of HTTP, S3 and Redis requests before these run
    Cut,
}

impl Kind {
    pub(super) fn name(self) -> String {
        let value = self.to_possible_value().expect("no kind is skipped");
        value.get_name().to_owned()
    }

    /// Returns the fields of an [`Order`] that apply.
    pub(super) fn options(self) -> Vec<&'static str> {
        let own: &[_] = match self {
            Self::Kill | Self::Stop | Self::Pause | Self::DiskFull => &[],
            Self::Partition => &["peers", "one_way"],
            Self::Delay => &["peers", "one_way", "by"],
            Self::Loss => &["peers", "one_way", "rate"],
            Self::Lag | Self::DiskSlow | Self::Clock => &["by"],
            Self::LoseReply => &["rate", "count", "via", "only", "stall"],
            Self::Cut => &["rate", "count", "via", "only", "stall", "after"],
        };
        [&["nodes", "duration"], own].concat()
    }

    /// Whether the fault has no default for its nodes.
    pub(super) fn needs_nodes(self) -> bool {
        !matches!(self, Self::Delay | Self::Loss | Self::LoseReply | Self::Cut)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Interface {
    #[serde(alias = "HTTP")]
    Http,
    #[serde(alias = "S3")]
    S3,
    #[serde(alias = "Redis")]
    Redis,
}

impl Interface {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Http => "HTTP",
            Self::S3 => "S3",
            Self::Redis => "Redis",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Access {
    Reads,
    Writes,
}

/// A string, or a number in JSON.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(from = "Value")]
pub(super) struct Text(pub(super) String);

impl From<String> for Text {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl From<Value> for Text {
    fn from(value: Value) -> Self {
        Self(
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned),
        )
    }
}

#[derive(Args, Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Order {
    #[arg(skip)]
    pub(super) fault: Option<Kind>,
    /// Node ids, region names, or `all`, which is the default where this is optional
    #[arg(value_delimiter = ',')]
    pub(super) nodes: Vec<Text>,
    /// The nodes or regions at the other end of the links [default: all others]
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub(super) peers: Vec<Text>,
    /// Affect only the packets from NODES to their peers
    #[arg(long)]
    pub(super) one_way: bool,
    /// The delay or skew, such as 500ms
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    pub(super) by: Option<Text>,
    /// The share of packets or requests that is affected, such as 25% [default: 10% of packets,
    /// and all requests]
    #[arg(long, value_name = "SHARE")]
    pub(super) rate: Option<Text>,
    /// Affect at most this many requests, at all nodes together
    #[arg(long, value_name = "N")]
    pub(super) count: Option<u32>,
    /// Affect only this interface
    #[arg(long, value_name = "INTERFACE", ignore_case = true)]
    pub(super) via: Option<Interface>,
    /// Affect only reads or only writes
    #[arg(long, value_name = "REQUESTS", ignore_case = true)]
    pub(super) only: Option<Access>,
    /// Keep the connection open and silent this long first, so that the client times out
    #[arg(long, value_name = "TIME")]
    pub(super) stall: Option<Text>,
    /// Let the request begin, and cut its upload or download after about this many bytes
    #[arg(long, value_name = "BYTES")]
    pub(super) after: Option<Text>,
    /// End the fault after this time [default: at `dunlin chaos heal`]
    #[arg(long = "for", alias = "duration", value_name = "TIME")]
    #[serde(alias = "for")]
    pub(super) duration: Option<Text>,
}

/// An [`Order`] on the command line, with a subcommand for each kind.
#[derive(Debug)]
pub(crate) struct Typed(pub(super) Box<Order>);

impl Subcommand for Typed {
    fn augment_subcommands(chaos: Command) -> Command {
        // Clap wants static names.
        static NAMES: LazyLock<Vec<String>> =
            LazyLock::new(|| Kind::value_variants().iter().map(|it| it.name()).collect());
        chaos.subcommands(
            NAMES
                .iter()
                .zip(Kind::value_variants())
                .map(|(name, kind)| {
                    let about = kind
                        .to_possible_value()
                        .and_then(|it| it.get_help().cloned());
                    let command = Order::augment_args(Command::new(name.as_str()))
                        .about(about.unwrap_or_default());
                    // The check of the order explains an option that does not apply.
                    command.mut_args(|arg| {
                        let id = arg.get_id().as_str();
                        let (applies, is_nodes) = (kind.options().contains(&id), id == "nodes");
                        arg.hide(!applies).required(is_nodes && kind.needs_nodes())
                    })
                }),
        )
    }

    fn augment_subcommands_for_update(chaos: Command) -> Command {
        Self::augment_subcommands(chaos)
    }

    fn has_subcommand(name: &str) -> bool {
        Kind::from_str(name, false).is_ok()
    }
}

impl FromArgMatches for Typed {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let (name, matches) = matches.subcommand().expect("clap has found the subcommand");
        Ok(Self(Box::new(Order {
            fault: Kind::from_str(name, false).ok(),
            ..Order::from_arg_matches(matches)?
        })))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
