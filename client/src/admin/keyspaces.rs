//! Creating, altering, dropping and listing keyspaces.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_protocol::availability::Survival;
use dunlin_protocol::message::{ClientRequest, ReplyBody};
use dunlin_protocol::{Change, Epoch, Keyspace, KeyspaceId, Setting, Size, Status, Topology};
use dunlin_protocol::{
    Consistency, DefaultLevels, ExtendedSettings, Extension, KeyspaceEdit, KeyspaceSettings,
    Outcome, Replication, Version,
};
use tokio::time::{Instant, sleep};

use crate::client::{Client, ClusterStatus};
use crate::core::{Names, decode_topology};
use crate::error::Error;
use crate::task::Task;
use crate::time::ticks::end_of;

/// Delay between two looks at the topology.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long a near node may take to say what it holds.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The length from which an upload first asks all nodes how much its keyspace holds.
const ASKS_FROM: u64 = 4 << 20;

/// A keyspace with its settings, and what it holds.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct KeyspaceStatus {
    /// The keyspace.
    pub keyspace: Keyspace,
    /// Number of replicas that each key should have. It has fewer if there are fewer nodes.
    pub replicas: u8,
    /// How much it holds. Right after a node has failed, what it counted is missing. `None` if a
    /// living node has not answered.
    pub size: Option<Size>,
    /// In which regions its replicas are, and which of them decide serial operations.
    pub replication: Replication,
    /// For how long it [keeps deleted keys](KeyspaceSettings::keep_deleted), if that is set.
    pub keep_deleted: Option<Duration>,
    /// The default consistency of reads.
    pub read_level: Consistency,
    /// The default consistency of writes.
    pub write_level: Consistency,
    /// Which failures it survives.
    pub survives: Survival,
    /// Whether it holds [maps and sets](KeyspaceSettings::merging).
    pub is_merging: bool,
}

/// Administration of keyspaces. `dunlin keyspace` does the same.
impl Client {
    /// Creates a keyspace. Then waits until all living nodes know it, at most for the client's
    /// timeout.
    ///
    /// ```no_run
    /// # use dunlin_client::{Client, Error, Level, Setting};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// client.create_keyspace("logs", &[Setting::WriteLevel(Level::One)]).await?;
    /// client.in_keyspace("logs").put("first", "hello").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails with `PRECONDITION_FAILED` if there is a keyspace of this name with other settings. If
    /// its settings are the same, nothing is changed. So the call can be repeated.
    pub async fn create_keyspace(&self, name: &str, settings: &[Setting]) -> Result<(), Error> {
        self.create_keyspace_with(name, &KeyspaceSettings::new(settings))
            .await
    }

    /// Like [`create_keyspace`](Self::create_keyspace), with any settings, in one atomic change.
    ///
    /// ```no_run
    /// # use dunlin_client::{Client, Consistency, Error, KeyspaceSettings, RegionSettings, Serial};
    /// # async fn example(client: Client) -> Result<(), Error> {
    /// let regions = RegionSettings::default().replicas_in("eu", 3).replicas_in("us", 3);
    /// let settings = KeyspaceSettings::default()
    ///     .regions(regions.serial(Serial::Off))
    ///     .read_level(Consistency::LocalQuorum)
    ///     .write_level(Consistency::LocalQuorum);
    /// client.create_keyspace_with("carts", &settings).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails likewise, and with `INVALID_ARGUMENT` for a region that has no node.
    pub async fn create_keyspace_with(
        &self,
        name: &str,
        settings: &KeyspaceSettings,
    ) -> Result<(), Error> {
        let settings = &settings.clone().with_implied();
        let change = Change::CreateKeyspace {
            name: name.to_owned(),
            settings: settings.basic.clone(),
        };
        self.configure(name, change, settings).await?;
        // What a pinned client does next concerns the keyspace that it has created.
        if self.pin.is_some()
            && name == self.keyspace()
            && let Ok(binding) = self.bind(self.core.timeout()).await
        {
            binding.fix();
        }
        Ok(())
    }

    /// Changes settings of a keyspace. The others stay as they are. Then waits until all living
    /// nodes know of it, at most for the client's timeout. If the number of replicas changes, data
    /// still move after that.
    ///
    /// A new time to live holds for later writes. Clients hear of it with the next answer that they
    /// get.
    ///
    /// # Errors
    /// Fails with `UNKNOWN_KEYSPACE` if there is no keyspace of this name, and with
    /// `INVALID_ARGUMENT` for [`Setting::PartitionBy`], which only a new keyspace can have.
    pub async fn alter_keyspace(&self, name: &str, settings: &[Setting]) -> Result<(), Error> {
        self.alter_keyspace_with(name, &KeyspaceSettings::new(settings))
            .await
    }

    /// Like [`alter_keyspace`](Self::alter_keyspace), with any settings, in one atomic change.
    ///
    /// # Errors
    /// Fails likewise, and with `INVALID_ARGUMENT` if the keyspace would gain or lose
    /// [`Serial::Off`](crate::Serial::Off).
    pub async fn alter_keyspace_with(
        &self,
        name: &str,
        settings: &KeyspaceSettings,
    ) -> Result<(), Error> {
        let keyspace = self.find_keyspace(name).await?.id;
        let change = Change::AlterKeyspace {
            keyspace,
            settings: settings.basic.clone(),
        };
        let client = self.in_keyspace(name).pinned_to(keyspace);
        client.configure(name, change, settings).await
    }

    /// Takes a region out of a keyspace, and of all that share its assignment. Needs version 3.
    #[doc(hidden)]
    pub async fn leave_region(&self, id: KeyspaceId, region: &str) -> Result<(), Error> {
        let edit = KeyspaceEdit::LeaveRegion(region.to_owned());
        let request = |epoch| ClientRequest::EditKeyspace(id, edit.clone(), epoch);
        let asked = self.request_change(request, self.core.timeout()).await;
        let is_made = |topology: &Topology| {
            topology
                .replication(id)
                .is_none_or(|it| !it.regions.contains_key(region))
        };
        self.await_change(asked, is_made).await
    }

    /// Gives a keyspace another name, and returns it. Succeeds once no quorum can answer under the
    /// old name any more, which is free then. Rights go by the name, so those for the new one hold.
    ///
    /// # Errors
    /// Fails with `UNKNOWN_KEYSPACE` if there is no keyspace `from`, with `PRECONDITION_FAILED` if
    /// `to` is not free, and with `INVALID_ARGUMENT` for `default` and `system`. Fails with
    /// [`Error::Indefinite`] if the rename waits for nodes that are down or cut off, and names
    /// them. It then ends automatically. Renaming `to` to `to` waits for that.
    pub async fn rename_keyspace(&self, from: &str, to: &str) -> Result<Keyspace, Error> {
        let is_reserved = |id| {
            let names = self.core.names();
            names
                .former(from, id)
                .is_some_and(|it| it.reserved_since.is_some())
        };
        let mut keyspace = self.find_keyspace(from).await.or_else(|error| {
            let begun = self.topology().keyspace_named(to).cloned();
            begun.filter(|it| is_reserved(it.id)).ok_or(error)
        })?;
        let (id, edit) = (keyspace.id, KeyspaceEdit::Rename(to.to_owned()));
        let request = |epoch| ClientRequest::EditKeyspace(id, edit.clone(), epoch);
        let client = self.in_keyspace(&keyspace.name).pinned_to(id);
        let asked = client.request_change(request, self.core.timeout()).await;
        // Without an answer, only the record of the former name shows that the fence stands.
        let is_told = asked.is_ok();
        let is_made = |topology: &Topology| {
            topology.keyspace(id).is_some_and(|it| it.name == to)
                && (is_told || self.core.names().former(from, id).is_some())
                && !is_reserved(id)
        };
        self.await_change(asked, is_made).await?;
        to.clone_into(&mut keyspace.name);
        Ok(keyspace)
    }

    /// Returns the region-aware default levels of a keyspace in the client's topology.
    pub fn default_levels(&self, keyspace: KeyspaceId) -> DefaultLevels {
        self.core.names().levels(keyspace)
    }

    /// Returns when a keyspace was created, if the client's topology says so.
    #[doc(hidden)]
    pub fn created_at(&self, keyspace: KeyspaceId) -> Option<dunlin_protocol::Millis> {
        self.core.names().created_at(keyspace)
    }

    /// Returns the name that a keyspace had before its last rename, for about a day.
    #[doc(hidden)]
    pub fn former_name(&self, keyspace: KeyspaceId) -> Option<String> {
        self.core.names().last_name(keyspace).map(Into::into)
    }

    /// Returns the nodes' limit on the length of a value.
    #[doc(hidden)]
    pub fn max_value_len(&self) -> u64 {
        self.core.max_value_len()
    }

    /// Returns the cluster's version in the client's topology.
    #[doc(hidden)]
    pub fn cluster_version(&self) -> Version {
        self.core.names().version()
    }

    /// Returns the last epoch in which a replica was lost, or 0, as of the client's topology.
    #[doc(hidden)]
    pub fn last_loss(&self) -> Epoch {
        self.core.names().last_loss()
    }

    /// Asks a node for how many milliseconds the keyspaces keep deleted keys, and for its epoch.
    #[doc(hidden)]
    pub async fn kept(&self) -> Result<(Epoch, BTreeMap<KeyspaceId, u64>), Error> {
        let nodes = self.topology().members.iter().map(|it| it.id).collect();
        let request = ClientRequest::Topology { epoch: Epoch(0) };
        let reply = self.core.ask(&request, nodes, self.core.timeout()).await?;
        let whole = match reply.body {
            ReplyBody::Topology(bytes) => decode_topology(&bytes).ok(),
            ReplyBody::Outcome(outcome) => return Err(Error::of(outcome)),
            _ => None,
        };
        let bad = || Error::refused(Status::BadFrame, "the answer is not a topology");
        Ok((
            reply.epoch,
            whole.ok_or_else(bad)?.keep_deleted_millis().clone(),
        ))
    }

    /// Drops a keyspace with all its keys. Succeeds once no quorum can answer for it any more, and
    /// its name is free.
    ///
    /// # Errors
    /// Fails with `UNKNOWN_KEYSPACE` if there is no keyspace of this name. Fails with
    /// [`Error::Indefinite`] if the drop waits for nodes that are down or cut off, and names them.
    /// It then returns early, and this call can be repeated to find out when.
    pub async fn drop_keyspace(&self, name: &str) -> Result<(), Error> {
        let topology = self.confirmed_topology(name).await?;
        let named = topology.keyspaces.iter().find(|k| k.name == name);
        let id = self.check_named(name, named).await?.id;
        let is_gone = |topology: &Topology| {
            !topology.may_get(id) && topology.keyspaces.iter().all(|k| k.id != id)
        };
        let client = self.in_keyspace(name).pinned_to(id);
        let asked = client.change_members(Change::DropKeyspace(id), self.core.timeout());
        client.await_change(asked.await, is_gone).await
    }

    /// Returns the keyspaces that the client may read, in the order in which they were created.
    ///
    /// # Errors
    /// Fails if no node answers.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceStatus>, Error> {
        let topology = self.refresh_topology().await?;
        let (_, kept) = self.kept().await?;
        let rights = self.rights();
        let readable = topology
            .live_keyspaces()
            .filter(|it| rights.can_read(&it.name));
        let survivals = Vec::from_iter(
            topology
                .assignments
                .iter()
                .map(|it| Survival::of(&topology, it)),
        );
        let keyspaces = readable.map(|keyspace| KeyspaceStatus {
            survives: survivals[usize::from(keyspace.assignment)]
                .clone()
                .at_defaults(keyspace, self.default_levels(keyspace.id)),
            is_merging: self.is_merging(keyspace.id),
            keep_deleted: kept.get(&keyspace.id).copied().map(Duration::from_millis),
            read_level: self.default_levels(keyspace.id).read_in(keyspace),
            write_level: self.default_levels(keyspace.id).write_in(keyspace),
            keyspace: keyspace.clone(),
            replicas: topology.assignments[usize::from(keyspace.assignment)].factor,
            size: Some(Size::default()),
            replication: topology
                .replication(keyspace.id)
                .cloned()
                .unwrap_or_default(),
        });
        let mut keyspaces: Vec<_> = keyspaces.collect();
        let mut counted = std::collections::BTreeSet::new();
        for status in self.ask_living(self.core.timeout()).await? {
            let Ok(status) = status.await else {
                keyspaces
                    .iter_mut()
                    .for_each(|keyspace| keyspace.size = None);
                break;
            };
            counted.insert(status.node);
            for (id, size) in status.keyspaces {
                let place = keyspaces.binary_search_by_key(&id, |it| it.keyspace.id);
                if let Ok(place) = place
                    && let Some(sum) = &mut keyspaces[place].size
                {
                    *sum += size;
                }
            }
        }
        // Nobody has counted a partition whose replicas are all down.
        let has_replica =
            |it: &dunlin_protocol::Replicas| it.voters().any(|it| counted.contains(&it.node));
        let is_counted = Vec::from_iter(
            topology
                .assignments
                .iter()
                .map(|it| it.partitions.iter().all(has_replica)),
        );
        for it in &mut keyspaces {
            it.size
                .take_if(|_| !is_counted[usize::from(it.keyspace.assignment)]);
        }
        Ok(keyspaces)
    }

    /// Returns the rights of the client's certificate.
    #[doc(hidden)]
    pub fn rights(&self) -> dunlin_protocol::Rights {
        self.core.rights()
    }

    /// Asks all nodes that are alive for their state, at the same time.
    async fn ask_living(
        &self,
        timeout: Duration,
    ) -> Result<Vec<Task<Result<ClusterStatus, Error>>>, Error> {
        let alive = self.status().await?.members.into_iter();
        let asked = alive.filter(|member| member.alive).map(|member| {
            let client = self.clone();
            Task::spawn(async move { client.status_of(member.node, timeout).await })
        });
        Ok(asked.collect())
    }

    /// Fails with `KEYSPACE_FULL` if the quota of a keyspace does not allow `bytes` more. Only the
    /// usage that nodes report in time counts.
    pub(crate) async fn check_quota(&self, keyspace: &Keyspace, bytes: u64) -> Result<(), Error> {
        let (name, most, mut held) = (&keyspace.name, keyspace.max_bytes, 0);
        if most == 0 {
            return Ok(());
        }
        // The nodes refuse a smaller value after a few chunks, which costs less than asking all.
        if (ASKS_FROM..=most).contains(&bytes) {
            for status in self.ask_living(self.status_timeout()).await? {
                let sizes = status.await.map(|status| status.keyspaces);
                let sizes = sizes.unwrap_or_default().into_iter();
                let own = sizes.filter(|(id, _)| *id == keyspace.id);
                held += own.map(|(_, size)| size.bytes).sum::<u64>();
            }
        }
        let message = match held {
            _ if held.saturating_add(bytes) <= most => return Ok(()),
            0 => format!("`{name}` has a quota of {most} bytes: {bytes} do not fit"),
            _ => {
                format!(
                    "`{name}` has about {held} bytes, and a quota of {most}: {bytes} do not fit"
                )
            }
        };
        Err(Error::refused(Status::KeyspaceFull, message))
    }

    /// Counts so many requests towards the keyspace's quota, for work that needs none of its own.
    /// Waits as long as the quota admits any.
    #[doc(hidden)]
    pub async fn charge(&self, count: usize) -> Result<(), Error> {
        if count == 0 {
            return Ok(());
        }
        let names = self.core.names();
        let keyspace = self
            .keyspace_id()
            .and_then(|it| names.topology.keyspace(it));
        match keyspace.filter(|it| it.max_requests > 0 && names.version() >= Version::OVERLOAD) {
            Some(keyspace) if count as u64 / 60 > keyspace.max_requests => {
                // The quota may have been raised.
                self.core.refresh_in_background();
                let why = format!(
                    "{count} commands at once exceed a minute of the request quota: send fewer"
                );
                Err(Error::refused(Status::InvalidArgument, why))
            }
            Some(keyspace) => crate::boxed(self.core.charge(keyspace.id, count)).await,
            None => Ok(()),
        }
    }

    /// How long any node may take to say what it holds. It may have to be connected first.
    pub(super) fn status_timeout(&self) -> Duration {
        STATUS_TIMEOUT + self.distance() * 4
    }

    /// Returns the keyspace that has this name now.
    async fn find_keyspace(&self, name: &str) -> Result<Keyspace, Error> {
        let topology = self.confirmed_topology(name).await?;
        self.check_named(name, topology.keyspace_named(name)).await
    }

    /// Returns the newest topology. Fails if a rollback may have changed what a name means.
    async fn confirmed_topology(&self, name: &str) -> Result<Arc<Topology>, Error> {
        self.topology_with(&[name]).await?;
        let (core, id) = (&self.core, self.core.names().holder(name));
        core.compare_after_reconnect(id, core.timeout()).await?;
        Ok(core.topology())
    }

    /// Checks that a name has a keyspace, and that it is the pinned one if it is the client's name.
    async fn check_named(&self, name: &str, named: Option<&Keyspace>) -> Result<Keyspace, Error> {
        if name == self.keyspace() {
            if self.core.names().holder(name).is_some() {
                self.bind(self.core.timeout()).await?.fix();
            }
            if self
                .fixed()
                .is_some_and(|id| named.is_none_or(|it| it.id != id))
            {
                return Err(Error::keyspace_changed(name));
            }
        }
        named.cloned().ok_or_else(|| Error::no_keyspace(name))
    }

    /// Creates or alters a keyspace. Returns once all live nodes know of the change.
    async fn configure(
        &self,
        name: &str,
        change: Change,
        settings: &KeyspaceSettings,
    ) -> Result<(), Error> {
        let extended = &settings.extended;
        if extended.is_merging {
            self.require(Version::MERGING, "a merging keyspace").await?;
        }
        if !extended.levels.is_empty() {
            self.require(Version::DEFAULT_LEVELS, "a region-aware default level")
                .await?;
        }
        if extended.keep_deleted_millis.is_some() {
            self.require(Version::FEED, "`keep_deleted`").await?;
        }
        if extended.regions.survives_region {
            self.require(Version::FAILOVER, "`--survive region`")
                .await?;
        }
        // Version 2 needs a second change for `keep_deleted`.
        let mut first = settings.clone();
        let is_old = self.cluster_version() < Version::DEFAULT_LEVELS;
        let second = first.extended.keep_deleted_millis.take_if(|_| is_old);
        let id = || match change {
            Change::AlterKeyspace { keyspace, .. } => Some(keyspace),
            _ => self.core.names().holder(name),
        };
        let is_made = |settings| id().is_some_and(|id| has(&self.core.names(), id, settings));
        let request = |epoch| encode(change.clone(), first.extended.clone(), epoch);
        self.make_change(request, self.core.timeout(), |_| is_made(&first))
            .await?;
        let Some(millis) = second else { return Ok(()) };
        let asked = match id() {
            Some(id) => {
                let request = |epoch| {
                    ClientRequest::EditKeyspace(id, KeyspaceEdit::KeepDeleted(millis), epoch)
                };
                self.request_change(request, self.core.timeout()).await
            }
            None => Err(Error::no_keyspace(name)),
        };
        let is_partial =
            first != KeyspaceSettings::default() || matches!(change, Change::CreateKeyspace { .. });
        match self.await_change(asked, |_| is_made(settings)).await {
            Err(error) if is_partial => {
                let message = format!("all settings but `keep_deleted` were applied: {error}");
                Err(Error::of_change(Outcome::because(
                    Status::OutcomeUnknown,
                    message,
                )))
            }
            ended => ended,
        }
    }

    /// Fails unless the cluster has the version that a feature needs.
    pub(crate) async fn require(&self, version: Version, feature: &str) -> Result<(), Error> {
        if self.cluster_version() < Version::NEWEST {
            self.refresh_topology().await?;
        }
        let allowed = Extension::of(self.cluster_version()).require(version, feature);
        allowed.map_err(|error| Error::refused(Status::PreconditionFailed, error.to_string()))
    }

    /// Takes the answer to a change, and waits until all nodes that are alive know of it.
    pub(crate) async fn await_change(
        &self,
        answer: Result<(), Error>,
        is_made: impl Fn(&Topology) -> bool,
    ) -> Result<(), Error> {
        let timeout = self.core.timeout();
        if let Err(error) = answer {
            // If only the answer was lost, the topology shows the change.
            if !error.is_indefinite() || !self.refresh_topology().await.is_ok_and(|t| is_made(&t)) {
                return Err(error);
            }
        }
        let deadline = end_of(timeout);
        while Instant::now() < deadline {
            if let Ok(topology) = self.refresh_topology().await
                && is_made(&topology)
            {
                self.await_epoch(topology.epoch, deadline).await;
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until all nodes that are alive have this topology, so that a request through any of
    /// them sees the change. A node that takes too long learns of it later.
    async fn await_epoch(&self, epoch: Epoch, deadline: Instant) {
        let members = self.status().await.map(|status| status.members);
        let alive = members.unwrap_or_default();
        let mut waits = Vec::new();
        for member in alive.into_iter().filter(|member| member.alive) {
            waits.push(crate::task::boxed(async move {
                while let Ok(status) = self.status_of(member.node, self.status_timeout()).await
                    && status.epoch < epoch
                    && Instant::now() < deadline
                {
                    sleep(POLL_INTERVAL).await;
                }
            }));
        }
        crate::task::join_all(waits).await;
    }
}

/// Returns the oldest message that can express a change.
fn encode(change: Change, extended: ExtendedSettings, epoch: Epoch) -> ClientRequest {
    if !extended.levels.is_empty() || extended.keep_deleted_millis.is_some() || extended.is_merging
    {
        return ClientRequest::ConfigureKeyspace(change, extended, epoch);
    }
    let epoch = Some(epoch);
    match extended.regions {
        regions if regions.is_empty() => ClientRequest::Change { change, epoch },
        regions => ClientRequest::ChangeRegions {
            change,
            regions,
            epoch,
        },
    }
}

/// Whether a keyspace has these settings.
fn has(names: &Names, id: KeyspaceId, settings: &KeyspaceSettings) -> bool {
    let topology = &names.topology;
    let Some(keyspace) = topology.keyspace(id) else {
        return false;
    };
    let assignment = &topology.assignments[usize::from(keyspace.assignment)];
    let replication = &assignment.replication;
    let (basic, extended) = (&settings.basic, &settings.extended);
    let mut wanted = keyspace.clone();
    basic.iter().for_each(|setting| wanted.set(setting));
    let has_replicas = |setting: &Setting| match setting {
        Setting::Replicas(wanted) => *wanted == assignment.factor && replication.regions.is_empty(),
        _ => true,
    };
    let kept = names.keep_deleted_millis().get(&id).copied().unwrap_or(0);
    wanted == *keyspace
        && (!extended.is_merging || names.is_merging(id))
        && basic.iter().all(has_replicas)
        && extended.regions.of(replication) == *replication
        && extended.levels_after(basic, names.levels(id)) == names.levels(id)
        && extended.keep_deleted_millis.is_none_or(|it| it == kept)
}
