//! [`exchange`]: what a node does when a peer shows its epoch and its topology.

use dunlin_protocol::{ClusterId, Epoch, Extended, Topology};

use crate::topology_codec::{TopologyError, decode_extended};

/// What a node does next, after a peer has shown its epoch or topology.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Exchange<T = Topology> {
    /// Adopt the peer's topology, because it is newer.
    Adopt(Box<T>),
    /// Ask the peer for its topology, because its epoch is newer.
    Ask,
    /// Send this node's topology, because the peer's is older.
    Answer,
    /// Nothing, because both have the same topology.
    Nothing,
}

/// Why a peer's topology was refused.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The bytes are no valid topology.
    #[error(transparent)]
    Topology(#[from] TopologyError),
    /// The topology belongs to another cluster.
    #[error("the topology belongs to cluster {theirs}, this node to cluster {own}")]
    OtherCluster {
        /// The peer's cluster.
        theirs: ClusterId,
        /// This node's cluster.
        own: ClusterId,
    },
    /// The topology has the same cluster id, but other data directories.
    #[error("the topology belongs to another bootstrap of this cluster")]
    OtherBootstrap,
    /// The topology has another epoch than the message says.
    #[error("the message names epoch {named} and holds epoch {held}")]
    Mislabelled {
        /// The epoch in the message.
        named: Epoch,
        /// The epoch in the topology.
        held: Epoch,
    },
    /// Two topologies have the same epoch and different contents. One of them was made by hand, or
    /// the founders had different configurations.
    #[error("the topology of epoch {epoch} differs from this node's topology of the same epoch")]
    Conflict {
        /// The epoch of both.
        epoch: Epoch,
    },
    /// The topologies have different numbers of partitions. The number is fixed when a cluster is
    /// founded.
    #[error("the topology of epoch {epoch} has {theirs} partitions, this node's has {own}")]
    OtherPartitioning {
        /// The epoch of the peer's topology.
        epoch: Epoch,
        /// The number of partitions in the peer's topology.
        theirs: u32,
        /// The number of partitions in this node's topology.
        own: u32,
    },
}

/// Compares this node's topology with the epoch of a peer and, unless `bytes` is empty, with its
/// topology. Only a newer topology of the same cluster is adopted. An error is for the logs, and
/// changes nothing.
pub fn exchange(own: &Topology, epoch: Epoch, bytes: &[u8]) -> Result<Exchange, ExchangeError> {
    Ok(match exchange_extended(own, epoch, bytes)? {
        Exchange::Adopt(whole) => Exchange::Adopt(Box::new(whole.topology)),
        Exchange::Ask => Exchange::Ask,
        Exchange::Answer => Exchange::Answer,
        Exchange::Nothing => Exchange::Nothing,
    })
}

/// Like [`exchange`], with the extension of the topology, which a node must not drop.
pub fn exchange_extended(
    own: &Topology,
    epoch: Epoch,
    bytes: &[u8],
) -> Result<Exchange<Extended>, ExchangeError> {
    if bytes.is_empty() {
        return Ok(match epoch.cmp(&own.epoch) {
            std::cmp::Ordering::Greater => Exchange::Ask,
            std::cmp::Ordering::Less => Exchange::Answer,
            std::cmp::Ordering::Equal => Exchange::Nothing,
        });
    }
    let whole = decode_extended(bytes)?;
    let theirs = &whole.topology;
    if theirs.cluster != own.cluster {
        return Err(ExchangeError::OtherCluster {
            theirs: theirs.cluster,
            own: own.cluster,
        });
    }
    if theirs.is_foreign_to(own) {
        return Err(ExchangeError::OtherBootstrap);
    }
    if theirs.epoch != epoch {
        return Err(ExchangeError::Mislabelled {
            named: epoch,
            held: theirs.epoch,
        });
    }
    if theirs.partitioning != own.partitioning {
        let (theirs, own) = (theirs.partitioning.count(), own.partitioning.count());
        return Err(ExchangeError::OtherPartitioning { epoch, theirs, own });
    }
    match epoch.cmp(&own.epoch) {
        std::cmp::Ordering::Greater => Ok(Exchange::Adopt(Box::new(whole))),
        std::cmp::Ordering::Less => Ok(Exchange::Answer),
        std::cmp::Ordering::Equal if theirs == own => Ok(Exchange::Nothing),
        std::cmp::Ordering::Equal => Err(ExchangeError::Conflict { epoch }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::founding::tests::{founded, founders};
    use crate::topology_codec::encode_topology;
    use dunlin_protocol::Partitioning;
    use proptest::prelude::*;

    fn at_epoch(epoch: u64) -> Topology {
        Topology {
            epoch: Epoch(epoch),
            ..founded("exchange", 3)
        }
    }

    fn show(own: &Topology, theirs: &Topology) -> Result<Exchange, ExchangeError> {
        exchange(own, theirs.epoch, &encode_topology(theirs))
    }

    #[test]
    fn newer_epochs_win() {
        let (old, new) = (at_epoch(2), at_epoch(5));
        assert_eq!(
            show(&old, &new).expect("judged"),
            Exchange::Adopt(Box::new(new.clone()))
        );
        assert_eq!(show(&new, &old).expect("judged"), Exchange::Answer);
        assert_eq!(show(&new, &new).expect("judged"), Exchange::Nothing);
    }

    #[test]
    fn epochs_alone_are_compared() {
        let own = at_epoch(4);
        assert_eq!(
            exchange(&own, Epoch(5), &[]).expect("judged"),
            Exchange::Ask
        );
        assert_eq!(
            exchange(&own, Epoch(4), &[]).expect("judged"),
            Exchange::Nothing
        );
        assert_eq!(
            exchange(&own, Epoch(0), &[]).expect("judged"),
            Exchange::Answer
        );
    }

    #[test]
    fn clusters_never_merge() {
        let own = at_epoch(4);
        for epoch in [1, 4, 9] {
            let other = Topology {
                epoch: Epoch(epoch),
                ..founded("another", 3)
            };
            assert!(matches!(
                show(&own, &other),
                Err(ExchangeError::OtherCluster { .. })
            ));
        }
    }

    #[test]
    fn contradictions_are_refused() {
        let own = at_epoch(4);
        let mut other = own.clone();
        other.members[0].address = "127.0.0.1:1".into();
        assert!(matches!(
            show(&own, &other),
            Err(ExchangeError::Conflict { epoch: Epoch(4) })
        ));
        let newer = encode_topology(&at_epoch(5));
        assert!(matches!(
            exchange(&own, Epoch(6), &newer),
            Err(ExchangeError::Mislabelled { .. })
        ));
        let mut finer = founders("exchange", 3);
        finer.partitioning = Partitioning::new(9).expect("in range");
        let finer = Topology {
            cluster: own.cluster,
            epoch: Epoch(5),
            ..finer.draft(3).expect("drafted")
        };
        assert!(matches!(
            show(&own, &finer),
            Err(ExchangeError::OtherPartitioning {
                theirs: 512,
                own: 64,
                ..
            })
        ));
    }

    proptest! {
        #[test]
        fn garbage_is_never_adopted(epoch in any::<u64>(), bytes in prop::collection::vec(any::<u8>(), 1..100)) {
            prop_assert!(matches!(exchange(&at_epoch(1), Epoch(epoch), &bytes), Err(ExchangeError::Topology(_))));
        }
    }
}
