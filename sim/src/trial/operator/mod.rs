//! `Operator`: changes members and keyspaces while the cluster is in use and in trouble.

mod absence;
mod accidents;
mod auto_remove;
mod drill;
mod failover;
mod lost_values;
mod overload;
mod recovery;
mod rollback;
mod sickness;
mod upgrade;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use dunlin_client::Client;
use dunlin_membership::ChangeError;
use dunlin_protocol::{
    Change, KeyspaceId, KeyspaceSettings, NodeId, Serial, Setting, Status, Version,
};

use self::accidents::Accident;
use self::recovery::Run;
use super::invariant::Invariant;
use super::journal::Journal;
use super::part::Part;
use super::plan::rule::Rule;
use crate::random::Random;
use crate::world::World;

pub(super) struct Operator {
    journal: Rc<Journal>,
    pub(super) client: Client,
    /// The client that causes overloads, if the plan has any.
    flooder: Option<Client>,
    /// The first loss of machines in this round that no recovery has followed.
    accident: RefCell<Option<Accident>>,
    /// Whether machines were lost in this round.
    has_lost: Cell<bool>,
    /// What the last successful `recover` has dealt with.
    last_run: RefCell<Option<Run>>,
    /// Held during a recovery or a rollback.
    recovering: tokio::sync::Mutex<()>,
    /// The region that is being failed over, and may still acknowledge writes.
    failing: Cell<Option<&'static str>>,
    /// Whether a second disaster has struck during that failover.
    is_struck_again: Cell<bool>,
    /// The number of names that were made up.
    names: Cell<usize>,
}

impl Operator {
    /// Creates the keyspaces of the plan.
    pub(super) async fn found(journal: Rc<Journal>) -> Rc<Self> {
        let client = journal.connect(0, |_| ()).await;
        for (space, rule) in journal.plan.spaces.iter().enumerate() {
            let name = format!("space-{space}");
            let create = async || {
                // The others get their default levels when they are first altered.
                let settings = if space % 2 == 0 || rule.is_merging {
                    with_defaults(rule, space, &journal, &client)
                } else {
                    rule.to_settings()
                };
                client.create_keyspace_with(&name, &settings).await
            };
            let id = if space == 0 && journal.plan.uses_default {
                KeyspaceId::DEFAULT
            } else {
                Box::pin(create()).await.expect("the cluster is healthy");
                journal
                    .topology()
                    .keyspace_named(&name)
                    .expect("it was created")
                    .id
            };
            journal.ids.borrow_mut().push(id);
        }
        if journal.plan.is_wide {
            Box::pin(widen(&client)).await;
        }
        let mut flooder = None;
        if (journal.plan.rounds.iter()).any(|it| it.parts.has(Part::Overload)) {
            flooder = Some(journal.connect(0, |_| ()).await);
        }
        Rc::new(Self {
            journal,
            flooder,
            client,
            accident: RefCell::default(),
            has_lost: Cell::default(),
            last_run: RefCell::default(),
            recovering: Default::default(),
            failing: Cell::default(),
            is_struck_again: Cell::default(),
            names: Cell::default(),
        })
    }

    fn world(&self) -> &Rc<World> {
        self.journal.net.world()
    }

    fn say(&self, what: impl std::fmt::Display) {
        self.journal
            .copy_time
            .set(super::users::inserts::time_to_copy(&self.journal));
        self.world().note(format!("an operator {what}"));
    }

    /// Makes the changes of a round. One that takes long puts the next ones off.
    pub(super) async fn work(self: Rc<Self>, mut random: Random) {
        self.accident.take();
        self.has_lost.set(false);
        for (at, part) in &self.journal.round().changes {
            self.journal.until(*at).await;
            if Box::pin(self.change(*part, &mut random)).await {
                self.journal.act(*part);
            }
        }
    }

    /// Makes a change, unless the cluster allows none of this kind.
    async fn change(&self, part: Part, random: &mut Random) -> bool {
        let (members, space) = (
            self.world().members(),
            random.index(self.journal.plan.spaces.len()),
        );
        let node = members[random.index(members.len())];
        match part {
            Part::Members => Box::pin(self.change_members(node, random)).await,
            Part::Homes | Part::Replicas => Box::pin(self.alter(space, part, random)).await,
            Part::Create => Box::pin(self.create(random)).await,
            Part::Rename => Box::pin(self.rename(space)).await,
            Part::Regions => Box::pin(self.lose_region(random)).await,
            Part::Failover => Box::pin(self.fail_over(random)).await,
            Part::Recover => Box::pin(self.lose_nodes(random)).await,
            Part::AutoRemove => Box::pin(self.rely_on_auto_remove(node, random)).await,
            Part::SickNode => Box::pin(self.work_through_sick_node(node)).await,
            Part::Overload => Box::pin(self.overload(random)).await,
            Part::Rollback => self.roll_back(random).await,
            Part::Invitations => {
                self.say("invites a node");
                Box::pin(self.world().invite(&self.client)).await.is_some()
            }
            Part::Renewal => {
                self.say(format!("renews the certificate of node {node}"));
                Box::pin(self.world().renew(&self.client, node)).await
            }
            other => unreachable!("{other:?} is no change"),
        }
    }

    /// Returns the running members that hold data and stay.
    fn holders(&self) -> Vec<usize> {
        let (topology, mut nodes) = (self.journal.topology(), self.world().members());
        let holds = |id| {
            topology.staying().any(|it| it.id == id && it.weight > 0)
                && !topology.newcomers.contains_key(&id)
        };
        nodes.retain(|it| holds(NodeId(*it as u64)));
        nodes
    }

    /// Returns the regions of these, each with their number.
    fn regions(&self) -> Vec<(&'static str, u8)> {
        let count = |name| {
            self.holders()
                .iter()
                .filter(|it| self.world().region_of(**it) == name)
                .count() as u8
        };
        let regions = self
            .journal
            .plan
            .layout
            .regions
            .iter()
            .map(|(name, _)| (*name, count(*name)));
        regions.filter(|(_, count)| *count > 0).collect()
    }

    async fn change_members(&self, node: usize, random: &mut Random) -> bool {
        let (world, holders) = (self.world(), self.holders());
        let has_neighbour = holders
            .iter()
            .any(|it| *it != node && world.region_of(*it) == world.region_of(node));
        if self.journal.plan.is_wide
            && has_neighbour
            && holders.len() >= self.journal.plan.layout.founders
        {
            return Box::pin(self.remove_from_wide(node)).await;
        }
        if self.can_strand() && random.chance(0.5) {
            return Box::pin(self.strand(node)).await;
        }
        // A cluster that only grew would take ever longer to simulate.
        let has_grown =
            self.journal.plan.is_long && holders.len() > self.journal.plan.layout.founders;
        match if has_grown { 0 } else { random.below(8) } {
            0 | 1 if has_neighbour => {
                self.say(format!("removes node {node}"));
                world.leave(node).await;
            }
            2 if holders.contains(&node) => {
                let weight = random.between(32, 128) as u16;
                self.say(format!("gives node {node} the weight {weight}"));
                world.weigh(node, weight).await;
            }
            3 => {
                self.say("adds a node, and soon removes it");
                let Some(new) = world.join(None).await else {
                    return false;
                };
                self.journal.pause(random.millis(0, 4_000)).await;
                world.leave(new).await;
            }
            4 | 5 if has_neighbour && world.can_lose(node) && world.can_join() => {
                self.say(format!("replaces node {node}"));
                self.note_accident();
                return world.join(Some(node)).await.is_some();
            }
            number => {
                self.say("adds nodes");
                if number == 7 {
                    world.join(None).await;
                }
                return world.join(None).await.is_some();
            }
        }
        true
    }

    /// Removes a node, which moves partitions of every placement. That must fit into the topology.
    async fn remove_from_wide(&self, node: usize) -> bool {
        self.say(format!("removes node {node}"));
        let leave = self
            .client
            .change_members(Change::Leave(NodeId(node as u64)), recovery::TIMEOUT);
        let too_large = ChangeError::TooLarge(0).to_string();
        let advice = too_large.split_once(':').map_or("", |it| it.1);
        if let Some(error) = leave
            .await
            .err()
            .filter(|it| it.to_string().contains(advice))
        {
            self.journal.fail(Invariant::RemovalsFit.broken(error));
            return false;
        }
        self.world().leave(node).await;
        true
    }

    /// Gives a keyspace other replicas, and with [`Part::Homes`] another home or none.
    async fn alter(&self, space: usize, part: Part, random: &mut Random) -> bool {
        let (journal, regions) = (&self.journal, self.regions());
        let id = journal.ids.borrow()[space];
        let present = journal
            .topology()
            .replication(id)
            .expect("the keyspace stays")
            .serial
            .clone();
        // The first topology of a new node may lack the rules.
        let present = if journal.plan.spaces[space].is_off() {
            Serial::Off
        } else {
            present
        };
        let mut others = Vec::from_iter(
            regions
                .iter()
                .map(|(name, _)| Serial::Home((*name).to_owned())),
        );
        others.push(Serial::Global);
        // No node may have adopted the removal of a lost home yet, if its proposer has crashed.
        let names_lost_home = part == Part::Replicas
            && matches!(present, Serial::Home(_))
            && !others.contains(&present);
        others.retain(|it| *it != present);
        let serial = match part {
            Part::Homes if present == Serial::Off => return false,
            Part::Homes => Some(others.swap_remove(random.index(others.len()))),
            _ => journal.plan.layout.has_regions().then_some(present),
        };
        let mut rule = Rule::new(&regions, serial, random);
        let topology = journal.topology();
        let places = std::collections::BTreeSet::from_iter(topology.staying().map(|it| &it.region));
        rule.regional.survives_region = rule.replicas() >= Some(3)
            && !names_lost_home
            && places.len() > 2
            && !self.has_lost.get()
            && self.client.cluster_version() >= Version::FAILOVER;
        self.say(format!("alters keyspace {space}: {rule}"));
        let alter = async |rule: &Rule| {
            // A rollback may have undone the upgrade.
            if rule.regional.survives_region && self.client.cluster_version() < Version::FAILOVER {
                self.client.finish_upgrade(recovery::TIMEOUT).await?;
            }
            let settings = with_defaults(rule, space, journal, &self.client);
            self.client
                .alter_keyspace_with(&journal.name_of(space), &settings)
                .await
        };
        if names_lost_home {
            let is_refused = async || match alter(&rule).await {
                Err(error) if error.to_string().contains("choose `--serial global`") => Ok(true),
                altered => altered.map(|_| false),
            };
            if !journal.insist("alter", is_refused).await {
                journal.fail(format!("a home without replicas is accepted: {rule}"));
            }
            rule.regional.serial = Some(Serial::Global);
        }
        journal.insist("alter", async || alter(&rule).await).await;
        true
    }

    /// Creates a keyspace that nobody uses, and drops the one before it.
    async fn create(&self, random: &mut Random) -> bool {
        let rule = Rule::new(&self.regions(), None, random);
        self.say(format!("creates a keyspace: {rule}"));
        let create = async || {
            if self
                .journal
                .topology()
                .keyspaces
                .iter()
                .any(|it| it.name == "extra")
            {
                self.client.drop_keyspace("extra").await?;
            }
            self.client
                .create_keyspace_with("extra", &rule.to_settings())
                .await
        };
        self.journal.insist("create", create).await;
        true
    }

    /// Renames a keyspace of the users, who follow it.
    async fn rename(&self, space: usize) -> bool {
        let journal = &self.journal;
        let (from, to) = (
            journal.name_of(space),
            format!("space-{space}-{}", self.names.replace(self.names.get() + 1)),
        );
        if from == "default" || journal.plan.version < Version::EXTENSION {
            return false;
        }
        self.say(format!("renames {from} to {to}"));
        let rename = async || match self.client.rename_keyspace(&from, &to).await {
            Err(error)
                if error.status() == Status::UnknownKeyspace && journal.name_of(space) != from =>
            {
                Ok(())
            }
            renamed => renamed.map(drop),
        };
        journal.insist("rename", rename).await;
        true
    }
}

/// Gives many idle keyspaces placements of their own, as far as the cluster allows.
async fn widen(client: &Client) {
    for number in 0..16 {
        let (name, replicas) = (format!("idle-{number}"), Setting::Replicas(2 + number % 4));
        let created = client.create_keyspace(&name, &[]).await;
        created.expect("the cluster is healthy");
        // There may be no room.
        client.alter_keyspace(&name, &[replicas]).await.ok();
    }
}

/// Adds region-aware default levels to a rule, if the cluster's version has them. A keyspace always
/// gets the same level, so the judge knows what a request without one was promised.
fn with_defaults(
    rule: &Rule,
    space: usize,
    journal: &Journal,
    client: &Client,
) -> KeyspaceSettings {
    use dunlin_protocol::Consistency::{EachQuorum, LocalOne, LocalQuorum, Session};
    let levels = [LocalQuorum, Session, LocalQuorum, EachQuorum, LocalOne];
    let level = levels[(journal.plan.keys.len() + space) % levels.len()];
    let level = (client.cluster_version() >= Version::DEFAULT_LEVELS).then_some(level);
    rule.to_settings().read_level(level).write_level(level)
}
