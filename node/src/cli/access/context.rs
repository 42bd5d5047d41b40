//! `dunlin context`, and the context files that hosts get for their own nodes.

use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, fchown};
use std::path::{Path, PathBuf};

use dunlin_client::{Client, ClusterSetting, Context};
use dunlin_durable::{Draft, Kind};
use dunlin_node::config::{Config, ConfigFile, host_of};
use dunlin_node::transport::tls::{CERTIFICATE_DAYS, Expiry};
use dunlin_protocol::{Member, Status};

use super::certificate::{check_days, client_rights};
use super::rights::{RawRights, note_unknown_keyspaces};
use crate::cli::context::{CONTEXT, find, with_client};
use crate::cli::failure::Failure;
use crate::cli::members::find_issuer;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::Output;

/// Create context files, which tell clients how to reach the cluster
#[derive(clap::Subcommand, Debug)]
#[command(after_help = "\
Examples:
  sudo dunlin context create laptop    On a host: create laptop.toml
  sudo dunlin context create shop --write orders --days 90
  sudo dunlin context recover          Make this host's own context again")]
pub(crate) enum ContextTask {
    /// Create one file with the nodes' addresses, the CA, and a new certificate and key
    ///
    /// The cluster issues the certificate, so the CA's key is not needed. Without --read, --write
    /// or --admin, the client is a cluster admin. Under sudo, the file belongs to the calling user.
    Create {
        /// Name of the client, as the audit log shows it
        name: String,
        #[command(flatten)]
        rights: RawRights,
        /// Validity in days. The certificate does not renew automatically
        #[arg(long, value_name = "N", default_value_t = CERTIFICATE_DAYS)]
        days: u32,
        /// File to create. It must not exist [default: NAME.toml]
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Make a host's own admin context again, from its node's configuration
    ///
    /// It becomes context.toml beside the configuration, and names the node's certificate. The
    /// cluster need not run. With it, `dunlin context create` replaces any other lost context.
    Recover {
        /// The node's configuration
        #[arg(long, value_name = "FILE", default_value = "/etc/dunlin/node.toml")]
        config: PathBuf,
    },
}

pub(crate) async fn run(
    common: &Common,
    task: ContextTask,
    output: &mut Output,
) -> Result<(), Failure> {
    let (name, rights, days, out) = match task {
        ContextTask::Create {
            name,
            rights,
            days,
            out,
        } => (name, rights, days, out),
        ContextTask::Recover { config } => return recover(&config, output),
    };
    let rights = client_rights(&name, rights)?;
    check_days(days)?;
    let source = find(common.context.as_deref())?;
    let context = with_client(common, async |client| {
        if client
            .cluster_settings()
            .list(ClusterSetting::TlsRevoked)
            .contains(&name)
        {
            return Err(Failure::usage(format!(
                "the name `{name}` is revoked: choose another one"
            )));
        }
        let issuer = find_issuer(client, &source).await?.issuing_for(days);
        let made = issuer.issue_limited_client(&name, &rights)?;
        note_unknown_keyspaces(client, &rights);
        Ok(Context {
            cert: made.cert_pem,
            key: made.key_pem,
            ..with_members(Context::load(&source)?, client)
        })
    });
    let context = context.await?;
    let id = |name| std::env::var(name).ok()?.parse().ok();
    let caller = id("SUDO_UID").zip(id("SUDO_GID"));
    let caller = caller.filter(|_| rustix::process::geteuid().is_root());
    let file = out.unwrap_or_else(|| format!("{name}.toml").into());
    create(&file, &context, caller)?;
    let (file, until) = (file.display().to_string(), Expiry::of_pem(&context.cert)?);
    let line = format!(
        "created {file}, valid until {until}. Keep it secret, and name it in DUNLIN_CONTEXT or --context"
    );
    output.result(
        &line,
        [
            ("context", file.into()),
            ("ends_at_millis", until.at().0.into()),
        ],
    )
}

fn recover(file: &Path, output: &mut Output) -> Result<(), Failure> {
    let file = std::path::absolute(file).map_err(|e| Failure::usage(format!("--config: {e}")))?;
    let config = &Config::load(&file, None)?[0];
    let mut own = config.listen;
    if own.ip().is_unspecified() {
        own.set_ip(std::net::Ipv4Addr::LOCALHOST.into());
    }
    let founders = config.founders.members.iter().map(|it| it.address.clone());
    let nodes = [own.to_string()]
        .into_iter()
        .chain(founders.filter(|it| *it != own.to_string()));
    let file = file.with_file_name(CONTEXT);
    create(&file, &of_node(config, nodes.collect()), None)?;
    let file = file.display().to_string();
    output.result(&format!("created {file}"), [("context", file.into())])
}

/// Lists all members, the local region first. HTTP clients get only that region's hosts.
fn with_members(mut context: Context, client: &Client) -> Context {
    let topology = client.topology();
    let is_local = |member: &Member| member.region == client.region();
    let mut members: Vec<_> = topology.staying().collect();
    members.sort_by_key(|it| !is_local(it));
    let port = |address: &String| address.rsplit(':').next()?.parse::<u16>().ok();
    // Nodes that join keep the distance between their ports. Other lists are the operator's.
    if let ([http], [node, ..]) = (&context.http[..], &context.nodes[..])
        && host_of(http) == host_of(node)
        && let Some((http, node)) = port(http).zip(port(node))
    {
        let mut hosts = BTreeSet::new();
        let addresses = members
            .iter()
            .filter(|it| is_local(it))
            .map(|it| &it.address);
        let firsts = addresses.filter(|it| hosts.insert(host_of(it).to_owned()));
        let shift = |it: &String| {
            let port = port(it)?.wrapping_add(http).wrapping_sub(node);
            Some(format!("{}:{port}", host_of(it)))
        };
        context.http = firsts.filter_map(shift).collect();
    }
    context.nodes = members.iter().map(|it| it.address.clone()).collect();
    context
}

/// Writes a context into the folder of a node's configuration, unless there is one. It names the
/// node's certificate, which has admin rights and renews automatically. `nodes` begins with the
/// node's own address.
pub(crate) fn write_for_node(
    folder: &Path,
    config: ConfigFile,
    nodes: Vec<String>,
) -> Result<(), Failure> {
    let file = folder.join(CONTEXT);
    if file.exists() {
        return Ok(());
    }
    let configs = config.check(Path::new(""));
    let config = &configs.map_err(|e| Failure::new(Status::InvalidConfig, e.to_string()))?[0];
    create(&file, &of_node(config, nodes), None)
}

fn of_node(config: &Config, nodes: Vec<String>) -> Context {
    let http = config.http.iter().filter(|it| it.tls).zip(&nodes);
    let http = http.map(|(http, own)| format!("{}:{}", host_of(own), http.listen.port()));
    Context {
        cluster: None,
        ca: config.tls.ca.display().to_string(),
        cert: config.tls.cert.display().to_string(),
        key: config.tls.key.display().to_string(),
        max_mtu: None,
        http: http.collect(),
        nodes,
    }
}

fn create(file: &Path, context: &Context, owner: Option<(u32, u32)>) -> Result<(), Failure> {
    let text = toml::to_string(context).map_err(|e| Failure::local(e.to_string()))?;
    create_owned(file, &text, 0o600, owner)
}

/// Creates a file, which appears with its content and its user and group id. Fails if it exists.
pub(crate) fn create_owned(
    file: &Path,
    text: &str,
    mode: u32,
    owner: Option<(u32, u32)>,
) -> Result<(), Failure> {
    let create = || -> io::Result<()> {
        let draft = Draft::open(file, Kind::New(mode))?;
        let mut writer = draft.writer()?;
        if let Some((user, group)) = owner {
            fchown(&writer, Some(user), Some(group))?;
            // Root's umask must not lock the group out.
            writer.set_permissions(Permissions::from_mode(mode))?;
        }
        writer.write_all(text.as_bytes())?;
        draft.commit()
    };
    create().map_err(|error| match (error.kind(), file.display()) {
        (io::ErrorKind::AlreadyExists, file) => Failure::local(format!(
            "{file} exists and is not overwritten: move it away"
        )),
        (_, file) => Failure::local(format!("cannot write {file}: {error}")),
    })
}
