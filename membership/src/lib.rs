//! The members of a cluster: how a cluster begins, which members hold which data, and which are
//! alive.
//!
//! - [`Founders`] is how a cluster begins, and a [`RollCall`] is how the founders agree.
//! - A [`Placement`] says who holds a key. [`propose`] proposes who should, in the order of a
//!   [`HashRing`], and [`plan`] says what would move.
//! - [`exchange`] compares two nodes' topologies, so that the newest one spreads.
//! - [`Swim`] says which members are alive.
//! - [`auto_remove`] says whether a dead member may be removed without an operator.
//! - A [`Provider`] knows how far its regions are from each other.
//!
//! The crate does no I/O and owns no clock. Whether a member is alive never decides who holds data.
//! That is what the [`Topology`](dunlin_protocol::Topology) says.
//!
//! Failure detection is SWIM (Das, Gupta, Motivala 2002), from the `foca` crate. Placement uses
//! partitions of fixed size, the third strategy of Dynamo (DeCandia et al. 2007, section 6.2), and
//! consistent hashing with bounded loads (Mirrokni, Thorup, Zadimoghaddam 2018).

pub mod auto_remove;
mod bootstrap;
mod changing;
mod first_format;
mod founding;
mod keepers;
mod keyspaces;
mod losses;
mod merging;
mod placement;
mod proposal;
mod providers;
mod push_pull;
mod rebuilders;
mod replication;
mod ring;
mod roll_call;
mod shortage;
mod swim;
mod topology_codec;
mod witness;

pub use bootstrap::{Bootstrap, Encounter};
pub use changing::{
    ChangeError, Chore, change_region, follows_imposition, give_up_damaged, impose, is_void,
    leave_region, next_topology, next_topology_with, rename_keyspace, without_region,
};
pub use dunlin_protocol::abridge;
pub use first_format::decode_first_format;
pub use founding::{Founders, FoundingError};
pub use keepers::choose_keepers;
pub use keyspaces::{KeyspaceError, MAX_KEYSPACES, check_size};
pub use losses::Losses;
pub use merging::mergers;
pub use placement::{Placement, ReplicaGroup};
pub use proposal::{Move, ProposalError, plan, propose, propose_in_regions};
pub use providers::Provider;
pub use push_pull::{Exchange, ExchangeError, exchange, exchange_extended};
pub use rebuilders::rebuilders;
pub use ring::HashRing;
pub use roll_call::{Pledge, RollCall, RollConflict, RollStep};
pub use shortage::{Shortage, can_do_without, can_renew, name_keyspaces};
pub use swim::{Swim, SwimConfig, SwimEffect, SwimError};
pub use topology_codec::{
    MAX_TOPOLOGY_BYTES, TopologyError, decode_extended, decode_topology, encode_extended,
    encode_plain, encode_topology,
};
pub use witness::system_awaits_witness;
