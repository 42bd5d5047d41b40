//! `--replicas` and `--serial` of a keyspace, as they are typed and shown.

use dunlin_client::{Client, Consistency, RegionSettings, Replication, Serial, Topology};
use dunlin_membership::abridge;
use dunlin_node::admin::regions::shortfalls;
use dunlin_node::config::ValuesSection;
use dunlin_protocol::availability::level_warning;
use dunlin_protocol::forms::{parse_integer, trim, unquote};
use dunlin_protocol::{MAX_REPLICAS, Setting};

use crate::cli::failure::Failure;
use crate::cli::terminal::output::say;

/// Parses both options. Returns the number of replicas if they are not named by region.
pub(crate) fn parse(
    replicas: Option<&str>,
    serial: Option<&str>,
) -> Result<(Option<u8>, RegionSettings), Failure> {
    let mut settings = RegionSettings::default();
    settings.serial = serial.map(Serial::from);
    let Some(text) = replicas else {
        return Ok((None, settings));
    };
    let wrong = |why: String| Failure::usage(format!("--replicas {why}"));
    if !text.contains(['=', ':']) && !unquote(text).starts_with(char::is_alphabetic) {
        let number = parse_integer(text).map_err(|error| wrong(error.to_string()))?;
        return Ok((Some(number), settings));
    }
    // Cassandra writes `{'eu': 3, 'us': 3}`.
    let list = trim(text).trim_start_matches('{').trim_end_matches('}');
    let mut sum = 0;
    for part in list.split(',').map(trim).filter(|part| !part.is_empty()) {
        let (region, count) = entry(part).map_err(wrong)?;
        if settings.regions.iter().any(|it| it.contains_key(region)) {
            return Err(wrong(format!("names the region `{region}` twice")));
        }
        sum += usize::from(count);
        settings = settings.replicas_in(region, count);
    }
    if !(1..=MAX_REPLICAS).contains(&sum) {
        let why = format!("must add up to between 1 and {MAX_REPLICAS}, not {sum}");
        return Err(wrong(why));
    }
    Ok((None, settings))
}

/// Parses `REGION=N`. The error continues after the name of the option.
fn entry(text: &str) -> Result<(&str, u8), String> {
    let is_number = |text| parse_integer::<u64>(text).is_ok();
    let Some((region, count)) = text.rsplit_once(['=', ':']) else {
        return Err(if is_number(text) {
            format!("takes one number, or regions such as eu=3,us=3: `{text}` has no region")
        } else {
            format!("takes a number, or one for each region: write `{text}=3`")
        });
    };
    let (region, count) = (unquote(region), unquote(count));
    match parse_integer(count) {
        _ if region.contains('=') => Err(format!("needs commas between the regions of `{text}`")),
        Ok(count) if !region.is_empty() => Ok((region, count)),
        Err(_) if is_number(region) && !is_number(count) => {
            Err(format!("names the region first: write `{count}={region}`"))
        }
        _ => Err(format!(
            "needs a region and a number up to {MAX_REPLICAS}, such as eu=3, not `{text}`"
        )),
    }
}

/// Fails if `--serial` names no region. The cluster would take any other word for a home that only
/// lacks replicas.
pub(crate) fn check_home(topology: &Topology, settings: &RegionSettings) -> Result<(), Failure> {
    let mut regions = topology.regions();
    regions.retain(|name| !name.is_empty());
    match &settings.serial {
        Some(Serial::Home(home)) if !regions.contains(&home.as_str()) => {
            let known = if regions.is_empty() {
                "the cluster has none".to_owned()
            } else {
                abridge(regions.into_iter().map(str::to_owned))
            };
            Err(Failure::usage(format!(
                "--serial takes `global`, `off` or a region ({known}), not `{home}`"
            )))
        }
        _ => Ok(()),
    }
}

/// Fails if `--survive region` would remove a home that the command does not mention.
pub(crate) fn check_keeps_home(
    topology: &Topology,
    name: &str,
    settings: &RegionSettings,
) -> Result<(), Failure> {
    let rule = topology
        .keyspace_named(name)
        .and_then(|it| topology.replication(it.id));
    match rule.map(|it| &it.serial) {
        Some(Serial::Home(home)) if settings.survives_region && settings.serial.is_none() => {
            Err(Failure::usage(format!(
                "`{name}` has its home in {home:?}. To survive a region, all its quorums must cross the WAN: add `--serial global`"
            )))
        }
        _ => Ok(()),
    }
}

/// Warns if a region or the cluster has too few nodes for the replicas of a keyspace.
pub(crate) fn note_shortfalls(topology: &Topology, name: &str) {
    for note in shortfalls(topology, topology.keyspace_named(name)) {
        say(&format!("warning: {note}"));
    }
}

/// A keyspace can only lower the limit of the nodes.
pub(crate) fn warn_of_value_limit(client: &Client, settings: &[Setting]) {
    let limit = client.cluster_settings().max_value_bytes();
    let limit = limit.unwrap_or(ValuesSection::default().max_bytes);
    if (settings.iter()).any(|it| matches!(it, Setting::MaxValueLen(bytes) if *bytes > limit)) {
        say("warning: --max-value has no effect above values.max_bytes: see `dunlin cluster show`");
    }
}

/// Warns if the default levels need every replica in a region, or are local in name only.
pub(crate) fn note_default_levels(client: &Client, name: &str) {
    let topology = client.topology();
    let Some(keyspace) = topology.keyspace_named(name) else {
        return;
    };
    let levels = client.default_levels(keyspace.id);
    if let Some(warning) = level_warning(&topology, keyspace, levels) {
        say(&format!("warning: {warning}"));
    }
    if levels.write == Some(Consistency::LocalQuorum)
        && let Some(rule) = topology.replication(keyspace.id)
        && rule.serial == Serial::Global
        && rule.regions.len() != 1
        && topology.regions().len() > 1
    {
        say(
            "note: with `--serial global`, writes that default to local-quorum run at each-quorum. Local writes need `--serial REGION`, or a keyspace created with `--serial off`",
        );
    }
}

pub(crate) fn survives_region(topology: &Topology, name: &str) -> bool {
    let rule = topology
        .keyspace_named(name)
        .and_then(|it| topology.replication(it.id));
    rule.is_some_and(|it| it.survives_region)
}

/// Formats the replicas of a keyspace as `--replicas` takes them.
pub(crate) fn show(number: u8, replication: &Replication) -> String {
    let regions = replication.regions.iter();
    let regions: Vec<_> = regions
        .map(|(name, count)| format!("{name}={count}"))
        .collect();
    if regions.is_empty() {
        number.to_string()
    } else {
        regions.join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_are_read_as_people_and_cassandra_write_them() {
        let both = RegionSettings::default()
            .replicas_in("eu", 3)
            .replicas_in("us-1", 2);
        for text in ["eu=3,us-1=2", " us-1 = 2, eu:3, ", "{'eu': 3, 'us-1': '2'}"] {
            assert_eq!(parse(Some(text), None), Ok((None, both.clone())), "{text}");
        }
        let off = RegionSettings::default().serial(Serial::Off);
        assert_eq!(parse(Some(" 5"), Some("OFF")), Ok((Some(5), off)));
        for text in ["", "-1", "=3", "eu=", "eu=0", "eu=3 us=3", "eu=3,2", "{}"] {
            assert!(parse(Some(text), None).is_err(), "{text}");
        }
    }
}
