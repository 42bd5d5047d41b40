//! Which version a connection has, and what happens to requests that it lacks.

use dunlin_protocol::frame::Unknown;
use dunlin_protocol::message::{ClientReply, Hello, PeerReply, PeerReplyBody, ReplyBody};
use dunlin_protocol::{Epoch, Millis, NodeId, Outcome, Stamp, Status, Version};

use super::carrier::{Shared, Transport};

impl Transport {
    /// Refuses peers that lack this version from now on, and closes the connections to them.
    /// Clients may have any version.
    pub fn require(&self, version: Version) {
        self.shared.oldest_peer.set(version);
        let table = self.shared.table.borrow();
        for link in table.peers.values().flat_map(|slot| &slot.links) {
            if let Err(why) = self.shared.check_peer(link.node, link.version) {
                link.close(Status::VersionMismatch, &why);
            }
        }
    }
}

impl Shared {
    /// The oldest and the newest version in which this node talks to peers.
    pub(super) fn peer_versions(&self) -> (Version, Version) {
        (self.oldest_peer.get(), self.settings.newest_version)
    }

    /// Returns why a peer is refused whose newest version is this one, if it is.
    pub(super) fn check_peer(&self, node: NodeId, newest: Version) -> Result<(), String> {
        match self.oldest_peer.get() {
            cluster if newest >= cluster => Ok(()),
            cluster => Err(format!(
                "the cluster has version {cluster}, and the binary of node {node} knows versions up to {newest}: start that node with a newer release"
            )),
        }
    }

    /// Returns the version of a connection that begins with this hello, or why there is none.
    pub(super) fn negotiate(&self, hello: &Hello) -> Result<Version, String> {
        let (ours, theirs) = (
            (Version::OLDEST, self.settings.newest_version),
            hello.versions,
        );
        if let Some(node) = hello.node {
            self.check_peer(node, theirs.1)?;
        }
        Version::negotiate(ours, theirs).ok_or_else(|| {
            format!(
                "versions {} to {} asked, {} to {} spoken",
                theirs.0, theirs.1, ours.0, ours.1
            )
        })
    }

    /// Returns the reply to a peer's request of an unknown kind.
    pub(super) fn refuse_peer(&self, unknown: Unknown) -> PeerReply {
        let (now, epoch) = self.time_and_epoch();
        let body = PeerReplyBody::Refused {
            status: Status::VersionMismatch,
            message: unknown.to_string(),
            seen: Stamp::ZERO,
        };
        PeerReply { now, epoch, body }
    }

    /// Returns the reply to a client's request of an unknown kind.
    pub(super) fn refuse_client(&self, unknown: Unknown) -> ClientReply {
        let (now, epoch) = self.time_and_epoch();
        let outcome = Outcome::because(Status::VersionMismatch, unknown.to_string());
        ClientReply {
            now,
            held_micros: 0,
            quorum_micros: 0,
            epoch,
            body: ReplyBody::Outcome(outcome),
        }
    }

    fn time_and_epoch(&self) -> (Millis, Epoch) {
        let of_node = self.receiver().map(|node| (node.time(), node.epoch()));
        of_node.unwrap_or((Millis::NONE, Epoch(0)))
    }
}
