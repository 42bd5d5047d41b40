//! Lets a cluster continue after a majority of replicas was lost for good, or is damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dunlin_client::{Client, NodeId, RepairStatus, boxed, join_all};
use dunlin_protocol::phrase::STOP_NODE;
use dunlin_protocol::{Change, Epoch, Replicas, Status, Topology, Version};
use tokio::time::{Instant, sleep};

use super::members::{CHANGE_TIMEOUT, POLL_INTERVAL, await_topology};
use super::survey::Survey;
pub use super::survey::Undecided;
use super::{AdminError, Statuses};
use crate::Node;

/// Time after which all members know that a replica is salvaged, and have compared theirs with it.
const SPREAD: Duration = Duration::from_secs(5);
/// How long a member has to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Time between two looks at the survivors.
const LOOK: Duration = Duration::from_millis(500);
/// How long a recovery waits for salvages that are still reading.
const READ_WITHIN: Duration = Duration::from_secs(600);
/// Maximum number of salvages in one recovery. A disk that needs more keeps failing.
const MAX_SALVAGES: usize = 8;

/// What is wrong with a cluster.
#[derive(Debug)]
#[non_exhaustive]
pub struct Damage {
    /// The newest topology.
    pub topology: Arc<Topology>,
    /// A node that has it, and that decides what follows.
    pub(super) by: NodeId,
    /// Whether that node runs a release whose quorums may miss what only some survivors have.
    pub(super) is_old_release: bool,
    /// The members that answer, but do not know that node.
    pub(super) unaware: Vec<NodeId>,
    /// The members that are down.
    pub gone: BTreeSet<NodeId>,
    /// Whether the topology waits for them after a rollback.
    pub is_awaiting: bool,
    /// The members with damaged replicas, and what they say of them.
    pub damaged: BTreeMap<NodeId, String>,
    /// The keys whose last write may take effect although it was refused.
    pub undecided: Undecided,
    /// The members that answer.
    pub survivors: BTreeSet<NodeId>,
}

/// A step of [`accept_loss_with`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Progress<'a> {
    /// The members are given up, and the damaged replicas are being salvaged.
    Accepted,
    /// The recovery has uncovered more replicas that cannot heal, and salvages them, too.
    MoreDamage(&'a Damage),
}

/// Finds the members that are down or damaged. Fails if that is not certain at the moment, or if
/// nodes run that the newest topology lacks.
pub async fn assess(client: &Client, statuses: &Statuses) -> Result<Damage, AdminError> {
    let mut damage = look(client, statuses).await?;
    let until = Instant::now() + CHANGE_TIMEOUT;
    while !(damage.gone.is_empty() && damage.damaged.is_empty()) {
        let survey = Survey::ask(client, damage.survivors.iter().copied()).await?;
        if !survey.any(|it| it.is_starting) {
            survey.refuse_strangers(&damage.topology)?;
            let is_healthy = |it| !damage.gone.contains(&it) && !damage.damaged.contains_key(&it);
            damage.undecided = survey
                .undecided(client, &damage.topology, is_healthy)
                .await?;
            break;
        }
        if Instant::now() >= until {
            let message = "a node keeps restarting: try again once it stays up";
            return Err(AdminError::Unfinished(message.to_owned()));
        }
        // Members that a node has never heard of need a moment to call it.
        sleep(LOOK).await;
        damage = look(client, &statuses_by(client, damage.by).await?).await?;
    }
    Ok(damage)
}

async fn statuses_by(client: &Client, first: NodeId) -> Result<Statuses, AdminError> {
    let seen = client.status_of(first, STATUS_TIMEOUT).await?;
    Statuses::ask(client, seen, STATUS_TIMEOUT).await
}

async fn look(client: &Client, statuses: &Statuses) -> Result<Damage, AdminError> {
    let wider = ask_unlisted(client, statuses).await?;
    let statuses = wider.as_ref().unwrap_or(statuses);
    let newest = statuses.answering().max_by_key(|status| status.epoch);
    let Some((by, epoch)) = newest.map(|status| (status.node, status.epoch)) else {
        return Err(AdminError::NoAnswer);
    };
    let mut topology = client.topology();
    if topology.epoch < epoch {
        client.refresh_topology_from(by).await?;
        topology = client.topology();
    }
    if topology.epoch != epoch {
        return Err(AdminError::TopologyChanging);
    }
    if statuses.epoch < epoch {
        // The client may not have known all members when it asked them.
        return Box::pin(look(client, &statuses_by(client, by).await?)).await;
    }
    let is_silent = |node: &NodeId| !statuses.answers.get(node).is_some_and(Result::is_ok);
    let members = topology.members.iter().map(|member| member.id);
    let is_awaiting = statuses
        .answering()
        .any(|it| dunlin_protocol::phrase::awaits_rollback(&it.reason));
    // One that never ran had nothing. After a rollback, only its own copy shows whether it ran.
    let may_have_run = |node: &NodeId| is_awaiting || !topology.newcomers.contains_key(node);
    let gone = BTreeSet::from_iter(members.filter(is_silent).filter(may_have_run));
    let seen = statuses.answering().flat_map(|status| &status.members);
    let mut seen = seen.filter(|member| member.alive && gone.contains(&member.node));
    if let Some(member) = seen.next() {
        return Err(AdminError::StillReached(member.node));
    }
    let damaged = statuses
        .answering()
        .filter(|status| status.suspect_partitions > 0);
    let damaged = damaged.map(|status| (status.node, status.reason.clone()));
    let mut current = None;
    let mut informed = Vec::from_iter(statuses.answering().filter(|it| it.epoch == epoch));
    informed.sort_by_key(|it| topology.newcomers.contains_key(&it.node));
    for status in informed {
        if client.member_version(status.node).await?.newest >= Version::SURVIVORS.0 {
            current = Some(status.node);
            break;
        }
    }
    let by = current.unwrap_or(by);
    let unaware = statuses.answering().filter(|status| {
        topology.member(status.node).is_some() && status.members.iter().all(|it| it.node != by)
    });
    Ok(Damage {
        unaware: unaware.map(|status| status.node).collect(),
        is_awaiting: is_awaiting && !gone.is_empty(),
        damaged: damaged.collect(),
        undecided: Undecided::default(),
        survivors: (statuses.answering().map(|status| status.node))
            .filter(|node| {
                topology.member(*node).is_some() && !topology.newcomers.contains_key(node)
            })
            .collect(),
        topology,
        by,
        is_old_release: current.is_none(),
        gone,
    })
}

/// Gives up the members that are down with all that only they had, and the unreadable records of
/// replicas that cannot heal.
pub async fn accept_loss(client: &Client, damage: &Damage) -> Result<(), AdminError> {
    accept_loss_with(client, damage, |_| ()).await
}

/// Like [`accept_loss`], and reports its steps.
pub async fn accept_loss_with(
    client: &Client,
    damage: &Damage,
    mut report: impl FnMut(Progress<'_>),
) -> Result<(), AdminError> {
    boxed(give_up(client, damage)).await?;
    report(Progress::Accepted);
    let mut salvaging = BTreeSet::from_iter(damage.damaged.keys().copied());
    // The survivors whose last answer had damage that cannot heal.
    let mut stuck = BTreeSet::new();
    for _ in 0..MAX_SALVAGES {
        let Some(more) = boxed(await_copies(client, damage, &mut salvaging, &mut stuck)).await?
        else {
            return Ok(());
        };
        report(Progress::MoreDamage(&more));
        boxed(give_up(client, &more)).await?;
        salvaging.extend(more.damaged.keys());
    }
    Err(still_damaged())
}

fn still_damaged() -> AdminError {
    let message =
        "the loss is accepted, but the survivors keep finding damage: see `dunlin status`";
    AdminError::Unfinished(message.to_owned())
}

fn silent_with_damage(node: NodeId) -> AdminError {
    AdminError::Unfinished(format!(
        "the loss is accepted, but node {node} has found more damage and no longer answers: make sure that it runs, and run this command again"
    ))
}

/// Waits for the salvages, and a while for the copies that depend on every survivor. Both read data
/// that may prove damaged. Returns such damage if it cannot heal.
async fn await_copies(
    client: &Client,
    damage: &Damage,
    salvaging: &mut BTreeSet<NodeId>,
    stuck: &mut BTreeSet<NodeId>,
) -> Result<Option<Damage>, AdminError> {
    let (mut until, mut was_stuck, mut had) = (Instant::now() + CHANGE_TIMEOUT, false, 0);
    let latest = Instant::now() + READ_WITHIN;
    let is_fragile =
        |it: &Replicas| it.relies_on_followers() || it.new.is_some() && it.old.len() < 2;
    loop {
        // A member that does not answer is awaited, since it may have found damage. It is no reason
        // to fail, unless it had some, or a crash may end its salvage.
        let (mut is_stuck, mut is_silent, mut tasks) = (false, false, 0);
        for node in &damage.survivors {
            let repair = client.repair_status_of(*node, STATUS_TIMEOUT).await;
            let survey = Survey::ask(client, [*node].into_iter()).await;
            match &survey {
                Ok(it) if it.any(|it| it.is_stuck) => {
                    stuck.insert(*node);
                    is_stuck = true;
                }
                // A node that starts has not yet heard which other replicas are damaged.
                Ok(it) if !it.any(|it| it.is_starting) => _ = stuck.remove(node),
                _ => is_silent = true,
            }
            if repair.as_ref().is_ok_and(is_reading) {
                until = until.max(latest.min(Instant::now() + CHANGE_TIMEOUT));
            }
            match repair.map(|it| it.tasks(RepairStatus::SALVAGE)) {
                Ok(count @ 1..) => {
                    salvaging.insert(*node);
                    tasks += count;
                }
                Err(error) if error.is_retryable() => {}
                // A restart ends the tasks, too. Only a later survey tells the difference.
                Ok(0) if !survey.is_ok_and(|it| !it.any(|it| it.is_starting)) => {}
                _ => _ = salvaging.remove(node),
            }
        }
        if tasks < std::mem::replace(&mut had, tasks) {
            until = Instant::now() + CHANGE_TIMEOUT;
        }
        // A node takes a moment to adopt the topology that ends the damage of a keeper.
        if std::mem::replace(&mut was_stuck, is_stuck)
            && is_stuck
            && let Ok(statuses) = statuses_by(client, damage.by).await
            && let Ok(mut more) = boxed(assess(client, &statuses)).await
            // A node that restarts may have a fallback with the only copy of a record.
            && copiers(&more.topology).is_disjoint(&(&more.gone - &damage.gone))
        {
            // Without them, no topology can be imposed if the damage has cost the keepers' quorum.
            more.gone.retain(|node| damage.gone.contains(node));
            // The plan may not have warned that older releases erase a damaged replica.
            let current = with_salvage(client, &more.damaged.keys().copied().collect()).await?;
            more.damaged.retain(|node, _| current.contains(node));
            return Ok(Some(more));
        }
        let topology = (client.refresh_topology().await).unwrap_or_else(|_| client.topology());
        let mut partitions = topology.assignments.iter().flat_map(|it| &it.partitions);
        match (salvaging.first().copied(), Instant::now() >= until) {
            (Some(node), true) => return Err(still_salvaging(node)),
            (None, true) if is_stuck => return Err(still_damaged()),
            (None, true) => {
                return stuck
                    .first()
                    .map_or(Ok(None), |it| Err(silent_with_damage(*it)));
            }
            (None, false) if !(is_stuck || is_silent || partitions.any(is_fragile)) => {
                return Ok(None);
            }
            (_, false) => sleep(LOOK).await,
        }
    }
}

async fn give_up(client: &Client, damage: &Damage) -> Result<(), AdminError> {
    let epoch = if damage.gone.is_empty() {
        damage.topology.epoch
    } else {
        give_up_nodes(client, damage, &damage.gone).await?.epoch
    };
    let damaged = BTreeSet::from_iter(damage.damaged.keys().copied());
    let current = with_salvage(client, &damaged).await?;
    let old = &damaged - &current;
    // One after the other, because each may impose a topology.
    for node in &current {
        give_up_damage(client, *node, epoch).await?;
    }
    if !current.is_empty() && client.cluster_version() < Version::RECOVERY {
        on_each(&(&current | &copying(damage)), |node| {
            await_salvage(client, node)
        })
        .await?;
        sleep(SPREAD).await;
        // Until then a quorum of such a cluster may miss a record that one replica has kept. The
        // salvage has succeeded even if a replica is away, or the catch-up takes longer.
        let _ = client
            .await_repair(None, Some(CHANGE_TIMEOUT), |_| {})
            .await;
    }
    if !old.is_empty() {
        // An old release does not announce the recovery to the members that copy from it.
        restore_fallbacks(client, damage, &BTreeSet::new()).await?;
    }
    // These come last, because they erase all replicas that they know to be damaged.
    for node in old {
        give_up_damage(client, node, epoch).await?;
    }
    Ok(())
}

/// The members that copy a partition that they do not hold. They may have fallbacks.
fn copiers(topology: &Topology) -> BTreeSet<NodeId> {
    let all = topology.assignments.iter().flat_map(|it| &it.partitions);
    let nodes = all.flat_map(|it| it.nodes().filter(|node| it.is_copying(*node)));
    nodes.collect()
}

/// The [`copiers`] that answer.
fn copying(damage: &Damage) -> BTreeSet<NodeId> {
    &copiers(&damage.topology) & &damage.survivors
}

/// Lets replicas that heal restore their fallbacks, before they continue without their sources.
async fn restore_fallbacks(
    client: &Client,
    damage: &Damage,
    gone: &BTreeSet<NodeId>,
) -> Result<(), AdminError> {
    let change = &Change::Recover {
        gone: gone.iter().copied().collect(),
        epoch: Change::ANNOUNCED,
    };
    let nodes = with_salvage(client, &(&copying(damage) - gone)).await?;
    let restore = |node| async move {
        client
            .change_members_by(node, change.clone(), CHANGE_TIMEOUT)
            .await?;
        await_salvage(client, node).await
    };
    on_each(&nodes, restore).await.map(drop)
}

/// Takes a step on all these nodes concurrently.
async fn on_each<T, F>(
    nodes: &BTreeSet<NodeId>,
    step: impl Fn(NodeId) -> F,
) -> Result<Vec<T>, AdminError>
where
    F: Future<Output = Result<T, AdminError>> + Send,
{
    let steps = nodes.iter().map(|node| boxed(step(*node))).collect();
    join_all(steps).await.into_iter().collect()
}

/// Returns the nodes whose release salvages damaged replicas.
async fn with_salvage(
    client: &Client,
    nodes: &BTreeSet<NodeId>,
) -> Result<BTreeSet<NodeId>, AdminError> {
    let ask = |node| async move {
        let newest = client.member_version(node).await?.newest;
        Ok((newest >= Version::SURVIVORS.0).then_some(node))
    };
    Ok(on_each(nodes, ask).await?.into_iter().flatten().collect())
}

fn is_reading(status: &RepairStatus) -> bool {
    status.tasks(RepairStatus::SALVAGE) > status.tasks(Node::SALVAGED)
}

async fn await_salvage(client: &Client, node: NodeId) -> Result<(), AdminError> {
    let until = Instant::now() + READ_WITHIN;
    // What was read may wait for the topology that the caller is about to impose.
    while is_reading(&client.repair_status_of(node, CHANGE_TIMEOUT).await?) {
        if Instant::now() >= until {
            return Err(still_salvaging(node));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

fn still_salvaging(node: NodeId) -> AdminError {
    AdminError::Unfinished(format!(
        "node {node} has not finished reading its damaged replicas: make sure that it runs, and run this command again later"
    ))
}

/// Gives up members that are down. Returns a topology that says so.
pub(super) async fn give_up_nodes(
    client: &Client,
    damage: &Damage,
    gone: &BTreeSet<NodeId>,
) -> Result<Arc<Topology>, AdminError> {
    // The operator may have read the plan for a long time.
    let survey = Survey::ask(client, damage.survivors.iter().copied()).await?;
    survey.refuse_strangers(&damage.topology)?;
    introduce_survivors(client, damage).await?;
    restore_fallbacks(client, damage, gone).await?;
    let epoch = damage.topology.epoch;
    let change = Change::Recover {
        gone: gone.iter().copied().collect(),
        epoch,
    };
    if let Err(error) = client
        .change_members_by(damage.by, change, CHANGE_TIMEOUT)
        .await
    {
        // The answer may have been lost, and the change made all the same.
        let topology = client.refresh_topology().await?;
        if topology.epoch <= epoch || !is_given_up(&topology, gone) {
            return Err(error.into());
        }
    }
    await_topology(client, CHANGE_TIMEOUT, |it| {
        (it.epoch > epoch).then_some(())
    })
    .await?;
    Ok(client.topology())
}

/// Whether these members all leave, and nothing counts on them any more.
pub(super) fn is_given_up(topology: &Topology, gone: &BTreeSet<NodeId>) -> bool {
    gone.is_empty() || topology.has_given_up(|node| gone.contains(&node))
}

/// Passes the newest topology to the survivors that were away when its holder joined. They refuse
/// that node as a peer, and the members that could tell them of it may all be lost.
async fn introduce_survivors(client: &Client, damage: &Damage) -> Result<(), AdminError> {
    let by = damage.by;
    for node in damage.unaware.iter().copied() {
        if damage.topology.newcomers.contains_key(&by) {
            // Its topology may lack the extension.
            return Err(AdminError::Unfinished(format!(
                "the new node {by} holds no data, and node {node} has not heard of it: wait some seconds, {STOP_NODE}"
            )));
        }
        if client.member_version(node).await?.newest < Version::LEARN_TOPOLOGY.0 {
            return Err(AdminError::Unfinished(format!(
                "node {node} has not heard that node {by} has joined: wait some seconds, or restart node {node} with this release"
            )));
        }
        client.relay_topology(by, node).await?;
        let until = Instant::now() + CHANGE_TIMEOUT;
        while Instant::now() < until {
            let seen = client.status_of(by, CHANGE_TIMEOUT).await?;
            if seen.members.iter().any(|it| it.node == node && it.alive) {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// Asks all members again if one answers that the first node did not know.
async fn ask_unlisted(
    client: &Client,
    statuses: &Statuses,
) -> Result<Option<Statuses>, AdminError> {
    let topology = client.topology();
    if statuses.answering().any(|it| it.epoch >= topology.epoch) {
        return Ok(None);
    }
    for node in topology.members.iter().map(|it| it.id) {
        if !statuses.answers.contains_key(&node)
            && let Ok(seen) = client.status_of(node, STATUS_TIMEOUT).await
        {
            return Statuses::ask(client, seen, STATUS_TIMEOUT).await.map(Some);
        }
    }
    Ok(None)
}

/// Lets a node give up its replicas that cannot heal, once it has the epoch `least`.
async fn give_up_damage(client: &Client, node: NodeId, least: Epoch) -> Result<(), AdminError> {
    let until = Instant::now() + CHANGE_TIMEOUT;
    loop {
        let epoch = client
            .status_of(node, CHANGE_TIMEOUT)
            .await?
            .epoch
            .max(least);
        let gone = Vec::new();
        let change = Change::Recover { gone, epoch };
        match client.change_members_by(node, change, CHANGE_TIMEOUT).await {
            // Epochs follow each other quickly while partitions move.
            Err(error)
                if error.status() == Status::PreconditionFailed && Instant::now() < until =>
            {
                sleep(POLL_INTERVAL).await
            }
            ended => return Ok(ended?),
        }
    }
}
