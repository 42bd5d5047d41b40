//! `dunlin node join --service`: joins as the service user, and starts the systemd service.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::Stdio;

use dunlin_client::{Context, NodeId};
use dunlin_node::admin::JoinToken;
use dunlin_node::config::Config;
use dunlin_protocol::Topology;

use super::host::{self, CONFIG, Host, RESUME, discard};
use crate::cli::access::context::write_for_node;
use crate::cli::cluster::ask_all;
use crate::cli::context::{CONTEXT, with_client};
use crate::cli::failure::Failure;
use crate::cli::members::folder::{cannot, check_inherited_files, key_file};
use crate::cli::members::join::New;
use crate::cli::members::waiting::wait;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::Output;

#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
pub(crate) struct Service {
    /// Set up and start the systemd service, give root a context, and wait for rebalancing
    #[arg(long, conflicts_with_all = ["out", "config", "serve"])]
    pub(crate) service: bool,
    /// With --service, return once the node runs, and rebalance in the background
    #[arg(long, requires = "service")]
    no_wait: bool,
    /// With --service, accept an address that is not on a network interface of this host
    #[arg(long, requires = "service")]
    behind_nat: bool,
}

pub(crate) async fn join(
    common: &Common,
    token: &JoinToken,
    new: &New,
    options: &Service,
    output: &mut Output,
) -> Result<(), Failure> {
    if !options.behind_nat {
        host::check_own(&new.address)?;
    }
    let host = Host::open(common, None)?;
    let (config, keys) = (host.config.join(CONFIG), key_file(&token.secret()));
    let receipt = format!(
        "dunlin node join --service --address {} --nodes {} <invitation {}>",
        new.address,
        new.nodes,
        keys.rsplit('-').next().unwrap_or_default()
    );
    if host.receipt().as_ref() != Some(&receipt) {
        host.check_unused(&["ca.pem", "cert.pem", "key.pem"].map(|it| host.state.join(it)))?;
        host.write_receipt(&receipt)?;
    }
    if !config.exists() && !host.state.join(CONFIG).exists() {
        enrol(common, &host, token, new)?;
    }
    // From here on, resuming does not need a valid invitation.
    install(&host, &keys).map_err(|it| it.advice(RESUME))?;
    let nodes = Config::load(&config, None)?;
    let common = &host.connection(common);
    let essential = with_client(common, async |client| {
        if !options.no_wait {
            wait(common, client, None).await?;
        }
        let statuses = ask_all(common, client).await?;
        let topology = client.refresh_topology().await?;
        Ok(essential_hosts(&topology, |node| statuses.is_working(node)))
    });
    let essential = essential.await?;
    let verdict = if essential.is_empty() {
        "Any one host may now fail".to_owned()
    } else {
        let hosts = essential.join(" or ");
        format!(
            "The cluster cannot yet lose {hosts}: that takes three live replicas on three hosts"
        )
    };
    let facts = [
        ("nodes", nodes.iter().map(|it| it.id.0).collect()),
        ("config", config.display().to_string().into()),
        ("essential_hosts", essential.into()),
    ];
    let line = format!(
        "{} has joined, and its service runs. {verdict}",
        new.address
    );
    output.result(&line, facts)
}

/// Runs a plain `node join` as the service user.
fn enrol(common: &Common, host: &Host, token: &JoinToken, new: &New) -> Result<(), Failure> {
    let mut command = host.dunlin()?;
    command.args(["node", "join", "-", "--json", "--address", &new.address]);
    command.args(["--nodes", &new.nodes.to_string()]);
    command.arg("--out").arg(&host.state);
    command.args(new.hosts.iter().map(|name| format!("--hosts={name}")));
    if common.own_timeout {
        command.arg(format!("--timeout={}ms", common.timeout.as_millis()));
    }
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let ended = command
        .stderr(Stdio::piped())
        .spawn()
        .and_then(|mut child| {
            if let Some(mut stdin) = child.stdin.take() {
                // A process that ends early reports its own error.
                let _ = stdin.write_all(token.text().as_bytes());
            }
            child.wait_with_output()
        });
    host::succeeded(&ended.map_err(|e| cannot("run", Path::new(command.get_program()), &e))?)
}

/// Moves the configuration and the context to root's folder, and starts the service.
fn install(host: &Host, keys: &str) -> Result<(), Failure> {
    let config = host.config.join(CONFIG);
    if !config.exists() {
        let mut file = host::parse(&host::read(&host.state.join(CONFIG))?)?;
        host.anchor(&mut file);
        let text = toml::to_string(&file).map_err(|e| Failure::local(e.to_string()))?;
        let nodes = Context::load(host.state.join(CONTEXT))?.nodes;
        write_for_node(&host.config, file, nodes)?;
        host.create_config(CONFIG, &text)?;
    }
    // The keys go first: without a configuration, they would let a join recreate the data.
    for name in [keys, CONFIG, CONTEXT] {
        discard(&host.state.join(name))?;
    }
    check_inherited_files(&host::read(&config)?, &host.config)?;
    host.start()
}

/// Returns the live hosts without which a keyspace or the keepers would have no quorum.
fn essential_hosts(topology: &Topology, is_alive: impl Fn(NodeId) -> bool) -> Vec<String> {
    let used: BTreeSet<_> = topology.live_keyspaces().map(|it| it.assignment).collect();
    let alive = || topology.members.iter().filter(|it| is_alive(it.id));
    let is_essential = |host: &String| {
        let rest: BTreeSet<_> = alive()
            .filter(|it| it.host != *host)
            .map(|it| it.id)
            .collect();
        let assignments = used
            .iter()
            .map(|at| &topology.assignments[usize::from(*at)]);
        let mut all = assignments
            .flat_map(|it| &it.partitions)
            .chain([&topology.keepers]);
        all.any(|replicas| !replicas.has_quorum(|node| rest.contains(&node)))
    };
    let hosts: BTreeSet<_> = alive().map(|it| it.host.clone()).collect();
    hosts.into_iter().filter(is_essential).collect()
}
