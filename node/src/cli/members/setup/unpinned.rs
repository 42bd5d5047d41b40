//! [`Unpinned`]: the keyspaces that would spread into a new region.
//!
//! Three replicas over two regions are worse than three in one: quorums cross the WAN, and either
//! region's outage stops some keys.

use std::collections::BTreeSet;

use dunlin_client::{Client, KeyspaceSettings, Serial};
use dunlin_membership::next_topology_with;
use dunlin_node::admin::Site;
use dunlin_protocol::{Change, Keyspace, KeyspaceId, RegionSettings, Topology};

use crate::cli::failure::Failure;

pub(crate) struct Unpinned {
    /// Each with its replication factor.
    keyspaces: Vec<(Keyspace, u8)>,
    /// The regions that store data so far. There is at least one.
    regions: Vec<String>,
    new: String,
    will_pin: bool,
}

impl Unpinned {
    /// Returns `None` unless a node at `site` is the first to store data in its region.
    pub(crate) fn of(topology: &Topology, site: &Site) -> Option<Self> {
        let storing = topology.staying().filter(|it| it.weight > 0);
        let regions: BTreeSet<_> = storing.map(|it| it.region.clone()).collect();
        let new = site.region.clone().filter(|it| !regions.contains(it))?;
        let unpinned = |keyspace: &Keyspace| {
            let assignment = &topology.assignments[usize::from(keyspace.assignment)];
            let mut rule = assignment.replication.clone();
            rule.serial = Serial::Global;
            (rule.is_default() && keyspace.id != KeyspaceId::SYSTEM)
                .then(|| (keyspace.clone(), assignment.factor))
        };
        let keyspaces: Vec<_> = topology.live_keyspaces().filter_map(unpinned).collect();
        (site.weight != Some(0) && !regions.is_empty()).then(|| Self {
            keyspaces,
            regions: regions.into_iter().collect(),
            new,
            will_pin: false,
        })
    }

    /// Decides to pin the keyspaces, unless they span regions already. Applies that to
    /// `topology`, because each needs an assignment of its own, and not all may fit.
    pub(super) fn plan_to_pin(&mut self, topology: &mut Topology) -> Result<(), Failure> {
        if self.keyspaces.is_empty() {
            return Ok(());
        }
        if self.regions == [""] {
            let message = "the present nodes have no region to which their keyspaces could be pinned: name it with `dunlin node set ID --region NAME` for each, or add --spread";
            return Err(Failure::usage(message));
        }
        self.will_pin = self.regions.len() == 1;
        for (count, (keyspace, factor)) in
            self.keyspaces.iter().filter(|_| self.will_pin).enumerate()
        {
            let change = Change::AlterKeyspace {
                keyspace: keyspace.id,
                settings: Vec::new(),
            };
            let next =
                next_topology_with(topology, &change, &self.rule(*factor)).map_err(|error| {
                    let all = self.keyspaces.len();
                    Failure::usage(format!(
                        "only {count} of {all} keyspaces could be pinned: {error}"
                    ))
                    .advice("Nothing was changed. Pin the most important ones with `dunlin keyspace alter`, and add --spread")
                })?;
            if let Some(next) = next {
                *topology = next;
            }
        }
        Ok(())
    }

    fn rule(&self, factor: u8) -> RegionSettings {
        RegionSettings::default().replicas_in(&self.regions[0], factor)
    }

    pub(super) fn will_pin(&self) -> bool {
        self.will_pin
    }

    /// Says what happens to the keyspaces, and lists the choices.
    pub(crate) fn note(&self) -> String {
        let names: Vec<_> = self
            .keyspaces
            .iter()
            .map(|it| format!("`{}`", it.0.name))
            .collect();
        let (names, new) = (names.join(", "), &self.new);
        let old = self.regions.iter().find(|it| !it.is_empty());
        let old = old.map_or("REGION", String::as_str);
        let fate = if self.will_pin {
            format!(
                "They will be pinned to {old}, so their data stays there, and is unavailable while {old} is down."
            )
        } else {
            format!(
                "They will spread into {new}. Quorums may then cross the WAN, and a region's outage may stop some keys.\nTo prevent that, first run `dunlin keyspace alter NAME --replicas {old}=3`."
            )
        };
        let news = if self.keyspaces.is_empty() {
            "all keyspaces keep their present replication settings.".to_owned()
        } else {
            format!("these keyspaces are not pinned to regions: {names}\n{fate}")
        };
        format!(
            "{new} is a new region, and {news}\n\
             Once the hosts have joined, choose for each with `dunlin keyspace alter NAME`:\n  \
             --survive region\n      \
             An outage needs no command, and loses no quorum write. A witness stores a full copy\n  \
             --replicas {old}=3,{new}=3\n      \
             An outage needs `dunlin region failover`, and loses no quorum write\n  \
             --replicas {old}=3,{new}=3 --serial {old}\n      \
             Writes in {old} do not wait for the WAN. A failover from {old} loses the latest ones"
        )
    }

    /// Pins the keyspaces to their present region. Returns their names.
    pub(super) async fn pin(self, client: &Client) -> Result<Vec<String>, Failure> {
        for (Keyspace { name, .. }, factor) in &self.keyspaces {
            let settings = KeyspaceSettings::new(&[]).regions(self.rule(*factor));
            let altered = Box::pin(client.alter_keyspace_with(name, &settings)).await;
            altered.map_err(|error| {
                let advice = format!("No host was invited, because pinning `{name}` failed");
                Failure::from(error).advice(&advice)
            })?;
        }
        Ok(self.keyspaces.into_iter().map(|it| it.0.name).collect())
    }
}
