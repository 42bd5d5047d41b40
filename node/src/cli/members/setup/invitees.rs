//! Invitations for named hosts, each with the complete command to run there.

use std::time::Duration;

use dunlin_client::Client;
use dunlin_membership::next_topology;
use dunlin_node::admin::invitations::Purpose;
use dunlin_node::admin::{Plan, Site, Statuses};
use dunlin_node::config::{check_public_address, host_of, ip_of};
use dunlin_protocol::forms::trim;
use dunlin_protocol::x509::Fields;
use dunlin_protocol::{Change, DataId, Millis, Topology};
use serde_json::{Value, json};

use super::unpinned::Unpinned;
use crate::cli::cluster::ask_all;
use crate::cli::context::find;
use crate::cli::failure::Failure;
use crate::cli::members::confirm;
use crate::cli::members::invite::{self, Invite};
use crate::cli::members::join::addresses;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::{Output, counted, done, say};
use crate::cli::terminal::question::ask;

/// The port of an address that names none.
pub(super) const PORT: u16 = 7400;

#[derive(clap::Args, Clone, PartialEq, Eq, Debug)]
#[command(group = clap::ArgGroup::new("named").args(["hosts", "witness"]).multiple(true))]
pub(crate) struct Hosts {
    /// Addresses of the new hosts as HOST or HOST:PORT, separated by commas
    #[arg(value_delimiter = ',', conflicts_with = "host")]
    hosts: Vec<String>,
    /// Zones of these hosts, in order. A shorter list repeats
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    #[arg(requires = "hosts", conflicts_with = "zone")]
    zones: Vec<String>,
    /// Also invite this host as a witness: a node of weight 0 in a region of its own
    #[arg(long, value_name = "HOST")]
    witness: Option<String>,
    /// Region of the witness
    #[arg(
        long,
        value_name = "NAME",
        default_value = "witness",
        requires = "witness"
    )]
    witness_region: String,
    /// Let keyspaces spread into the second region, instead of pinning them to the first
    #[arg(long, requires = "hosts")]
    spread: bool,
    /// Print commands that need neither root nor systemd
    #[arg(long, requires = "named")]
    no_service: bool,
}

/// A host to invite.
#[derive(Clone)]
pub(super) struct Invitee {
    pub(super) address: String,
    pub(super) site: Site,
}

/// What the invitations of one command have in common.
pub(crate) struct JoinOptions {
    pub(crate) is_service: bool,
    pub(crate) nodes: u16,
    /// Further names for the certificates.
    pub(crate) names: Vec<String>,
    pub(crate) lifetime: Duration,
}

pub(super) struct Invitation {
    address: String,
    token: String,
    command: String,
    ends_at: Millis,
}

impl JoinOptions {
    /// Returns the command with which the host at `address` joins.
    pub(crate) fn command(&self, address: &str, site: &Site, token: &str) -> String {
        let mut command = if self.is_service {
            "sudo dunlin node join --service".to_owned()
        } else {
            "dunlin node join --serve".to_owned()
        };
        command += &format!(" --address {}", quote(address));
        if self.nodes_at(site) > 1 {
            command += &format!(" --nodes {}", self.nodes);
        }
        if !self.names.is_empty() {
            command += &format!(" --hosts {}", quote(&self.names.join(",")));
        }
        format!("{command} {token}")
    }

    fn nodes_at(&self, site: &Site) -> u16 {
        if site.weight == Some(0) {
            1
        } else {
            self.nodes
        }
    }
}

impl Hosts {
    pub(crate) fn is_empty(&self) -> bool {
        self.hosts.is_empty() && self.witness.is_none()
    }

    fn invitees(&self, site: &Site, topology: &Topology) -> Result<Vec<Invitee>, Failure> {
        let mut all = parse(&self.hosts, site, &self.zones)?;
        if let Some(witness) = &self.witness {
            let name = region("--witness-region", &self.witness_region)?;
            let has_data = topology
                .staying()
                .any(|it| it.region == name && it.weight > 0);
            if has_data || site.region.as_ref() == Some(&name) {
                return Err(Failure::usage(format!(
                    "a witness in the region {name:?} would fail with it: name a third region with --witness-region"
                )));
            }
            let mut site = Site::default();
            (site.region, site.weight) = (Some(name), Some(0));
            add(&mut all, witness, site)?;
        }
        Ok(missing(topology, all))
    }
}

/// Runs `dunlin node invite HOSTS`.
pub(crate) async fn invite(
    common: &Common,
    client: &Client,
    task: Invite,
    hosts: Hosts,
    output: &mut Output,
) -> Result<(), Failure> {
    let topology = client.refresh_topology().await?;
    let statuses = ask_all(common, client).await?;
    let mut site = task.machine.site;
    if !hosts.hosts.is_empty() {
        site.region = site.region.map(|it| region("--region", &it)).transpose()?;
        let is_alike = |known: &&str| {
            site.region
                .as_ref()
                .is_some_and(|it| it != known && it.eq_ignore_ascii_case(known))
        };
        if let Some(known) = topology.regions().into_iter().find(is_alike) {
            return Err(Failure::usage(format!(
                "--region differs from {known:?} only in case: use that name, or another one"
            )));
        }
        site = site.within(&topology)?;
    } else if site != Site::default() {
        let message = "--region, --zone, --host and --weight do not apply to the witness: name HOSTS, or use --witness-region";
        return Err(Failure::usage(message));
    }
    let invitees = hosts.invitees(&site, &topology)?;
    let options = JoinOptions {
        is_service: !hosts.no_service,
        nodes: task.machine.nodes,
        names: shared_names(client),
        lifetime: task.lifetime,
    };
    let mut topology = Topology::clone(&topology);
    let mut unpinned = invitees
        .first()
        .and_then(|it| Unpinned::of(&topology, &it.site));
    if let Some(unpinned) = unpinned.as_mut().filter(|_| !hosts.spread) {
        unpinned.plan_to_pin(&mut topology)?;
    }
    let plan = plan(&topology, &invitees, &options, &statuses)?;
    let mut notes = plan.obstacles(|node| statuses.is_working(node)).sentences();
    notes.extend(unpinned.as_ref().map(Unpinned::note));
    if invitees.iter().any(|it| it.site.weight == Some(0)) {
        notes.push(
            "the witness will store a replica of `system`, including the issuer's key".to_owned(),
        );
    }
    if plan.next.regions().len() == 2 && topology.regions().len() == 1 {
        notes.push("with two regions, an outage of one can stop changes of tokens, keyspaces and members in the other. Add a third with --witness HOST".to_owned());
    }
    if !output.is_json() {
        notes.iter().for_each(|it| say(&format!("note: {it}")));
    }
    let count = counted(invitees.len() as u64, "host");
    let mut pinned = Vec::new();
    if let Some(unpinned) = unpinned.filter(Unpinned::will_pin) {
        // The plan is not shown, because only `system` moves to the new hosts.
        if !task.yes && !ask(&format!("Pin these keyspaces, and invite {count}? [y/N] "))? {
            return Ok(());
        }
        pinned = unpinned.pin(client).await?;
    } else if !invitees.is_empty() && !confirm(&plan, task.yes, &format!("Invite {count}"), output)?
    {
        return Ok(());
    }
    let invitations = create(common, client, &invitees, &options).await?;
    if !output.is_json() {
        return print(&invitations, options.lifetime, output);
    }
    let mut object = done(&format!("invited {count}"));
    object.insert("invitations".to_owned(), to_json(&invitations));
    object.insert("pinned".to_owned(), pinned.into());
    object.insert(
        "notes".to_owned(),
        [&notes[..], plan.notes()].concat().into(),
    );
    output.object(object)
}

/// Plans what moves once all hosts have joined and run.
fn plan(
    topology: &Topology,
    invitees: &[Invitee],
    options: &JoinOptions,
    statuses: &Statuses,
) -> Result<Plan, Failure> {
    let mut joined = topology.clone();
    for Invitee { address, site } in invitees {
        for address in addresses(address).take(options.nodes_at(site).into()) {
            let data = DataId(joined.next_node.0.into());
            let change = Change::Join(site.clone().member(&address, data, None));
            let next = next_topology(&joined, &change);
            joined = next
                .map_err(|e| Failure::usage(e.to_string()))?
                .unwrap_or(joined);
        }
    }
    let new = joined.newcomers.keys().copied();
    let start = Change::Settle(new.filter(|it| topology.member(*it).is_none()).collect());
    Ok(Plan::new(&joined, &start, statuses)?)
}

/// Parses the addresses of hosts, and gives each its zone.
pub(super) fn parse(
    hosts: &[String],
    site: &Site,
    zones: &[String],
) -> Result<Vec<Invitee>, Failure> {
    if zones.len() > hosts.len() || zones.iter().any(String::is_empty) {
        return Err(Failure::usage(
            "--zones has an empty name, or more zones than there are hosts",
        ));
    }
    let (mut all, mut zones) = (Vec::new(), zones.iter().cycle());
    for host in hosts {
        let mut site = site.clone();
        site.zone = zones.next().cloned().or(site.zone);
        add(&mut all, host, site)?;
    }
    Ok(all)
}

fn add(all: &mut Vec<Invitee>, host: &str, site: Site) -> Result<(), Failure> {
    let host = trim(host);
    let address = match ip_of(host) {
        Some(ip) if ip.is_ipv6() && !host.starts_with('[') => format!("[{host}]:{PORT}"),
        None if host.contains(':') => host.to_owned(),
        _ => format!("{host}:{PORT}"),
    };
    check_public_address(&address).map_err(Failure::usage)?;
    if all
        .iter()
        .any(|it| it.address.eq_ignore_ascii_case(&address))
    {
        return Err(Failure::usage(format!("{address} is named twice")));
    }
    all.push(Invitee { address, site });
    Ok(())
}

/// Checks that `--replicas` and `--serial` could name a region.
pub(super) fn region(flag: &str, name: &str) -> Result<String, Failure> {
    let name = trim(name);
    let is_mode = ["", "global", "off"]
        .iter()
        .any(|it| name.eq_ignore_ascii_case(it));
    if is_mode
        || !name
            .chars()
            .all(|c| c.is_alphanumeric() || "-_.".contains(c))
    {
        return Err(Failure::usage(format!(
            "{flag} must be a name such as eu-west-1, other than `global` and `off`, not `{name}`"
        )));
    }
    Ok(name.to_owned())
}

/// Leaves out the hosts that have joined, so that a command can be repeated.
pub(super) fn missing(topology: &Topology, mut all: Vec<Invitee>) -> Vec<Invitee> {
    all.retain(|Invitee { address, .. }| {
        let member = topology.members.iter().find(|it| it.address == *address);
        let Some(id) = member.map(|it| it.id) else {
            return true;
        };
        say(&format!("note: {address} is node {id} already"));
        if topology.newcomers.contains_key(&id) {
            say(&format!(
                "It has not run yet, or its clock is wrong. Repeat its join command, or run `dunlin node leave {id}` and invite it again"
            ));
        }
        false
    });
    all
}

/// Returns the names that the certificates of all connected nodes have, such as a load balancer's.
pub(crate) fn shared_names(client: &Client) -> Vec<String> {
    let members = &client.topology().members;
    let certificates = members.iter().filter_map(|it| client.certificate_of(it.id));
    let all = certificates.filter_map(|it| Fields::of_der(&it)?.hosts);
    let shared = all.reduce(|one, other| one.into_iter().filter(|it| other.contains(it)).collect());
    let mut shared = shared.unwrap_or_default();
    shared.retain(|name| {
        let is_own = |address| host_of(address).trim_matches(['[', ']']) == name;
        let is_local = name == "localhost" || ip_of(name).is_some_and(|it| it.is_loopback());
        !is_local && !name.ends_with("node.dunlin") && !members.iter().any(|it| is_own(&it.address))
    });
    shared
}

pub(super) async fn create(
    common: &Common,
    client: &Client,
    invitees: &[Invitee],
    options: &JoinOptions,
) -> Result<Vec<Invitation>, Failure> {
    let context = find(common.context.as_deref())?;
    let issuer = invite::find_issuer(client, &context).await?;
    let mut all = Vec::new();
    for Invitee { address, site } in invitees {
        let purpose = Purpose::Join(site.clone());
        let created = invite::create(client, &context, &issuer, &purpose, options.lifetime);
        let (token, ends_at) = Box::pin(created).await?;
        all.push(Invitation {
            address: address.clone(),
            command: options.command(address, site, &token.text()),
            token: token.text(),
            ends_at,
        });
    }
    Ok(all)
}

pub(super) fn print(
    all: &[Invitation],
    lifetime: Duration,
    output: &mut Output,
) -> Result<(), Failure> {
    let minutes = counted(lifetime.as_secs().div_ceil(60), "minute");
    for invitation in all {
        let host = host_of(&invitation.address);
        output.line("")?;
        output.line(format!(
            "Run this on {host} within {minutes}, and keep it secret:"
        ))?;
        output.line(format!("  {}", invitation.command))?;
    }
    Ok(())
}

pub(super) fn to_json(all: &[Invitation]) -> Value {
    let object = |it: &Invitation| {
        json!({
            "address": it.address,
            "token": it.token,
            "join": it.command,
            "ends_at_millis": it.ends_at.0,
        })
    };
    all.iter().map(object).collect()
}

/// Quotes a word for a shell, if it needs that.
pub(super) fn quote(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), String::from)
}
