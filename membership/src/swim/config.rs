//! `SwimConfig`: the times and sizes of failure detection.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

use foca::PeriodicParams;

/// The times and sizes of failure detection. All nodes of a cluster use the same. With the
/// defaults, which are meant for a local network, all nodes notice a crash within 4 to 6 seconds.
/// [`Swim::set_round_trip`](super::Swim::set_round_trip) stretches the probes for far members.
///
/// Some of them grow with the cluster, because news takes longer to reach everybody. The values
/// here are those for up to [`SwimConfig::SMALL_CLUSTER`] members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SwimConfig {
    /// How often a node probes a member. Must be longer than `probe_reply`.
    pub probe_period: Duration,
    /// How long a probe waits for an answer before the node asks other members to probe, too.
    pub probe_reply: Duration,
    /// How many other members it asks.
    pub indirect_probes: NonZeroUsize,
    /// How long a suspected member has to object before it counts as down. Each doubling of the
    /// cluster adds two gossip periods: one for the suspicion to arrive, one for the objection.
    pub suspicion: Duration,
    /// How often a node sends news to `gossip_fanout` members. Probes carry news, too. Without
    /// news, nothing is sent.
    pub gossip_period: Duration,
    /// How many members get the news each time.
    pub gossip_fanout: NonZeroUsize,
    /// How often a node repeats a piece of news. Each doubling of the cluster adds one.
    pub transmissions: NonZeroU8,
    /// How often a node calls members that are down or have never been heard of.
    pub announce_period: Duration,
    /// How often it calls them while no other member is known to be alive.
    pub lonely_announce_period: Duration,
    /// How many of them it calls each time, in turn. It calls at least an eighth of them. Each one
    /// that answers names others, so a node that starts finds even a large cluster at once.
    pub announce_fanout: NonZeroUsize,
    /// Maximum size of a datagram, at least [`SwimConfig::LEAST_DATAGRAM`]. It must fit into a QUIC
    /// datagram, which can carry 1,100 bytes if the MTU is 1,200.
    pub max_datagram_bytes: usize,
}

impl SwimConfig {
    /// The size that a datagram needs for a message, a few updates and an epoch.
    pub const LEAST_DATAGRAM: usize = 256;

    /// The number of members up to which the settings are used as they are.
    pub const SMALL_CLUSTER: usize = 8;

    /// Returns the settings for a cluster with this many members.
    pub(super) fn to_foca(&self, members: usize) -> foca::Config {
        assert!(
            self.probe_reply < self.probe_period,
            "a probe is answered within its period"
        );
        let max_packet_size = NonZeroUsize::new(self.max_datagram_bytes.max(Self::LEAST_DATAGRAM));
        let doublings = (members / Self::SMALL_CLUSTER).max(1).ilog2();
        foca::Config {
            probe_period: self.probe_period,
            probe_rtt: self.probe_reply,
            num_indirect_probes: self.indirect_probes,
            max_transmissions: self.transmissions.saturating_add(doublings as u8),
            suspect_to_down_after: self.suspicion + 2 * doublings * self.gossip_period,
            // Never forget a member that is down. There are no more of them than the topology has,
            // and timers for days would only pile up.
            remove_down_after: None,
            max_packet_size: max_packet_size.expect("at least LEAST_DATAGRAM"),
            notify_down_members: true,
            // `Swim` calls absent members itself, because the library knows only those it has heard
            // of.
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(PeriodicParams {
                frequency: self.gossip_period,
                num_members: self.gossip_fanout,
            }),
        }
    }
}

impl Default for SwimConfig {
    fn default() -> Self {
        const THREE: NonZeroUsize = NonZeroUsize::new(3).expect("not zero");
        const TEN: NonZeroU8 = NonZeroU8::new(10).expect("not zero");
        Self {
            probe_period: Duration::from_secs(1),
            probe_reply: Duration::from_millis(500),
            indirect_probes: THREE,
            suspicion: Duration::from_secs(3),
            gossip_period: Duration::from_millis(200),
            gossip_fanout: THREE,
            transmissions: TEN,
            announce_period: Duration::from_secs(5),
            lonely_announce_period: Duration::from_secs(1),
            announce_fanout: THREE,
            max_datagram_bytes: 1100,
        }
    }
}
