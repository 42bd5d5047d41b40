//! Reads the replicas that a failover has given up. They stay on disk until their region is
//! restored (docs/protocol.md 2.10).

use dunlin_protocol::message::{PageEntry, PeerReplyBody, ReplicaPage, ReplicaScan};
use dunlin_protocol::register::{View, Want};
use dunlin_protocol::{Key, Millis, Status, Topology};
use dunlin_storage::{KeyRef, ScanRange, Visited};

use super::listing::valid_key;
use super::reading::{PAGE_BYTES, Reading, Unread, frame_bytes};
use super::{Asker, Replica, Store, Work, refuse};
use crate::core::holdings::Holdings;

/// Maximum number of keys that one request looks at.
const VISITS: usize = 1 << 15;

impl Replica {
    /// Begins to read a page, or refuses that.
    pub(crate) fn show_abandoned(
        &mut self,
        topology: &Topology,
        holdings: &Holdings,
        asker: Asker,
        scan: ReplicaScan,
    ) -> Result<(), PeerReplyBody> {
        if topology.epoch < scan.epoch {
            return Err(refuse(
                Status::NotReady,
                "it has not learned of the failover yet",
            ));
        }
        let Some(failover) = topology.unexported_of(scan.keyspace) else {
            return Err(refuse(
                Status::PreconditionFailed,
                "the keyspace is not failed over",
            ));
        };
        if scan.first > scan.last || u32::from(scan.last.0) >= topology.partitioning.count() {
            return Err(refuse(
                Status::InvalidArgument,
                "there are no such partitions",
            ));
        }
        let since = if scan.keyspace.is_chunks() {
            Millis::NONE
        } else {
            failover.complete.minus(self.times.max_clock_skew)
        };
        let holdings = holdings.former(scan.keyspace.owner(), &self.engine().discarded());
        let store = Store {
            holdings: holdings.into(),
            ..self.store.clone()
        };
        self.reads.defer(
            Work::Abandoned(asker, scan, since).into(),
            &store,
            self.tick,
        )
    }
}

impl Reading<'_> {
    /// Builds a page of the keys that are undecided, or have changed since this time.
    pub(super) fn abandoned(
        &self,
        scan: &ReplicaScan,
        since: Millis,
    ) -> Result<ReplicaPage, Unread> {
        let range = ScanRange {
            after: scan.after.as_ref().map(Key::as_bytes),
            prefix: &scan.prefix,
            ..ScanRange::all(scan.keyspace, scan.first, scan.last)
        };
        let want = if scan.want.lineage {
            Want::ALL
        } else {
            Want::VALUE
        };
        let (mut found, mut bytes) = (Vec::<(_, _, bool)>::new(), 0);
        let done = self.store.scan(
            range,
            VISITS,
            self.wait,
            &mut |&Visited {
                      partition,
                      key,
                      entry,
                      ..
                  }| {
                let is_recent =
                    entry.register.stored_at >= since || entry.register.pending.is_some();
                if is_recent {
                    bytes += key.len() + 256 + frame_bytes(entry, want);
                    if bytes > PAGE_BYTES && !found.is_empty() {
                        return false;
                    }
                }
                found.pop_if(|(.., is_recent)| !*is_recent);
                found.push((partition, key.to_vec(), is_recent));
                true
            },
        );
        let done = done.map_err(|error| self.unread(&error))?;
        let entries = found.into_iter().map(|(partition, key, is_recent)| {
            let at = KeyRef {
                partition,
                keyspace: scan.keyspace,
                key: &key,
            };
            let view = if is_recent {
                self.look(at, want)?.0
            } else {
                View::absent()
            };
            Ok(PageEntry {
                partition,
                key: valid_key(key)?,
                view,
            })
        });
        Ok(ReplicaPage {
            entries: entries.collect::<Result<_, Unread>>()?,
            done,
            digest: None,
        })
    }
}
