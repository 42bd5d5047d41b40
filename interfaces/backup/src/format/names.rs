//! The names of the files. A file with any other name is left alone.

use dunlin_protocol::{ClusterId, Epoch, KeyspaceId, Millis, Stamp};
use object_store::path::Path;
use serde::{Deserialize, Serialize};

use super::{Choice, DataKey, KeyId, hash};

/// The name of a file of some kind.
pub(crate) trait Name: Copy + Ord {
    /// The folder that has all files of this kind.
    const FOLDER: &str;

    /// Returns the path below the folder.
    fn text(&self) -> String;

    /// Parses the path below the folder. It may accept other spellings.
    fn parse(text: &str) -> Option<Self>;

    fn path(&self) -> Path {
        Path::from(format!("{}/{}", Self::FOLDER, self.text()))
    }

    /// Parses the path within the backup, in its one spelling.
    fn of_text(path: &str) -> Option<Self> {
        let text = path.strip_prefix(Self::FOLDER)?.strip_prefix('/')?;
        Self::parse(text).filter(|name| name.text() == text)
    }
}

/// The name of a manifest. It tells enough to choose a run without reading the others.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct RunName {
    /// Orders the runs by their beginning.
    pub(crate) id: Stamp,
    pub(crate) ended: Millis,
    /// The [tag](Self::tag_of) of the cluster.
    pub(crate) cluster: u32,
    /// The [tag](Self::scope_of) of the keyspaces that were asked for, or of those that a partial
    /// run has saved.
    pub(crate) scope: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct SegmentName {
    pub(crate) owner: Stamp,
    pub(crate) number: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct ChunkName {
    /// BLAKE3 of the content. In format 2, a keyed hash of that.
    #[serde(with = "serde_bytes")]
    pub(crate) hash: [u8; 32],
    pub(crate) owner: Stamp,
}

/// The name of a lease, which has the id of its owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct LeaseName(pub(crate) Stamp);

/// The name of an empty lease of format 2, which says that the target is encrypted, and is never
/// pruned. Release 0.1.0 reads all leases before it writes, so it refuses even a target without
/// runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct MarkerName(pub(crate) u64);

/// The name of an empty file that marks the target of a schedule, which has this id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ScheduleName(pub(crate) Stamp);

impl Name for ScheduleName {
    const FOLDER: &str = "schedule";

    fn text(&self) -> String {
        self.0.to_string()
    }

    fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(Self)
    }

    /// It is in no folder, because one that root has created would lock the nodes out.
    fn path(&self) -> Path {
        Path::from(format!("{}-{}", Self::FOLDER, self.text()))
    }
}

/// The name of a key file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyName {
    pub(crate) key: KeyId,
    /// A keyed hash of the recipient.
    recipient: u64,
}

impl KeyName {
    pub(crate) fn of(key: &DataKey, recipient: &str) -> Self {
        Self {
            key: key.id,
            recipient: u64::from_be_bytes(key.blind(recipient.as_bytes())),
        }
    }
}

impl RunName {
    /// The scope of a run of all keyspaces.
    pub(crate) const ALL: u32 = 0;

    pub(crate) fn tag_of(cluster: ClusterId) -> u32 {
        (cluster.0 >> 96) as u32
    }

    /// Returns the scope of a run of these keyspaces, or of all if there are none.
    pub(crate) fn scope_of(keyspaces: &[String]) -> u32 {
        let mut names = keyspaces.to_vec();
        names.sort();
        names.dedup();
        let [a, b, c, d, ..] = hash(names.join(",").as_bytes());
        if names.is_empty() {
            Self::ALL
        } else {
            u32::from_le_bytes([a, b, c, d]).max(1)
        }
    }

    /// Returns the scope of a run that has saved only these keyspaces of a choice. An unconfirmed
    /// run adds its epoch, so that it does not hide the last run of a newer topology.
    pub(crate) fn scope_of_part(choice: Choice, saved: &[KeyspaceId], epoch: Option<Epoch>) -> u32 {
        // No name has a space.
        let words = saved.iter().map(|id| format!("{} {}", choice as u8, id.0));
        let epoch = epoch.map(|it| format!("epoch {}", it.0));
        Self::scope_of(&Vec::from_iter(words.chain(epoch)))
    }

    /// Returns a path that sorts before all runs that ended from this time on.
    pub(crate) fn before(ended: Millis) -> Path {
        Path::from(format!("{}/{:015}", Self::FOLDER, ended.0))
    }
}

impl Name for RunName {
    const FOLDER: &str = "runs";

    fn text(&self) -> String {
        let (ended, id, cluster, scope) = (self.ended.0, self.id, self.cluster, self.scope);
        format!("{ended:015}-{id}-{cluster:08x}-{scope:08x}.run")
    }

    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.strip_suffix(".run")?.split('-');
        Some(Self {
            ended: Millis(parts.next()?.parse().ok()?),
            id: parts.next()?.parse().ok()?,
            cluster: u32::from_str_radix(parts.next()?, 16).ok()?,
            scope: u32::from_str_radix(parts.next()?, 16).ok()?,
        })
    }
}

impl Name for SegmentName {
    const FOLDER: &str = "data";

    fn text(&self) -> String {
        format!("{}-{}.segment", self.owner, self.number)
    }

    fn parse(text: &str) -> Option<Self> {
        let (owner, number) = text.strip_suffix(".segment")?.split_once('-')?;
        Some(Self {
            owner: owner.parse().ok()?,
            number: number.parse().ok()?,
        })
    }
}

impl Name for ChunkName {
    const FOLDER: &str = "chunks";

    fn text(&self) -> String {
        format!("{}/{}", self.owner, blake3::Hash::from_bytes(self.hash))
    }

    fn parse(text: &str) -> Option<Self> {
        let (owner, hash) = text.split_once('/')?;
        Some(Self {
            hash: blake3::Hash::from_hex(hash).ok()?.into(),
            owner: owner.parse().ok()?,
        })
    }
}

impl Name for LeaseName {
    const FOLDER: &str = "leases";

    fn text(&self) -> String {
        format!("{}.lease", self.0)
    }

    fn parse(text: &str) -> Option<Self> {
        let owner = text.strip_suffix(".lease")?.parse().ok()?;
        MarkerName::parse(text).is_none().then_some(Self(owner))
    }
}

impl Name for MarkerName {
    const FOLDER: &str = LeaseName::FOLDER;

    fn text(&self) -> String {
        LeaseName(Stamp::from_bits(self.0.into())).text()
    }

    fn parse(text: &str) -> Option<Self> {
        let owner: Stamp = text.strip_suffix(".lease")?.parse().ok()?;
        owner.to_bits().try_into().ok().map(Self)
    }
}

impl Name for KeyName {
    const FOLDER: &str = "keys";

    fn text(&self) -> String {
        format!("{}-{:016x}.key", self.key, self.recipient)
    }

    fn parse(text: &str) -> Option<Self> {
        let (key, recipient) = text.strip_suffix(".key")?.split_once('-')?;
        Some(Self {
            key: KeyId(u64::from_str_radix(key, 16).ok()?),
            recipient: u64::from_str_radix(recipient, 16).ok()?,
        })
    }
}
