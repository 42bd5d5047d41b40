//! `ChangeToken`: how far a reader of changes is.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use dunlin_protocol::message::{AskFeed, Cut};
use dunlin_protocol::{ClusterId, Epoch, Key, KeyspaceId, Millis, NodeId, PartitionSet};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use twox_hash::XxHash3_64;

use super::outline::Outline;
use super::sources::{Source, Sources};

/// The first byte of a token. Backups store tokens, so later releases must read this form.
const FORM: u8 = 1;
/// Maximum size in bytes of a token's sets of partitions.
const MAX_SET_BYTES: usize = 4 << 20;

/// What a reader has of some partitions: for each of these replicas, all that it held at a cut.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Mark {
    /// The node that the reader has followed last.
    pub(super) node: NodeId,
    /// A cut counts only for the partitions that its node had in this epoch.
    pub(super) epoch: Epoch,
    pub(super) cuts: Vec<(NodeId, Cut)>,
}

impl Mark {
    pub(super) fn cut_of(&self, node: NodeId) -> Option<Cut> {
        let found = self.cuts.iter().find(|(of, _)| *of == node);
        found.map(|(_, cut)| *cut)
    }

    /// What holds once the states of `later` have replaced some of the reader's. Another replica
    /// may show an older state of a key than the reader had.
    pub(super) fn mixed_with(&self, later: &Self) -> Self {
        let both = |(node, cut): &(NodeId, Cut)| Some((*node, self.cut_of(*node)?.min(*cut)));
        Self {
            node: later.node,
            epoch: self.epoch.min(later.epoch),
            cuts: later.cuts.iter().filter_map(both).collect(),
        }
    }
}

/// What a watch has had beyond its token's marks, in a round that is not over.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Round {
    /// The partitions that were read to their end.
    pub(super) done: PartitionSet,
    /// The partitions of which some keys may have been shown.
    pub(super) begun: PartitionSet,
    /// The last key of one of them. The others are read from their beginning again.
    pub(super) after: Option<Key>,
    /// Holds for all that the round has shown. `None` right after a reset.
    pub(super) mark: Option<Arc<Mark>>,
    /// Has the two sets if they would be long, by the nodes' partitions now and in an epoch. The
    /// fields then say that all partitions are begun, which is always safe. Encoded where
    /// earlier releases ignore it.
    pub(super) outline: Option<(Epoch, Outline)>,
    /// When a listing began that is not over. Encoded after the outline.
    pub(super) listed_at: Option<Millis>,
}

impl Round {
    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let (done, begun, after, mark): (Bytes, Bytes, _, _) =
            rmp_serde::from_read(&mut bytes).ok()?;
        Some(Self {
            done: PartitionSet::decode(&done)?,
            begun: PartitionSet::decode(&begun)?,
            after,
            mark,
            outline: rmp_serde::from_read(&mut bytes).unwrap_or_default(),
            listed_at: rmp_serde::from_slice(bytes).ok(),
        })
    }
}

/// The place from which a [`Watch`](crate::Watch) or a [pass](crate::Changes) can resume, also in
/// another process. As text, it is safe in addresses and headers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangeToken {
    /// Digests of the cluster and the keyspace, and of the keys that are followed there.
    pub(super) keyspace: u64,
    pub(super) keys: u32,
    /// The reader has nothing of the other partitions.
    pub(super) marks: Vec<(PartitionSet, Arc<Mark>)>,
    /// Encoded after the rest, where earlier releases ignore it.
    pub(super) sources: Sources,
    /// Encoded last. The marks hold without it.
    pub(super) round: Option<Arc<Round>>,
}

type Encoded = (u64, u32, Vec<(Bytes, Arc<Mark>)>);

/// The error for a text that is no [`ChangeToken`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("this is not a watch token: copy it in full, or start without one")]
#[non_exhaustive]
pub struct ParseTokenError;

impl ChangeToken {
    /// The token of a reader that has nothing.
    pub(super) fn empty(cluster: ClusterId, asked: &AskFeed) -> Self {
        Self {
            keyspace: digest(cluster, asked.keyspace),
            keys: XxHash3_64::oneshot_with_seed(asked.is_exact.into(), &asked.prefix) as u32,
            marks: Vec::new(),
            sources: Sources::default(),
            round: None,
        }
    }

    /// Returns whether the token belongs to this keyspace.
    pub(super) fn is_of(&self, cluster: ClusterId, keyspace: KeyspaceId) -> bool {
        self.keyspace == digest(cluster, keyspace)
    }

    /// Returns the sources. A token of version 2 names none, so any of its replicas may be one.
    pub(super) fn sources(&self) -> Sources {
        let mut sources = self.sources.clone();
        for (_, mark) in self.marks.iter().filter(|_| self.sources.0.is_empty()) {
            let (epoch, witness) = (mark.epoch, None);
            for (node, _) in &mark.cuts {
                let source = sources.0.entry(*node).or_insert(Source { epoch, witness });
                source.epoch = source.epoch.min(epoch);
            }
        }
        sources
    }
}

fn digest(cluster: ClusterId, keyspace: KeyspaceId) -> u64 {
    XxHash3_64::oneshot_with_seed(keyspace.0.into(), &cluster.0.to_le_bytes())
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    (XxHash3_64::oneshot(bytes) as u32).to_le_bytes()
}

impl fmt::Display for ChangeToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marks = self.marks.iter();
        let marks = marks.map(|(set, mark)| (set.encode(), mark.clone()));
        let encoded: Encoded = (self.keyspace, self.keys, marks.collect());
        let mut bytes = vec![FORM];
        rmp_serde::encode::write(&mut bytes, &encoded).map_err(|_| fmt::Error)?;
        if !self.sources.0.is_empty() || self.round.is_some() {
            rmp_serde::encode::write(&mut bytes, &self.sources).map_err(|_| fmt::Error)?;
        }
        if let Some(it) = &self.round {
            let round = (it.done.encode(), it.begun.encode(), &it.after, &it.mark);
            rmp_serde::encode::write(&mut bytes, &round).map_err(|_| fmt::Error)?;
            if it.outline.is_some() || it.listed_at.is_some() {
                rmp_serde::encode::write(&mut bytes, &it.outline).map_err(|_| fmt::Error)?;
            }
            if let Some(time) = &it.listed_at {
                rmp_serde::encode::write(&mut bytes, time).map_err(|_| fmt::Error)?;
            }
        }
        bytes.extend(checksum(&bytes));
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for ChangeToken {
    type Err = ParseTokenError;

    fn from_str(text: &str) -> Result<Self, ParseTokenError> {
        let decode = || {
            let text = dunlin_protocol::forms::unquote(text);
            let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
            let (checked, sum) = bytes.split_last_chunk()?;
            let body = checked.strip_prefix(&[FORM]);
            let mut body = body.filter(|_| checksum(checked) == *sum)?;
            let (keyspace, keys, encoded): Encoded = rmp_serde::from_read(&mut body).ok()?;
            let sources = match body {
                [] => Sources::default(),
                _ => rmp_serde::from_read(&mut body).ok()?,
            };
            let round = match body {
                [] => None,
                rest => Some(Round::decode(rest)?.into()),
            };
            let (mut marks, mut budget) = (Vec::new(), MAX_SET_BYTES);
            for (set, mark) in encoded {
                let set = PartitionSet::decode(&set)?;
                budget = budget.checked_sub(set.byte_len())?;
                marks.push((set, mark));
            }
            Some(Self {
                keyspace,
                keys,
                marks,
                sources,
                round,
            })
        };
        decode().ok_or(ParseTokenError)
    }
}

impl Serialize for ChangeToken {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ChangeToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        text.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::PartitionId;

    use super::*;

    fn mark(node: u64, epoch: u64, cuts: &[(u64, u64)]) -> Mark {
        let cut = |(node, position): &(u64, u64)| {
            let (stored_at, position) = (Millis(10 * position), *position);
            (
                NodeId(*node),
                Cut {
                    stored_at,
                    position,
                },
            )
        };
        Mark {
            node: NodeId(node),
            epoch: Epoch(epoch),
            cuts: cuts.iter().map(cut).collect(),
        }
    }

    #[test]
    fn states_of_two_replicas_vouch_only_for_what_both_had() {
        let (first, later) = (&[(1, 9), (2, 4), (3, 5)], &[(2, 8), (1, 6), (4, 7)]);
        let mixed = mark(1, 3, first).mixed_with(&mark(2, 4, later));
        assert_eq!(mixed, mark(2, 3, &[(2, 4), (1, 6)]));
    }

    #[test]
    fn a_token_is_what_it_was_and_notices_any_typo() {
        let mut token = ChangeToken::empty(ClusterId(7), &AskFeed::default());
        let all = (0..4096).map(PartitionId).collect();
        token.marks.push((all, mark(1, 3, &[(1, 9)]).into()));
        let text = token.to_string();
        assert_eq!(text, "AZPPR9MRmVio277OONOUwpGSxAUBAAD_D5MBA5GSAZJaCSa1ybQ");
        assert_eq!(format!(" \"{text}\"\n").parse(), Ok(token));
        for at in 0..text.len() {
            let (before, after) = text.split_at(at);
            let other = if after.starts_with('x') { 'y' } else { 'x' };
            for wrong in [before.to_owned(), format!("{before}{other}{}", &after[1..])] {
                assert_eq!(wrong.parse::<ChangeToken>(), Err(ParseTokenError));
            }
        }
    }
}
