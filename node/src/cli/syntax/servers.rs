//! The arguments of `dunlin dev` and `dunlin serve`, and their checks.

use std::ffi::OsString;
use std::path::PathBuf;

use dunlin_client::named_file;
use dunlin_node::config::{LogFormat, Wan, ip_of, listen_address};
use dunlin_protocol::Partitioning;
use dunlin_protocol::forms::{is_word, parse_integer};

use super::args::Format;
use super::command::{Dev, MAX_NODES, Port, Serve};
use crate::cli::failure::Failure;

/// Run a cluster on this machine until Ctrl-C
///
/// Prints a table of the nodes, and then `ready` as soon as the cluster accepts writes. From then
/// on, other `dunlin` commands use this cluster by default.
///
/// With --data the cluster is persistent: run the same command again to restart it.
/// DIR/context.toml is the context file for clients. Each node keeps its configuration, data and
/// log in DIR/n1, DIR/n2 and so on.
///
/// --wan simulates cross-region latency, with up to 2% jitter, and does not need root. Only packets
/// between nodes are delayed, so a client is in the same region as the node it talks to.
#[derive(clap::Args, Default, Debug)]
#[command(after_help = "\
Examples:
  dunlin dev
  dunlin dev --nodes 5 --data ./cluster --port auto --zones a,b,c
  dunlin dev --nodes 9 --regions eu-west-1,us-west-1,ap-southeast-1 --wan aws
  dunlin dev --regions a,b,c --wan 200ms --wan-loss 0.1%
  dunlin dev --traces http://localhost:4318")]
pub(crate) struct RawDev {
    /// Number of nodes, from 1 to 32 [default: 3, or as many as the cluster in DIR has]
    #[arg(long, value_name = "N")]
    pub(crate) nodes: Option<u8>,
    /// Folder of the cluster [default: a temporary folder, deleted on exit]
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Port of the first node, or `auto` to find free ports. The other nodes use consecutive ports
    /// [default: 7400, or the port of the cluster in DIR]
    #[arg(long, value_name = "PORT")]
    pub(crate) port: Option<String>,
    /// IP address or host name to advertise, so that other machines can join [default: 127.0.0.1,
    /// or the address of the cluster in DIR]
    #[arg(long, value_name = "HOST", requires = "data")]
    pub(crate) address: Option<String>,
    /// Regions to assign to the nodes round-robin, separated by commas
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) regions: Vec<String>,
    /// Zones to assign to the nodes round-robin, separated by commas [default: one zone per node]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) zones: Vec<String>,
    /// Number of partitions as a power of two, from 6 to 16. Production clusters default to 12
    /// [default: 8, or the value of the cluster in DIR]
    #[arg(long, value_name = "BITS")]
    pub(crate) partition_bits: Option<u8>,
    /// Simulate WAN latency between regions for this run: `aws` or `gcp` for that provider's
    /// latencies, or a fixed round-trip time such as 200ms
    #[arg(long, value_name = "DISTANCES")]
    pub(crate) wan: Option<String>,
    /// Simulated packet loss between regions, such as 0.1%
    #[arg(long, value_name = "PERCENT", requires = "wan")]
    pub(crate) wan_loss: Option<String>,
    /// Format of the nodes' logs, for this run [default: text]
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    pub(crate) log_format: Option<Format>,
    /// Trace every request, for this run, and send the spans to this OpenTelemetry collector, such
    /// as http://localhost:4318
    #[arg(long, value_name = "URL")]
    pub(crate) traces: Option<String>,
    /// Let Redis commands such as MSET run key by key, for this run, instead of atomically
    #[arg(long)]
    pub(crate) redis_split: bool,
    /// Serve HTTP, S3 and Redis on all addresses, without authentication or TLS, for this run. Use
    /// it to reach a test cluster from outside its container
    #[arg(long)]
    pub(crate) open_to_everybody: bool,
    /// Let `dunlin chaos` and an HTTP API inject faults, for this run
    #[arg(long)]
    pub(crate) chaos: bool,
}

/// Run a node until SIGTERM or Ctrl-C
///
/// If the configuration lists several nodes, each runs on its own thread. If one fails, the others
/// keep running, and SIGHUP starts it again.
///
/// The node logs to stderr. Set DUNLIN_LOG to `error`, `warn`, `info` or `debug`, or to per-module
/// levels, such as `info,dunlin_node=debug`.
///
/// The node reloads changed certificate files within 10 seconds, or immediately on SIGHUP.
///
/// With --check, nothing is started or changed. The exit code is 0 if the node could start, even
/// with warnings. Otherwise the first error determines it: 2 for the configuration or a
/// certificate, 7 for a full disk, 8 for damaged data, and 1 for anything else, such as a port in
/// use.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
The configuration needs `id`, `data`, [cluster] and [tls], plus `listen` to be
reachable from other hosts. To run several nodes, make `id` a list and put
`{id}` in the per-node paths. These settings are optional:
  log_format (\"text\" or \"json\")
  [storage]  segment_bytes, memtable_bytes, cache_bytes, inline_bytes, compress,
             stage_bytes, garbage_percent, lazy_collection, open_files,
             sync_interval_millis,
             sync (\"always\", \"interval\" or \"never\"),
             pending_limit_bytes, disk_reserve_bytes,
             scrub_period (\"7d\" or \"off\"), scrub_least_rate,
             scrub_most_rate
  [network]  idle_timeout_millis, keep_alive_millis, connect_attempt_millis,
             max_mtu, max_clients, max_clients_per_address,
             client_memory_bytes, connection_memory_bytes,
             stall_timeout_millis, shutdown_millis, copy_rate,
             min_background_rate
  [values]   max_bytes, replaced_grace_seconds, unfinished_grace_seconds
  [http]     listen, tls, open_to_everybody, max_connections,
             max_connections_per_address, max_watches, memory_bytes,
             stall_timeout_millis, idle_timeout_millis
  [s3]       listen, tls, open_to_everybody, consistency, domain,
             presigned_sigv2, max_connections, max_connections_per_address,
             memory_bytes, stall_timeout_millis, idle_timeout_millis
  [redis]    listen, tls, open_to_everybody, consistency, databases, cross_key,
             scripts, strict_integers, max_value_bytes, max_connections,
             max_connections_per_address, memory_bytes, stall_timeout_millis
  [public_tls]  cert, key, min_version, only
  [tracing]  endpoint, sample, follow_callers, show_keys, queue_bytes,
             slow_request_millis, slow_disk_millis
  [wan]      round_trips, loss
Sizes and times may have units, in quotes: cache_bytes = \"1GiB\",
keep_alive_millis = \"1.5s\".

Examples:
  dunlin serve --config /etc/dunlin/node.toml
  dunlin serve --config /etc/dunlin/node.toml --log-format json
  sudo -u dunlin dunlin serve --config /etc/dunlin/node.toml --check")]
pub(crate) struct RawServe {
    /// Configuration file, in TOML
    #[arg(
        long,
        env = "DUNLIN_CONFIG",
        hide_env_values = true,
        value_name = "FILE"
    )]
    pub(crate) config: Option<OsString>,
    /// Data directory. Overrides the configuration
    #[arg(long, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Address and UDP port to listen on. Overrides the configuration
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,
    /// Write the process id to this file, and delete the file on exit
    #[arg(long, value_name = "FILE")]
    pub(crate) pid_file: Option<PathBuf>,
    /// Log format. Overrides the configuration
    #[arg(long, value_name = "FORMAT", ignore_case = true)]
    pub(crate) log_format: Option<Format>,
    /// Check the configuration, certificates, ports and disk, then exit. Run this as the node's
    /// user
    #[arg(long)]
    pub(crate) check: bool,
    /// Allow the data directory and ports to be in use, to check a running node before a restart
    #[arg(long, requires = "check")]
    pub(crate) running: bool,
    /// Stop when stdin closes, which means that the parent process has exited
    #[arg(long, hide = true)]
    pub(crate) stop_with_stdin: bool,
    /// Serve HTTP, S3 and Redis on all addresses, as `dunlin dev --open-to-everybody` does
    #[arg(long, hide = true)]
    pub(crate) expose: bool,
}

impl TryFrom<RawDev> for Dev {
    type Error = Failure;

    fn try_from(raw: RawDev) -> Result<Self, Failure> {
        let wrong = |flag: &str, why: String| Failure::usage(format!("{flag}: {why}"));
        let round_trips = raw.wan.as_deref().map(str::parse).transpose();
        let round_trips = round_trips.map_err(|why| wrong("--wan", why))?;
        let loss = raw.wan_loss.as_deref().map(str::parse).transpose();
        let loss = loss.map_err(|why| wrong("--wan-loss", why))?;
        let traces = raw.traces.as_deref().map(dunlin_node::config::traces_url);
        let traces = traces.transpose().map_err(|why| wrong("--traces", why))?;
        if raw.nodes.is_some_and(|n| n == 0 || n > MAX_NODES) {
            return Err(Failure::usage(format!(
                "--nodes must be between 1 and {MAX_NODES}"
            )));
        }
        let port = match raw.port.as_deref() {
            None => None,
            Some(text) if is_word(text, "auto") => Some(Port::Auto),
            Some(text) => match parse_integer::<u16>(text) {
                // The further nodes, and the HTTP interface of each, need ports above this one.
                Ok(port) if (1..=u16::MAX - 300).contains(&port) => Some(Port::From(port)),
                _ => {
                    return Err(Failure::usage(format!(
                        "--port must be `auto` or a number from 1 to 65235, not `{text}`"
                    )));
                }
            },
        };
        let name = raw.address.clone().filter(|host| ip_of(host).is_none());
        let address = match &name {
            Some(name) if name.contains(':') => {
                return Err(Failure::usage(
                    "--address takes no port: that is what --port is for",
                ));
            }
            Some(name) => {
                let found = listen_address(&format!("{name}:0"));
                Some(
                    found
                        .map_err(|why| Failure::usage(format!("--address: {why}")))?
                        .ip(),
                )
            }
            None => raw.address.as_deref().and_then(ip_of),
        };
        if address.is_some_and(|address| address.is_unspecified()) {
            let message = "--address: name the address at which other machines reach this one. In a container, pass --open-to-everybody instead";
            return Err(Failure::usage(message));
        }
        for (flag, names) in [("--regions", &raw.regions), ("--zones", &raw.zones)] {
            if names.iter().any(|name| name.is_empty()) {
                return Err(Failure::usage(format!(
                    "{flag} contains an empty name: separate the names by single commas"
                )));
            }
        }
        if let Some(Err(error)) = raw.partition_bits.map(Partitioning::new) {
            return Err(Failure::usage(format!("--partition-bits: {error}")));
        }
        Ok(Self {
            nodes: raw.nodes,
            data: raw.data,
            port,
            address,
            name,
            regions: raw.regions,
            zones: raw.zones,
            partition_bits: raw.partition_bits,
            traces,
            redis_split: raw.redis_split,
            is_exposed: raw.open_to_everybody,
            has_chaos: raw.chaos,
            wan: round_trips.map(|it| Wan::new(it, loss.unwrap_or_default())),
            log_format: raw.log_format.map(log_format).unwrap_or_default(),
        })
    }
}

impl TryFrom<RawServe> for Serve {
    type Error = Failure;

    fn try_from(raw: RawServe) -> Result<Self, Failure> {
        let listen = raw.listen.as_deref().map(listen_address).transpose();
        let listen = listen.map_err(|why| Failure::usage(format!("--listen: {why}")))?;
        let RawServe {
            config,
            data,
            pid_file,
            stop_with_stdin,
            ..
        } = raw;
        let config = config.and_then(named_file).ok_or_else(|| {
            Failure::usage("name the configuration file with --config or in DUNLIN_CONFIG")
        })?;
        Ok(Self {
            config,
            data,
            listen,
            pid_file,
            stop_with_stdin,
            log_format: raw.log_format.map(log_format),
            is_exposed: raw.expose,
            only_checks: raw.check,
            may_run: raw.running,
        })
    }
}

fn log_format(typed: Format) -> LogFormat {
    match typed {
        Format::Text => LogFormat::Text,
        Format::Json => LogFormat::Json,
    }
}
