//! Takes a lost region out of the replication rules of keyspaces.

use dunlin_protocol::{Keyspace, KeyspaceId, Level, RegionSettings, Serial, Setting, Topology};

use super::{ChangeError, follow};
use crate::keyspaces::{KeyspaceError, assign, check_levels, rule_of};
use crate::replication::rule_with;

/// Returns the settings that take a region out of a keyspace, or `None` if it does not name it.
pub fn without_region(
    topology: &Topology,
    keyspace: &Keyspace,
    region: &str,
) -> Option<(Vec<Setting>, RegionSettings)> {
    let rule = topology.replication(keyspace.id)?;
    let mut regions = rule.regions.clone();
    let lost = regions.remove(region)?;
    let (mut plain, mut regional) = (Vec::new(), RegionSettings::default());
    if matches!(&rule.serial, Serial::Home(home) if home == region) {
        regional.serial = Some(Serial::Global);
    }
    if regions.is_empty() {
        plain.push(Setting::Replicas(lost));
        return Some((plain, regional));
    }
    // A default level that names more replicas than are left would be refused.
    let left = regions.values().map(|count| usize::from(*count)).sum();
    let is_too_high = |level: Level| level.need(left) > left;
    plain.extend(is_too_high(keyspace.read_level).then_some(Setting::ReadLevel(Level::All)));
    plain.extend(is_too_high(keyspace.write_level).then_some(Setting::WriteLevel(Level::All)));
    regional.regions = Some(regions);
    Some((plain, regional))
}

/// Returns the topology in which all keyspaces of an assignment are [`without_region`], or `None`
/// if nothing changes. They keep sharing it: altered one by one, each would get its own.
pub fn leave_region(
    topology: &Topology,
    id: KeyspaceId,
    region: &str,
) -> Result<Option<Topology>, ChangeError> {
    let named = topology.keyspace(id).ok_or(KeyspaceError::Unknown(id))?;
    let Some((plain, regional)) = without_region(topology, named, region) else {
        return Ok(None);
    };
    follow(topology, |next| {
        let rule = rule_with(next, rule_of(next, named), &plain, &regional)?;
        let group = next.keyspaces.iter_mut();
        for keyspace in group.filter(|it| it.assignment == named.assignment) {
            let (plain, _) = without_region(topology, keyspace, region).unwrap_or_default();
            plain.iter().for_each(|setting| keyspace.set(setting));
            check_levels(keyspace, &rule)?;
        }
        let place = usize::from(named.assignment);
        next.assignments[place] = assign(next, rule, next.assignments[place].partitions.clone())?;
        Ok(())
    })
}
