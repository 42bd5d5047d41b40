//! `dunlin node join`: gives this machine the nodes of a cluster that has invited it.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use dunlin_client::{Client, ConnectError, Credentials, NodeId, Options};
use dunlin_node::admin::enrolment::{check_address, enrol_beside};
use dunlin_node::admin::members::await_topology;
use dunlin_node::admin::{JoinToken, Plan, Statuses};
use dunlin_node::config::{Config, host_of};
use dunlin_node::transport::tls::{CertifiedKey, draw_key, hosts_of, public_key};
use dunlin_node::{install_authorities, install_certificate};
use dunlin_protocol::forms::{read_pem, read_text};
use dunlin_protocol::message::{Admission, Joining};
use dunlin_protocol::{Change, Status};

use super::folder::{Enrolled, Folder, key_file, with_resume_hint};
use super::setup::service::{self, Service};
use crate::cli::access::certificate::write_new;
use crate::cli::cluster::plan;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, done, say};

/// A machine that joins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Join {
    /// The token, the name of a file that has it, or `-`.
    pub(super) token: String,
    pub(super) what: JoinKind,
    /// Whether to run the node at once.
    pub(super) serve: bool,
    pub(super) service: Service,
}

/// What the machine has already.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum JoinKind {
    /// Nothing: it gets new nodes.
    New(New),
    /// The configuration of a member that needs a new certificate.
    Member(PathBuf),
}

/// The new nodes of a machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct New {
    /// Address of the first one. The others have the next ports.
    pub(super) address: String,
    /// How many there are.
    pub(super) nodes: u16,
    pub(super) hosts: Vec<String>,
    pub(super) out: Option<PathBuf>,
}

pub(super) async fn join(common: &Common, join: Join, output: &mut Output) -> Result<(), Failure> {
    if join.serve && common.at_prompt {
        return Err(Failure::usage("--serve does not work in the shell"));
    }
    let token = find_token(&join.token)?;
    if let (JoinKind::New(new), true) = (&join.what, join.service.service) {
        return Box::pin(service::join(common, &token, new, &join.service, output)).await;
    }
    let options = Options {
        timeout: common.timeout,
        ..Options::new(token.nodes().to_vec(), token.credentials())
    };
    let client = Client::connect(options)
        .await
        .map_err(|error| match error {
            // The nodes do not accept the certificate of an invitation that has expired.
            ConnectError::Refused {
                status: Status::Unauthenticated,
                ..
            } => {
                let status = Status::InvitationEnded;
                Failure::new(status, status.sentence())
            }
            error => error.into(),
        })?;
    let joined = match &join.what {
        JoinKind::New(new) => enter(common, &client, &token, new, join.serve, output).await,
        JoinKind::Member(file) => renew(common, &client, token.secret(), file, output).await,
    };
    client.close().await;
    let config = joined?;
    if !join.serve {
        return Ok(());
    }
    let program = std::env::current_exe();
    let program = program.map_err(|e| Failure::local(format!("cannot find this binary: {e}")))?;
    // This returns only if it fails.
    let error = Command::new(program)
        .args(["serve", "--config"])
        .arg(config)
        .exec();
    Err(Failure::local(format!("cannot start the node: {error}")))
}

/// Finds the token in what was typed: the token itself, the name of a file, or `-` for stdin.
fn find_token(typed: &str) -> Result<JoinToken, Failure> {
    let cannot = |e: io::Error| {
        let message = format!("cannot read an invitation from `{typed}`: {e}");
        Failure::local(message)
    };
    let (text, place) = match typed {
        "-" => (read_text(io::stdin()).map_err(cannot)?, "what stdin has"),
        _ if typed.contains(JoinToken::START) && !Path::new(typed).exists() => {
            (typed.to_owned(), "this")
        }
        file => (File::open(file).and_then(read_text).map_err(cannot)?, file),
    };
    JoinToken::parse(&text).ok_or_else(|| {
        let message = format!(
            "{place} is not a complete invitation, which is one word that begins with `{}`",
            JoinToken::START
        );
        Failure::new(Status::InvalidArgument, message)
    })
}

/// Joins, and creates the files of the nodes. Returns the configuration.
async fn enter(
    common: &Common,
    client: &Client,
    token: &JoinToken,
    new: &New,
    serves: bool,
    output: &mut Output,
) -> Result<PathBuf, Failure> {
    let folder = Folder::begin(common, new, &token.secret(), &client.topology())?;
    let entered = enrol(common, client, token, new, folder.keys()).await?;
    let nodes: Vec<_> = entered.nodes.iter().map(|(node, _)| *node).collect();
    match folder.check_inherited_files(&entered) {
        Err(failure) if serves => return Err(with_resume_hint(nodes[0], failure)),
        Err(failure) => say(&format!("warning: {failure}")),
        Ok(()) => {}
    }
    let folder = folder.finish(entered)?;
    let config = folder.join("node.toml");
    let serve = format!("dunlin serve --config {}", config.display());
    let (who, them, they) = match nodes.as_slice() {
        [node] => (format!("node {node} has"), "it", "It then gets its"),
        nodes => {
            let ids: Vec<_> = nodes.iter().map(NodeId::to_string).collect();
            let who = format!("nodes {} have", ids.join(", "));
            (who, "them", "They then get their")
        }
    };
    if output.is_json() {
        let mut object = done(&format!("{who} joined"));
        object.insert(
            "nodes".to_owned(),
            nodes.iter().map(|node| node.0).collect(),
        );
        object.insert("folder".to_owned(), folder.display().to_string().into());
        object.insert("serve".to_owned(), serve.into());
        output.object(object)?;
    } else if serves {
        output.line(format!("{who} joined. From now on, start {them} with:"))?;
        output.line(format!("  {serve}"))?;
    } else {
        output.line(format!("{who} joined. Start {them} with:"))?;
        output.line(format!("  {serve}"))?;
        output.line(format!("{they} share of the data."))?;
    }
    Ok(config)
}

/// Makes the machine's nodes members. The invitation admits the first one, which has the rights to
/// enrol the others.
async fn enrol(
    common: &Common,
    client: &Client,
    token: &JoinToken,
    new: &New,
    keys: &[String],
) -> Result<Enrolled, Failure> {
    let mut hosts = vec![host_of(&new.address).trim_matches(['[', ']']).to_owned()];
    hosts.extend(new.hosts.iter().cloned());
    let joining = addresses(&new.address).zip(keys).map(|(address, key)| {
        Ok(Joining {
            invitation: Bytes::copy_from_slice(&token.secret()),
            key: public_key(key)?.into(),
            address,
            hosts: hosts.clone(),
        })
    });
    let joining = joining.collect::<Result<Vec<_>, Failure>>()?;
    let [joining, others @ ..] = joining.as_slice() else {
        return Err(Failure::local("it has no key"));
    };
    // The invitation is used up once the first node has joined.
    for other in others {
        check_address(&client.topology(), other)?;
    }
    let timeout = common.change_timeout();
    let joined = client.join(joining.clone(), timeout).await;
    let Admission {
        node,
        certificate,
        authorities,
        settings,
    } = joined.map_err(|error| {
        let failure = Failure::from(error);
        match failure.status {
            Status::InvitationUsed => failure.advice(
                "If it was this one, run the original command again, in the same folder and with the same --out",
            ),
            _ => failure,
        }
    })?;
    let (first, topology) =
        await_topology(client, timeout, |topology| topology.member(node).cloned())
            .await
            .map_err(|error| with_resume_hint(node, error.into()))?;
    let mut entered = Enrolled {
        nodes: vec![(node, certificate.clone())],
        address: first.address.clone(),
        authorities,
        settings,
        topology,
    };
    if others.is_empty() {
        return Ok(entered);
    }
    let credentials = Credentials {
        ca_pem: entered.authorities.clone(),
        cert_pem: certificate,
        key_pem: keys[0].clone(),
    };
    let member = Client::connect(Options {
        timeout: common.timeout,
        ..Options::new(token.nodes().to_vec(), credentials)
    });
    let member = member
        .await
        .map_err(|error| with_resume_hint(node, error.into()))?;
    let enrolled = Box::pin(async {
        for other in others {
            let enrolled = enrol_beside(&member, &first, other).await;
            let (node, certificate, topology) = enrolled?;
            entered.nodes.push((node, certificate));
            entered.topology = topology;
        }
        Ok(entered)
    });
    let enrolled = enrolled.await;
    if let Ok(entered) = &enrolled
        && !common.json
        && let Some(plan) = Box::pin(plan_start(common, &member, entered)).await
    {
        let (count, moves) = (entered.nodes.len(), plan::summary(&plan));
        say(&format!("note: once these {count} nodes run, {moves}"));
    }
    member.close().await;
    enrolled.map_err(|failure| with_resume_hint(node, failure))
}

/// Plans what moves when the new nodes start. The invitation may have planned for fewer nodes.
async fn plan_start(common: &Common, member: &Client, entered: &Enrolled) -> Option<Plan> {
    let start = Change::Settle(entered.nodes.iter().map(|(node, _)| *node).collect());
    let mut seen = member.status().await.ok()?;
    seen.members.retain(|it| it.alive);
    let statuses = Statuses::ask(member, seen, common.timeout).await.ok()?;
    Plan::new(&entered.topology, &start, &statuses).ok()
}

/// Returns this address, then the same with the next port, and so on.
pub(super) fn addresses(first: &str) -> impl Iterator<Item = String> {
    let (host, port) = first.rsplit_once(':').unwrap_or((first, ""));
    let ports = port.parse::<u16>().unwrap_or_default()..=u16::MAX;
    ports.map(move |port| format!("{host}:{port}"))
}

/// Fetches a new certificate for a member. Returns its configuration.
async fn renew(
    common: &Common,
    client: &Client,
    secret: [u8; 32],
    file: &Path,
    output: &mut Output,
) -> Result<PathBuf, Failure> {
    let configs = Config::load(file, None)?;
    let cannot = |e: io::Error| Failure::local(format!("the certificate's files: {e}"));
    // An interrupted attempt resumes with the same key. If the file is for several nodes, only the
    // answer tells which of them is invited. They have the same names, and the files of one that
    // has left may be gone.
    let mut certificates = configs.iter().map(|config| &config.tls.cert);
    let known = certificates.find(|file| file.exists());
    let known = known.unwrap_or(&configs[0].tls.cert);
    let next = file.with_file_name(key_file(&secret));
    if !next.exists() {
        write_new(&next, &draw_key()?, 0o600)?;
    }
    let key_pem = File::open(&next).and_then(read_pem).map_err(cannot)?;
    let joining = Joining {
        invitation: Bytes::copy_from_slice(&secret),
        key: public_key(&key_pem)?.into(),
        address: String::new(),
        hosts: hosts_of(&File::open(known).and_then(read_pem).map_err(cannot)?)?,
    };
    let admission = client.join(joining, common.change_timeout()).await?;
    let node = admission.node;
    let Some(config) = configs.iter().find(|config| config.id == node) else {
        let message = format!(
            "the invitation was for node {node}, and {} is the configuration of another one",
            file.display()
        );
        return Err(Failure::new(Status::IdentityMismatch, message));
    };
    let files = &config.tls;
    let made = CertifiedKey {
        cert_pem: admission.certificate,
        key_pem,
    };
    // The CA may have been replaced since the node ran.
    install_authorities(files, &admission.authorities).map_err(cannot)?;
    install_certificate(files, &made).map_err(cannot)?;
    dunlin_durable::remove(&next).map_err(cannot)?;
    let start = match configs.len() {
        1 => "can be started",
        _ => "starts with its process, or within seconds if that is running",
    };
    let line = format!("node {node} has a new certificate, and {start}");
    output.result(&line, [("node", node.0.into())])?;
    Ok(file.to_owned())
}
