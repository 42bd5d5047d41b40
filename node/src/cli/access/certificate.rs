//! `dunlin certificate`: creates the certificates of a cluster.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use dunlin_client::{Client, Context};
use dunlin_node::admin::issuer;
use dunlin_node::transport::tls::{
    AUTHORITY_DAYS, CERTIFICATE_DAYS, CertifiedKey, ClusterCa, Expiry, TlsError,
};
use dunlin_protocol::forms::read_pem;
use dunlin_protocol::{NodeId, Rights, Status};

use super::revocation::Revoke;
use super::rights::RawRights;
use crate::cli::context::{find, with_client};
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, say};

/// Longest validity, a century. More is a typing error.
const MOST_DAYS: u32 = 36_500;

/// Create the certificates of a cluster
///
/// Every node and client needs a certificate issued by the cluster's certificate authority (CA).
/// The command never overwrites a file.
///
/// To renew a certificate, create a new one in another folder and move its files over the old ones.
/// A running node reloads them automatically.
///
/// To replace the CA, follow docs/security.md#replacing-the-ca.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  dunlin certificate authority    Create the CA: ca.pem and its key, ca-key.pem
  dunlin certificate node 1       Create the certificate of the node with id 1
  dunlin certificate delegate     Let the cluster issue node certificates
  dunlin certificate client --days 30
                                  Create a certificate for clients
  dunlin certificate client report --read default
                                  Create one with read access to one keyspace
  dunlin certificate revoke report
                                  Lock it out again")]
pub(crate) struct RawCertificate {
    #[command(subcommand)]
    kind: RawKind,
}

#[derive(clap::Subcommand, Debug)]
enum RawKind {
    /// Create the CA that issues all other certificates: ca.pem and ca-key.pem
    Authority {
        #[command(flatten)]
        folder: RawOut,
        /// Validity in days
        #[arg(long, value_name = "N", default_value_t = AUTHORITY_DAYS)]
        days: u32,
    },
    /// Create the certificate of a node: node-ID.pem and node-ID-key.pem
    Node {
        /// Id of the node, as in its configuration
        id: u64,
        /// Host names and IP addresses of the node, separated by commas. HTTPS clients verify them.
        /// `localhost` is always included
        #[arg(long, value_name = "NAMES", value_delimiter = ',')]
        hosts: Vec<String>,
        #[command(flatten)]
        issue: RawIssue,
    },
    /// Create the certificate of a client: NAME.pem and NAME-key.pem
    ///
    /// Without --read, --write or --admin, the client is a cluster admin.
    Client {
        /// Name of the client
        #[arg(default_value = "client")]
        name: String,
        #[command(flatten)]
        rights: RawRights,
        #[command(flatten)]
        issue: RawIssue,
    },
    /// Let the running cluster issue node certificates automatically
    ///
    /// The cluster gets an intermediate CA, signed by your CA. Your CA key never leaves this
    /// machine. Select the cluster with --context.
    Delegate {
        /// Folder with ca.pem and ca-key.pem
        #[arg(long, value_name = "DIR", default_value = ".")]
        authority: PathBuf,
    },
    Revoke(Revoke),
}

/// A task that needs a running cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Online {
    /// With the folder of the authority that vouches for the cluster's own one.
    Delegate(PathBuf),
    Revoke(Revoke),
}

impl RawCertificate {
    /// Returns the task if it needs a running cluster.
    pub(crate) fn online(&self) -> Option<Online> {
        match &self.kind {
            RawKind::Delegate { authority } => Some(Online::Delegate(authority.clone())),
            RawKind::Revoke(task) => Some(Online::Revoke(task.clone())),
            _ => None,
        }
    }
}

#[derive(clap::Args, Debug)]
struct RawOut {
    /// Folder for the new files
    #[arg(long, value_name = "DIR", default_value = ".")]
    out: PathBuf,
}

#[derive(clap::Args, Debug)]
struct RawIssue {
    #[command(flatten)]
    folder: RawOut,
    /// Folder with ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR", default_value = ".")]
    authority: PathBuf,
    /// Validity in days. The certificate expires no later than the CA
    #[arg(long, value_name = "N", default_value_t = CERTIFICATE_DAYS)]
    days: u32,
}

/// A certificate to create.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Certificate {
    subject: Subject,
    days: u32,
    out: PathBuf,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Subject {
    Authority,
    Node {
        id: NodeId,
        hosts: Vec<String>,
        authority: PathBuf,
    },
    Client {
        name: String,
        rights: Rights,
        authority: PathBuf,
    },
}

impl TryFrom<RawCertificate> for Certificate {
    type Error = Failure;

    fn try_from(raw: RawCertificate) -> Result<Self, Failure> {
        let (subject, days, out) = match raw.kind {
            RawKind::Authority { folder, days } => (Subject::Authority, days, folder.out),
            RawKind::Node {
                id,
                hosts,
                issue:
                    RawIssue {
                        folder,
                        authority,
                        days,
                    },
            } => {
                if id == 0 {
                    return Err(Failure::usage("ID: node ids begin at 1"));
                }
                (
                    Subject::Node {
                        id: NodeId(id),
                        hosts: crate::cli::syntax::forms::hosts(&hosts),
                        authority,
                    },
                    days,
                    folder.out,
                )
            }
            RawKind::Client {
                name,
                rights,
                issue:
                    RawIssue {
                        folder,
                        authority,
                        days,
                    },
            } => {
                let rights = client_rights(&name, rights)?;
                let subject = Subject::Client {
                    name,
                    rights,
                    authority,
                };
                (subject, days, folder.out)
            }
            RawKind::Delegate { .. } | RawKind::Revoke(_) => {
                return Err(Failure::usage("the command needs a running cluster"));
            }
        };
        check_days(days)?;
        Ok(Self { subject, days, out })
    }
}

/// Checks a client's name, and returns its rights: all, if none are named.
pub(super) fn client_rights(name: &str, rights: RawRights) -> Result<Rights, Failure> {
    // The name becomes a file name.
    if name.is_empty()
        || name.len() > 64
        || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
    {
        return Err(Failure::usage(
            "NAME must have 1 to 64 letters, digits and hyphens",
        ));
    }
    let named = Rights::try_from(rights)?;
    Ok(if named.are_none() {
        Rights::all()
    } else {
        named
    })
}

pub(super) fn check_days(days: u32) -> Result<(), Failure> {
    if !(1..=MOST_DAYS).contains(&days) {
        return Err(Failure::usage(format!(
            "--days must be between 1 and {MOST_DAYS}"
        )));
    }
    Ok(())
}

pub(crate) fn run(command: &Certificate, output: &mut Output) -> Result<(), Failure> {
    let Certificate { subject, days, out } = command;
    let failed = |e: TlsError| Failure::local(e.to_string());
    let (name, made) = match subject {
        Subject::Authority => {
            let ca = ClusterCa::create_for(*days).map_err(failed)?;
            (
                "ca".to_owned(),
                CertifiedKey {
                    cert_pem: ca.cert_pem().to_owned(),
                    key_pem: ca.key_pem(),
                },
            )
        }
        Subject::Node {
            id,
            hosts,
            authority,
        } => {
            let made = load(authority)?
                .issuing_for(*days)
                .issue_node(*id, hosts)
                .map_err(failed)?;
            (format!("node-{id}"), made)
        }
        Subject::Client {
            name,
            rights,
            authority,
        } => (
            name.clone(),
            load(authority)?
                .issuing_for(*days)
                .issue_limited_client(name, rights)
                .map_err(failed)?,
        ),
    };
    let out = out.strip_prefix(".").unwrap_or(out);
    let (cert, key) = (
        out.join(format!("{name}.pem")),
        out.join(format!("{name}-key.pem")),
    );
    dunlin_durable::create_folders(out, 0o777)
        .map_err(|e| Failure::local(format!("cannot create {}: {e}", out.display())))?;
    // The key is written first: if it exists already, no certificate is left beside a key that does
    // not match.
    write_new(&key, &made.key_pem, 0o600)?;
    if let Err(failure) = write_new(&cert, &made.cert_pem, 0o644) {
        dunlin_durable::remove(&key).map_err(|e| {
            Failure::local(format!("{failure}; cannot delete {}: {e}", key.display()))
        })?;
        return Err(failure);
    }
    let until = Expiry::of_pem(&made.cert_pem).map_err(failed)?;
    let (cert, key) = (cert.display().to_string(), key.display().to_string());
    let line = format!("created {cert} and its secret key {key}, valid until {until}");
    let facts = [
        ("cert", cert.into()),
        ("key", key.into()),
        ("ends_at_millis", until.at().0.into()),
    ];
    output.result(&line, facts)
}

pub(crate) async fn run_online(
    common: &Common,
    task: Online,
    output: &mut Output,
) -> Result<(), Failure> {
    let root = match task {
        Online::Delegate(authority) => load(&authority)?,
        Online::Revoke(task) => return task.run(common, output).await,
    };
    with_client(common, async |client| {
        Ok(issuer::install(client, &root).await?)
    })
    .await?;
    output.result(
        "from now on, the cluster issues the certificates of its nodes",
        [],
    )
}

/// Loads the authority in a folder.
pub(crate) fn load(folder: &Path) -> Result<ClusterCa, Failure> {
    let read = |name: &str| {
        let file = folder.join(name);
        File::open(&file).and_then(read_pem).map_err(|e| {
            let advice = "create a CA with `dunlin certificate authority`, or pass its folder as --authority";
            Failure::local(format!("cannot read {}: {e}; {advice}", file.display()))
        })
    };
    ClusterCa::load(&read("ca.pem")?, &read("ca-key.pem")?).map_err(|e| {
        Failure::new(
            Status::InvalidConfig,
            format!("cannot use the CA in {}: {e}", folder.display()),
        )
    })
}

/// Creates a file with `text` as its content, or nothing at all. Fails if the file exists.
pub(crate) fn write_new(file: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    match dunlin_durable::write(file, text, dunlin_durable::Kind::New(mode)) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Err(Failure::local(format!(
            "{} exists and is not overwritten: pass another folder as --out",
            file.display()
        ))),
        Err(error) => Err(Failure::local(format!(
            "cannot write {}: {error}",
            file.display()
        ))),
    }
}

/// Prints a note for each certificate that expires soon: the client's own, and those of the
/// connected nodes.
pub(crate) async fn warn_of_expiry(
    common: &Common,
    client: &Client,
    nodes: impl Iterator<Item = NodeId>,
) -> Result<(), Failure> {
    // TLS goes by the machines' clocks, not by the cluster's time.
    let now = dunlin_node::system_time();
    // A context that came through a pipe cannot be read a second time.
    let file = Some(find(common.context.as_deref())?).filter(|file| file.is_file());
    let context = file.map(Context::load).transpose()?;
    let own = context.and_then(|context| Expiry::of_pem(&context.cert).ok());
    if let Some(warning) = own.and_then(|expiry| expiry.warning(now)) {
        say(&format!(
            "note: the client's certificate {warning}: create a new one with `dunlin certificate client`"
        ));
    }
    let warnings = nodes.filter_map(|node| {
        let expiry = Expiry::of_der(&client.certificate_of(node)?).ok()?;
        Some((node, expiry.warning(now)?))
    });
    let warnings: Vec<_> = warnings.collect();
    if warnings.is_empty() {
        return Ok(());
    }
    // A client with fewer rights does not see whether the cluster has an issuer.
    let advice = match issuer::find(client).await {
        Ok(Some(_)) => {
            "the cluster should have renewed it, unless its CA is expiring too: see the node's log"
        }
        _ => "let the cluster renew it with `dunlin certificate delegate`",
    };
    for (node, warning) in warnings {
        say(&format!(
            "note: the certificate of node {node} {warning}: {advice}"
        ));
    }
    Ok(())
}
