//! `dunlin init`: bootstraps a cluster on its first host, and invites the other hosts.
//!
//! | The host has | The command |
//! |---|---|
//! | Nothing, or `init.toml` and no data | Creates the CA and the certificates, with any options |
//! | `init.toml` and data | Bootstraps, pins `default` to the region, and installs the issuer |
//! | `node.toml`, which forbids a bootstrap | Starts the node, and invites the missing hosts |

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dunlin_client::{Client, KeyspaceSettings};
use dunlin_node::admin::{Site, issuer};
use dunlin_node::config::{Config, host_of, ip_of, wildcard_for};
use dunlin_node::transport::tls::ClusterCa;
use dunlin_protocol::ClusterSetting;
use dunlin_protocol::message::SettingChange;
use dunlin_protocol::{RegionSettings, Status};
use tokio::time::{Instant, sleep};
use toml::Value;

use super::host::{self, CONFIG, Host, PENDING, RESUME, discard};
use super::invitees::{self, Invitee, JoinOptions, PORT};
use crate::cli::access::certificate::{load, write_new};
use crate::cli::access::context::write_for_node;
use crate::cli::context::{CONTEXT, Running, with_client};
use crate::cli::failure::Failure;
use crate::cli::members::folder::cannot;
use crate::cli::members::join::addresses;
use crate::cli::members::{count, lifetime};
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, done};

/// The folder of the CA.
const AUTHORITY: &str = "authority";
const REPLICAS: u8 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum time for a node that has just started to accept writes.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Create a cluster on this host, and print the command for each other host
///
/// Creates a CA, certificates that renew automatically, the configuration and a context for root,
/// and starts the systemd service. HTTP and the other front ends require TLS and tokens.
///
/// Run it again to resume after a failure, or to get new invitations for the hosts that have not
/// joined. It never overwrites a node.
#[derive(clap::Args, Debug)]
#[command(arg = crate::cli::syntax::args::other_region(), after_help = "\
Examples:
  sudo dunlin init --address db1 --invite db2,db3
  sudo dunlin init --address db1 --invite db2,db3 --region eu --zones a,b,c \\
      --name db.example --with s3,redis
  dunlin init --address 10.0.0.1 --out node    Without root or systemd")]
pub(crate) struct Init {
    /// Name or IP address at which nodes and clients reach this host. Another UDP port than 7400
    /// shifts the ports of the front ends by as much
    #[arg(long, value_name = "HOST[:PORT]")]
    address: String,
    /// Addresses of the other hosts, separated by commas
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    invite: Vec<String>,
    /// Region of these hosts. Keyspaces stay in it unless they are placed otherwise
    #[arg(long, value_name = "NAME", default_value = "main")]
    region: String,
    /// Zones of this host and the invited ones, in order. A shorter list repeats
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    zones: Vec<String>,
    /// Names to add to every host's certificate, such as a load balancer's
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    name: Vec<String>,
    /// Front ends to run beside HTTP, on all hosts
    #[arg(long, value_name = "NAMES", value_delimiter = ',', ignore_case = true)]
    with: Vec<FrontEnd>,
    /// Number of nodes on each host, or `auto`, as for `dunlin node join`
    #[arg(long, value_name = "N", default_value = "1")]
    nodes: String,
    /// Number of partitions as a power of two, 6 to 16. It can never change
    #[arg(long, value_name = "N", default_value_t = 12)]
    partition_bits: u8,
    /// Time until the invitations expire, such as 10m or 1d [default: 1h]
    #[arg(long, value_name = "TIME")]
    expires: Option<String>,
    /// Accept an address that is not on a network interface of this host
    #[arg(long)]
    behind_nat: bool,
    /// Put all files into this folder, and set up no service. Needs neither root nor systemd
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum FrontEnd {
    #[value(hide = true)]
    Http,
    S3,
    Redis,
}

/// The first host, as the options describe it.
struct Founder {
    place: Invitee,
    join: JoinOptions,
    partition_bits: u8,
    /// The section and the usual port of each front end.
    front_ends: Vec<(&'static str, u16)>,
}

pub(super) async fn run(common: &Common, init: Init, output: &mut Output) -> Result<(), Failure> {
    let mut site = Site::default();
    site.region = Some(invitees::region("--region", &init.region)?);
    let all = [vec![init.address], init.invite].concat();
    let mut others = invitees::parse(&all, &site, &init.zones)?;
    let mut front_ends = vec![("http", 7480)];
    front_ends.extend(init.with.contains(&FrontEnd::S3).then_some(("s3", 7615)));
    front_ends.extend(
        init.with
            .contains(&FrontEnd::Redis)
            .then_some(("redis", 6379)),
    );
    let founder = Founder {
        place: others.remove(0),
        join: JoinOptions {
            is_service: init.out.is_none(),
            nodes: count(&init.nodes)?,
            names: crate::cli::syntax::forms::hosts(&init.name),
            lifetime: lifetime(init.expires)?,
        },
        partition_bits: init.partition_bits,
        front_ends,
    };
    if !init.behind_nat {
        host::check_own(&founder.place.address)?;
    }
    let host = Host::open(common, init.out.as_deref())?;
    founder.prepare(&host, &others)?;
    let common = &host.connection(common);
    let started = bootstrap(common, &host, &founder.join.names)
        .await
        .and_then(|()| host.start());
    started.map_err(|it| it.advice(RESUME))?;
    let (config, context) = (host.config.join(CONFIG), host.config.join(CONTEXT));
    let is_running =
        host.is_service() || UdpSocket::bind(Config::load(&config, None)?[0].listen).is_err();
    let inviting = once_ready(common, async |client| {
        let missing = invitees::missing(&*client.refresh_topology().await?, others.clone());
        invitees::create(common, client, &missing, &founder.join).await
    });
    let invitations = if is_running {
        inviting.await
    } else {
        with_node(&host, CONFIG, inviting).await
    };
    let invitations = invitations.map_err(|it| it.advice(RESUME))?;

    let line = format!("the cluster is set up on {}", founder.place.address);
    let config = config.display().to_string();
    let serve = format!("dunlin serve --config {}", invitees::quote(&config));
    let (context, authority) = (context.display(), host.config.join(AUTHORITY));
    if output.is_json() {
        let mut object = done(&line);
        object.insert("config".to_owned(), config.into());
        object.insert("context".to_owned(), context.to_string().into());
        object.insert("serve".to_owned(), (!is_running).then_some(serve).into());
        object.insert("invitations".to_owned(), invitees::to_json(&invitations));
        return output.object(object);
    }
    output.line(line)?;
    if host.is_service() {
        output.line("`sudo dunlin status` shows its state.")?;
    } else {
        output.line(format!("Commands reach it with --context {context}."))?;
    }
    if authority.exists() {
        output.line(format!(
            "Move {} to a safe place off this host. It has the CA's key, which the cluster does not need.",
            authority.display()
        ))?;
    }
    if !is_running {
        output.line("")?;
        output.line("Start the node before other hosts join:")?;
        output.line(format!("  {serve}"))?;
    }
    invitees::print(&invitations, founder.join.lifetime, output)
}

impl Founder {
    /// Returns the command with the options that are fixed once there is data.
    fn receipt(&self) -> String {
        let Invitee { address, site } = &self.place;
        let with: Vec<_> = self.front_ends[1..].iter().map(|it| it.0).collect();
        let options = [
            ("address", address.clone()),
            ("region", site.region.clone().unwrap_or_default()),
            ("zones", site.zone.clone().unwrap_or_default()),
            ("name", self.join.names.join(",")),
            ("with", with.join(",")),
            ("nodes", self.join.nodes.to_string()),
            ("partition-bits", self.partition_bits.to_string()),
        ];
        let given = options.iter().filter(|(_, value)| !value.is_empty());
        given.fold("dunlin init".to_owned(), |line, (name, value)| {
            format!("{line} --{name} {}", invitees::quote(value))
        })
    }

    /// Returns the configuration. It omits defaults, so that an upgrade can improve them.
    fn config(&self, host: &Host) -> Result<String, Failure> {
        let Invitee { address, site } = &self.place;
        let (nodes, bits) = (self.join.nodes, self.partition_bits);
        let port = address.rsplit(':').next().and_then(|it| it.parse().ok());
        let ip = match host_of(address) {
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            other => ip_of(other).filter(|ip| ip.is_loopback()),
        };
        let ip = ip.unwrap_or_else(|| wildcard_for(address, Ipv4Addr::UNSPECIFIED.into()));
        let listen = |usual: u16| {
            let port = i32::from(usual) + i32::from(port.unwrap_or(PORT)) - i32::from(PORT);
            match u16::try_from(port) {
                Ok(port @ 1..) => Ok(format!("listen = \"{}\"\n", SocketAddr::new(ip, port))),
                _ => Err(Failure::usage(format!(
                    "--address: a front end would get the port {port}. Choose a port nearer to {PORT}"
                ))),
            }
        };
        let (id, own) = match nodes {
            1 => ("1".to_owned(), ""),
            _ => (format!("{:?}", Vec::from_iter(1..=nodes)), "-{id}"),
        };
        let state = host
            .is_service()
            .then(|| format!("{}/", host.state.display()));
        let state = state.unwrap_or_default();
        let [region, zone] =
            [&site.region, &site.zone].map(|it| Value::from(it.clone().unwrap_or_default()));
        // Nodes of two runs can never mix, because their clusters have different names.
        let name = blake3::hash(dunlin_node::transport::tls::draw_key()?.as_bytes()).to_hex();
        let mut text = format!(
            "id = {id}\ndata = \"{state}data{own}\"\n{}\n[cluster]\nname = \"dunlin-{}\"\n\
             partition_bits = {bits}\nbootstrap = true\nfounders = [\n",
            listen(PORT)?,
            &name[..12]
        );
        for (id, address) in (1..=nodes).zip(addresses(address).map(Value::from)) {
            text += &format!(
                "    {{ id = {id}, address = {address}, region = {region}, zone = {zone} }},\n"
            );
        }
        text += &format!(
            "]\n\n[tls]\nca = \"{state}ca.pem\"\ncert = \"{state}cert{own}.pem\"\n\
             key = \"{state}key{own}.pem\"\n"
        );
        for (section, port) in &self.front_ends {
            text += &format!("\n[{section}]\n{}", listen(*port)?);
        }
        Ok(text)
    }

    /// Creates the files that the bootstrap needs, unless it has begun with the same options.
    fn prepare(&self, host: &Host, others: &[Invitee]) -> Result<(), Failure> {
        let (pending, authority) = (host.config.join(PENDING), host.config.join(AUTHORITY));
        let text = self.config(host)?;
        let file = host::parse(&text)?;
        let configs = file.clone().check(&host.config);
        let configs = configs.map_err(|e| Failure::usage(e.to_string()))?;
        let is_done = host.config.join(CONFIG).exists();
        let is_pending = pending.exists() && host.receipt().is_some();
        if is_pending && !is_done && host.data().is_empty() {
            // No node has used these files. The one that lists them goes last.
            let mut unused = certificates(&Config::load(&pending, None)?, &authority);
            unused.push(host.config.join(CONTEXT));
            unused.iter().try_for_each(|file| discard(file))?;
            discard(&pending)?;
        } else if (is_pending || is_done) && host.receipt() == Some(self.receipt()) {
            return Ok(());
        }
        host.check_unused(&certificates(&configs, &authority))?;
        host::check_vacant(others.iter().map(|it| &*it.address))?;
        host.write_receipt(&self.receipt())?;
        host.create_config(PENDING, &text)?;

        let ca = ClusterCa::create()?;
        dunlin_durable::create_folders(&authority, 0o700)
            .map_err(|e| cannot("create", &authority, &e))?;
        write_new(&authority.join("ca-key.pem"), &ca.key_pem(), 0o600)?;
        write_new(&authority.join("ca.pem"), ca.cert_pem(), 0o644)?;
        host.create_state(&configs[0].tls.ca, ca.cert_pem())?;
        let own = host_of(&self.place.address).trim_matches(['[', ']']);
        let names = [&[own.to_owned()], &self.join.names[..]].concat();
        for config in &configs {
            let made = ca.issue_node(config.id, &names)?;
            host.create_state(&config.tls.key, &made.key_pem)?;
            host.create_state(&config.tls.cert, &made.cert_pem)?;
        }
        let all = [&self.place].into_iter().chain(others);
        write_for_node(
            &host.config,
            file,
            all.map(|it| it.address.clone()).collect(),
        )
    }
}

fn certificates(configs: &[Config], authority: &Path) -> Vec<PathBuf> {
    let files = configs.iter().map(|config| config.tls.clone());
    files
        .flat_map(|it| [it.ca, it.cert, it.key])
        .chain(["ca.pem", "ca-key.pem"].map(|it| authority.join(it)))
        .collect()
}

/// Bootstraps the cluster and installs its issuer. Only then does the host get its configuration.
async fn bootstrap(common: &Common, host: &Host, names: &[String]) -> Result<(), Failure> {
    let pending = host.config.join(PENDING);
    if !host.config.join(CONFIG).exists() {
        host.check(PENDING)?;
        let ca = load(&host.config.join(AUTHORITY))?;
        let installing = once_ready(common, async |client| {
            // New keyspaces share this assignment. Pinning them later would take one for each.
            let regions = RegionSettings::default().replicas_in(client.region(), REPLICAS);
            let pinned = KeyspaceSettings::new(&[]).regions(regions);
            Box::pin(client.alter_keyspace_with("default", &pinned)).await?;
            if !names.is_empty() {
                let change = SettingChange::new(ClusterSetting::TlsNames, Some(names.join(",")));
                Box::pin(client.change_setting(&change, common.change_timeout())).await?;
            }
            Ok(issuer::install(client, &ca).await.map(drop)?)
        });
        with_node(host, PENDING, installing).await?;
        let text = host::read(&pending)?.replacen("bootstrap = true", "bootstrap = false", 1);
        host.create_config(CONFIG, &text)?;
    }
    discard(&pending)
}

/// Repeats idempotent `work` while the node is still starting.
fn once_ready<'a, T: 'a>(
    common: &'a Common,
    work: impl AsyncFn(&Client) -> Result<T, Failure> + 'a,
) -> Running<'a, T> {
    Box::pin(async move {
        let deadline = Instant::now() + START_TIMEOUT;
        let is_early = |it: Status| it.is_transient() || it == Status::Connect;
        loop {
            match with_client(common, &work).await {
                Err(failure) if is_early(failure.status) && Instant::now() < deadline => {}
                ended => return ended,
            }
            sleep(POLL_INTERVAL).await;
        }
    })
}

/// Runs the node for as long as `work` takes. The node also stops if this process is killed.
async fn with_node<T>(host: &Host, config: &str, work: Running<'_, T>) -> Result<T, Failure> {
    let failed = |e| cannot("run", Path::new("dunlin serve"), &e);
    let mut command = host.dunlin()?;
    command.args(["serve", "--stop-with-stdin", "--config"]);
    command.arg(host.config.join(config));
    let node = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn();
    let mut node = node.map_err(failed)?;
    let exit = async {
        while node.try_wait().is_ok_and(|it| it.is_none()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    let done = tokio::select! {
        biased;
        done = work => done,
        () = exit => Err(Failure::local("the node has stopped during the setup")),
    };
    // This closes its stdin first.
    node.wait().map_err(failed)?;
    done
}
