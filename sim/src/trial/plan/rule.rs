//! `Rule`: where a keyspace has its replicas.

use std::fmt;

use dunlin_protocol::{KeyspaceSettings, RegionSettings, Serial, Setting};

use crate::random::Random;

const MOST_REPLICAS: u8 = 9;

#[derive(Clone, Debug)]
pub(in crate::trial) struct Rule {
    /// A plain number of replicas, unless `regional` names the regions.
    pub(in crate::trial) settings: Vec<Setting>,
    pub(in crate::trial) regional: RegionSettings,
    pub(in crate::trial) is_merging: bool,
}

impl Rule {
    /// Picks a rule for regions with these numbers of nodes. A region may get fewer replicas than
    /// it has nodes, or none. A home gets at least one.
    pub(in crate::trial) fn new(
        regions: &[(&str, u8)],
        serial: Option<Serial>,
        random: &mut Random,
    ) -> Self {
        let mut regional = RegionSettings::default();
        let home = regions
            .iter()
            .position(|(name, _)| serial == Some(Serial::Home((*name).to_owned())));
        regional.serial = serial;
        if home.is_none() && (regions.len() == 1 || random.chance(0.25)) {
            let nodes = regions
                .iter()
                .map(|(_, nodes)| nodes)
                .sum::<u8>()
                .min(MOST_REPLICAS);
            let any = random.between(1, nodes.into()) as u8;
            let replicas = random.weighted(&[(4, nodes.min(3)), (2, nodes), (2, any)]);
            return Self {
                settings: vec![Setting::Replicas(replicas)],
                is_merging: false,
                regional,
            };
        }
        let sure = home.unwrap_or_else(|| random.index(regions.len()));
        for (place, (region, nodes)) in regions.iter().enumerate() {
            let most = (*nodes).min(MOST_REPLICAS / regions.len() as u8);
            let any = random.between(u64::from(place == sure), most.into()) as u8;
            regional = regional.replicas_in(*region, random.weighted(&[(4, most), (1, any)]));
        }
        Self {
            settings: Vec::new(),
            is_merging: false,
            regional,
        }
    }

    pub(in crate::trial) fn to_settings(&self) -> KeyspaceSettings {
        let settings = KeyspaceSettings::new(&self.settings).regions(self.regional.clone());
        if self.is_merging {
            settings.merging()
        } else {
            settings
        }
    }

    /// Returns the number of replicas, unless the rule names regions.
    pub(in crate::trial) fn replicas(&self) -> Option<u8> {
        match self.settings[..] {
            [Setting::Replicas(replicas)] => Some(replicas),
            _ => None,
        }
    }

    pub(in crate::trial) fn is_off(&self) -> bool {
        self.regional.serial == Some(Serial::Off)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let regions = self.regional.regions.iter().flatten();
        let regions: Vec<_> = regions.map(|(name, it)| format!("{name}={it}")).collect();
        match self.replicas() {
            Some(replicas) => write!(f, "--replicas {replicas}")?,
            None => write!(f, "--replicas {}", regions.join(","))?,
        }
        if self.regional.survives_region {
            f.write_str(" --survive region")?;
        }
        if self.is_merging {
            return f.write_str(" --merging");
        }
        let mut serial = self.regional.serial.iter();
        serial.try_for_each(|serial| write!(f, " --serial {serial}"))
    }
}
