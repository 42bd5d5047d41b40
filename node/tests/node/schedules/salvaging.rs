//! A rotten table takes a Commit with it, and a salvage uncovers the proposal in an older table.

use dunlin_node::Input;
use dunlin_protocol::message::PeerRequest;
use dunlin_protocol::{Change, Level, Status};
use dunlin_storage::KeyRef;

use super::catch_up::write;
use super::expiry::upgrade;
use super::healing::accept_damage;
use super::keyspaces::within;
use super::net::{Body, Message, Net, put, read, value};

const VALUE: &str = "acknowledged";

/// The first replica of a key.
struct Replica {
    net: Net,
    node: usize,
    key: KeyRef<'static>,
    acknowledged: u64,
}

impl Replica {
    /// Creates the only replica of a serial key.
    fn new() -> Self {
        Self::among(1, Level::Serial)
    }

    fn among(replicas: u8, level: Level) -> Self {
        let mut net = Net::on_disks(3, 3, 64 << 10, |_| {});
        upgrade(&mut net);
        let keyspace = net.create_keyspace("few", replicas);
        let topology = net.nodes[0].placement().topology();
        let partition = topology.partition_of(keyspace, b"k");
        let replicas = topology.replicas(keyspace, partition).expect("placed");
        let node = replicas.nodes().next().expect("one").0 as usize - 1;
        let key = KeyRef {
            partition,
            keyspace,
            key: b"k",
        };
        let put = |text| within(keyspace, put("k", text, level));
        write(&mut net, node, put("earlier"));
        net.pass_seconds(2);
        if level != Level::Serial {
            flush(&net, node);
        }
        net.stalled[node] = true;
        let request = net.ask(node, put(VALUE));
        if level == Level::Serial {
            flush(&net, node);
            net.input(node, Input::Durable);
        }
        net.resume(node);
        assert_eq!(net.wait_for(request).status, Status::Ok);
        let acknowledged = net.wall().0;
        net.pass_seconds(2);
        flush(&net, node);
        Self {
            net,
            node,
            key,
            acknowledged,
        }
    }

    /// Damages the newest table that has the value.
    fn rot(&self) {
        let disk = &self.net.disks[self.node];
        let tables = disk.names().into_iter().filter(|it| it.ends_with(".tbl"));
        let places = tables.filter_map(|name| {
            let bytes = disk.contents(&name)?;
            let mut windows = bytes.windows(VALUE.len());
            Some((name, windows.position(|it| it == VALUE.as_bytes())?))
        });
        let (name, at) = places.max().expect("a table");
        disk.flip_bit(&name, 8 * at as u64);
        let engine = &self.net.engines[self.node];
        while !engine.scrub(1 << 20).expect("reads").ended {}
    }

    /// Accepts the damage. Returns the result of the salvage, which the node has yet to get.
    fn salvage(&mut self) -> Input {
        let (net, node) = (&mut self.net, self.node);
        net.pass_seconds(25);
        let (gone, epoch) = (Vec::new(), net.nodes[node].placement().epoch());
        net.decide(node, Change::Recover { gone, epoch });
        let mut result = None;
        for _ in 0..200 {
            net.paused[node] = Some(Vec::new());
            net.pass(100);
            for read in net.paused[node].take().expect("paused") {
                let done = Input::Read(read.carry_out());
                if format!("{done:?}").contains("Salvaged([Unit") {
                    result = Some(done);
                } else {
                    net.input(node, done);
                }
            }
            if let Some(result) = result {
                return result;
            }
        }
        panic!("nothing was salvaged");
    }

    /// Passes time. Returns whether the watermarks vouch for the write at the end.
    #[track_caller]
    fn watch(&mut self, seconds: u64) -> bool {
        let (net, node) = (&mut self.net, self.node);
        let mut vouches = false;
        for _ in 0..10 * seconds {
            net.pass(100);
            // This raises the watermarks between two rounds.
            net.reconnect();
            let keyspaces = net.nodes[node].repair_status(net.now(node)).keyspaces;
            let progress = keyspaces.iter().find(|it| it.keyspace == self.key.keyspace);
            let lag = progress.and_then(|it| it.fresh_millis);
            vouches = lag.is_some_and(|lag| net.wall().0 - lag > self.acknowledged);
            if vouches {
                let entry = net.engines[node].entry(self.key).expect("reads");
                assert!(entry.register.pending.is_none());
            }
        }
        vouches
    }

    #[track_caller]
    fn assert_recovers(mut self) {
        assert!(self.watch(10));
        let read = within(self.key.keyspace, read("k", Level::One));
        assert_eq!(
            value(&self.net.operate(self.node, read)),
            Some(VALUE.as_bytes())
        );
    }
}

/// A salvage ends with a flush, even if it has nothing to do.
fn flush(net: &Net, node: usize) {
    net.engines[node].write_pending().expect("writes");
    assert!(net.engines[node].salvage(&[]).expect("flushes"));
}

#[test]
fn an_uncovered_proposal_holds_back_the_watermarks() {
    let mut replica = Replica::new();
    replica.rot();
    let result = replica.salvage();
    replica.net.input(replica.node, result);
    replica.assert_recovers();
}

#[test]
fn an_uncovered_proposal_holds_back_the_watermarks_while_the_log_is_slow() {
    let mut replica = Replica::new();
    replica.rot();
    let (result, node) = (replica.salvage(), replica.node);
    replica.net.stalled[node] = true;
    replica.net.ask(node, put("other", "1", Level::All));
    replica.net.input(node, result);
    assert!(!replica.watch(5));
    replica.net.resume(node);
    replica.assert_recovers();
}

#[test]
fn damage_that_appears_during_a_salvage_is_salvaged_too() {
    let mut replica = Replica::new();
    let engine = &replica.net.engines[replica.node];
    engine.mark_suspect(replica.key.partition).expect("marked");
    let result = replica.salvage();
    replica.rot();
    replica.net.pass_seconds(10);
    replica.net.input(replica.node, result);
    // The block has other partitions, too.
    replica.net.pass_seconds(10);
    accept_damage(&mut replica.net, replica.node);
    assert!(replica.watch(30));
    let engine = &replica.net.engines[replica.node];
    let entry = engine.entry(replica.key).expect("reads");
    assert!(entry.register.record.is_none());
    let sizes = engine.sizes();
    let keys = sizes.get(&replica.key.keyspace).map_or(0, |it| it.keys);
    assert_eq!(keys, 0, "the digest is corrected");
}

#[test]
fn no_read_shows_an_uncovered_value_while_another_replica_has_the_newer_one() {
    let mut replica = Replica::among(2, Level::All);
    replica.rot();
    let KeyRef {
        keyspace,
        partition,
        ..
    } = replica.key;
    let (net, node) = (&mut replica.net, replica.node);
    // Neither replica can heal from the other.
    for engine in &net.engines {
        engine.mark_suspect(partition).expect("marked");
    }
    net.pass_seconds(25);
    let (gone, epoch) = (Vec::new(), net.nodes[node].placement().epoch());
    net.decide(node, Change::Recover { gone, epoch });
    // The replicas cannot merge until these are delivered.
    let merges = |it: &Message| match &it.body {
        Body::Request(_, request) => {
            matches!(request, PeerRequest::Scan(_) | PeerRequest::Repair(_))
        }
        _ => false,
    };
    net.hold(merges);
    net.pass_seconds(20);
    assert!(!net.nodes[node].is_damaged(keyspace, partition));
    let extension = net.nodes[node].placement().extension().expect("upgraded");
    assert!(
        !extension.losses.is_empty(),
        "backups must learn of the loss"
    );
    let read = || within(keyspace, read("k", Level::One));
    assert_eq!(value(&net.operate(node, read())), Some(VALUE.as_bytes()));
    // The salvaged replica is the only one that answers.
    net.hold(move |it| merges(it) || it.register().is_some());
    let request = net.ask(node, read());
    let found = net.wait_for(request);
    assert_eq!(found.status, Status::ReadTimeout, "{found:?}");
    net.let_go();
    replica.assert_recovers();
}

#[test]
fn the_salvage_of_a_sole_replica_is_recorded_as_a_loss() {
    let mut replica = Replica::new();
    replica.rot();
    let result = replica.salvage();
    replica.net.input(replica.node, result);
    assert!(replica.watch(30));
    let placement = replica.net.nodes[replica.node].placement();
    assert_eq!(placement.extension().expect("upgraded").losses.len(), 1);
}
