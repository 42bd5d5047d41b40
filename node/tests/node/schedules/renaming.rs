//! A keyspace is renamed while some nodes and clients cannot hear of it.

use dunlin_node::{Input, ReplyTo};
use dunlin_protocol::message::{ClientRequest, Upgrade};
use dunlin_protocol::{Action, Change, Consistency, KeyspaceEdit, KeyspaceId, Level, Operation};
use dunlin_protocol::{Outcome, RegionSettings, Right, Rights, Serial, SplitMix, Stamp};
use dunlin_protocol::{Status, Terms, Version};

use super::dropping::key_at;
use super::keyspaces::within;
use super::net::{CLIENTS, Net, increment, operation, put, read};
use super::regions::cluster;

const VERSIONS: [Version; 2] = [Version::FEED, Version::FORMER_NAMES];

fn ask(net: &mut Net, node: usize, request: ClientRequest) -> Outcome {
    let request = net.send(node, request);
    net.run();
    net.wait_for(request)
}

fn at_version(nodes: usize, version: Version) -> Net {
    let mut net = Net::new(nodes);
    for node in 0..nodes {
        net.send(node, ClientRequest::Upgrade(Upgrade::Lock(version)));
    }
    net.run();
    let epoch = net.nodes[0].placement().epoch();
    let finished = ask(
        &mut net,
        0,
        ClientRequest::Upgrade(Upgrade::Finish { version, epoch }),
    );
    assert_eq!(finished.status, Status::Ok, "{}", finished.message);
    net.pass_seconds(1);
    net
}

pub(super) fn rename(net: &mut Net, keyspace: KeyspaceId, name: &str) -> Outcome {
    let (edit, epoch) = (
        KeyspaceEdit::Rename(name.into()),
        net.nodes[0].placement().epoch(),
    );
    ask(net, 0, ClientRequest::EditKeyspace(keyspace, edit, epoch))
}

fn create() -> Change {
    Change::CreateKeyspace {
        name: "live".into(),
        settings: Vec::new(),
    }
}

#[test]
fn a_name_stays_taken_while_a_minority_of_the_nodes_has_a_quorum() {
    for version in VERSIONS {
        let mut net = at_version(5, version);
        let [live, restored] = ["live", "restored"].map(|name| net.create_keyspace(name, 3));
        let key = key_at(&net, live, &[4, 5]);
        net.cut(&[3, 4]);
        let waiting = rename(&mut net, live, "old");
        assert!(waiting.status.is_indefinite(), "{}", waiting.status);
        assert!(waiting.message.contains("4 and 5"), "{}", waiting.message);
        let written = net.operate(3, within(live, put(&key, "1", Level::Quorum)));
        assert_eq!(written.status, Status::Ok, "{}", written.message);
        // Neither a restart, nor a further rename, nor a drop frees the name.
        net.restart(1);
        net.cut(&[3, 4]);
        net.pass_seconds(3);
        assert!(rename(&mut net, live, "older").status.is_indefinite());
        assert!(
            net.change(0, Change::DropKeyspace(live))
                .status
                .is_indefinite()
        );
        net.pass_seconds(1);
        for refused in [net.change(1, create()), rename(&mut net, restored, "live")] {
            assert_eq!(
                refused.status,
                Status::PreconditionFailed,
                "{}",
                refused.message
            );
            assert!(refused.message.contains("4 and 5"), "{}", refused.message);
        }
        net.let_go();
        net.reconnect();
        net.pass_seconds(5);
        assert_eq!(rename(&mut net, restored, "live").status, Status::Ok);
        let extension = net.nodes[0].placement().extension().expect("known");
        assert_eq!(extension.former_names.is_empty(), version == Version::FEED);
    }
}

#[test]
fn renames_and_drops_wait_for_a_region_that_confirms_writes_alone() {
    for is_drop in [false, true] {
        let mut net = cluster("aab", 3);
        let live = net.nodes[0].placement().topology().next_keyspace;
        let (change, regions) = (create(), RegionSettings::default().serial(Serial::Off));
        ask(
            &mut net,
            0,
            ClientRequest::ChangeRegions {
                change,
                regions,
                epoch: None,
            },
        );
        net.pass_seconds(1);
        net.cut(&[2]);
        let waiting = if is_drop {
            net.change(0, Change::DropKeyspace(live))
        } else {
            rename(&mut net, live, "old")
        };
        assert!(waiting.status.is_indefinite(), "{}", waiting.status);
        let terms = Terms::of(Some(Consistency::LocalQuorum));
        let write = ClientRequest::OperateAt(within(live, put("k", "1", Level::One)), terms);
        assert_eq!(ask(&mut net, 2, write).status, Status::Ok);
        assert_eq!(net.change(0, create()).status, Status::PreconditionFailed);
        net.let_go();
        net.reconnect();
        net.pass_seconds(5);
        net.decide(0, create());
    }
}

/// Cuts random nodes off during a rename. Once it is acknowledged or the name is taken again, no
/// operation under the old name succeeds, whether the cut lasts or ends while it is in flight.
#[test]
#[ignore = "long"]
fn no_quorum_answers_under_a_name_that_is_free() {
    let seeds = std::env::var("DUNLIN_NODE_SEEDS").map_or(27, |it| it.parse().expect("a number"));
    let mut freed = 0;
    for seed in 0..seeds {
        let mut random = SplitMix::new(seed);
        let mut below = |end: usize| random.draw() as usize % end;
        let replicas = seed as usize % 9 + 1;
        let nodes = replicas.max(4) + below(2);
        let mut net = at_version(nodes, VERSIONS[below(2)]);
        let keyspace = net.create_keyspace("live", replicas as u8);
        let epoch = net.nodes[0].placement().epoch();
        let away: Vec<_> = (0..=below(nodes / 2))
            .map(|_| 1 + below(nodes - 1))
            .collect();
        let side = away.clone();
        net.hold(move |m| side.contains(&m.from) != side.contains(&m.to));
        let edit = KeyspaceEdit::Rename("old".into());
        let renaming = net.send(0, ClientRequest::EditKeyspace(keyspace, edit, epoch));
        net.pass_seconds(2);
        let creating = net.begin_change(0, create());
        net.pass_seconds(1);
        let is_ok = |net: &Net, request| {
            net.outcome(request)
                .is_some_and(|it| it.status == Status::Ok)
        };
        if !is_ok(&net, renaming) && !is_ok(&net, creating) {
            continue;
        }
        freed += 1;
        let begin = |number| {
            let key = format!("k{number}");
            let all = [
                put(&key, "1", Level::Quorum),
                increment(&key),
                read(&key, Level::Quorum),
            ];
            let node = [away[0], below(nodes)][below(2)];
            net.ask(
                node,
                Operation {
                    keyspace,
                    epoch,
                    tried: below(2) == 0,
                    ..all[below(3)].clone()
                },
            )
        };
        let requests: Vec<_> = (0..24).map(begin).collect();
        if below(3) > 0 {
            net.let_go();
        }
        for request in requests {
            let status = net.wait_for(request).status;
            assert!(
                !matches!(status, Status::Ok | Status::NotFound),
                "seed {seed}"
            );
        }
    }
    assert!(
        (seeds / 3..seeds).contains(&freed),
        "{freed} names were freed"
    );
}

#[test]
fn the_right_to_a_former_name_only_settles_earlier_writes_and_dates_locks() {
    let mut net = at_version(1, Version::FORMER_NAMES);
    let keyspace = net.create_keyspace("live", 1);
    assert_eq!(rename(&mut net, keyspace, "old").status, Status::Ok);
    let query = || operation("k", Action::Outcome, Level::Serial);
    let head = |key| operation(key, Action::Read { value: false }, Level::Serial);
    let cases = [
        (0, "live", head("lock:k"), Status::NotFound),
        (0, "other", head("lock:k"), Status::Forbidden),
        (0, "live", head("k"), Status::Forbidden),
        (0, "live", read("lock:k", Level::Serial), Status::Forbidden),
        (0, "live", query(), Status::NotApplied),
        (0, "other", query(), Status::Forbidden),
        (0, "live", increment("k"), Status::Forbidden),
        (0, "live", read("k", Level::Serial), Status::Forbidden),
        (16, "live", query(), Status::Forbidden),
        (0, "old", increment("lock:k"), Status::Ok),
        (0, "old", head("lock:k"), Status::Ok),
        (0, "live", head("lock:k"), Status::NotFound),
    ];
    for (request_id, (seconds, name, operation, status)) in (1_000..).zip(cases) {
        net.pass_seconds(seconds);
        let op_id = Stamp::from_hlc(net.wall().0 << 16, request_id);
        net.input(
            0,
            Input::ClientRequest {
                reply_to: ReplyTo {
                    stream: CLIENTS,
                    request_id,
                },
                rights: Rights::default().with(name, Right::Write),
                version: Version::NEWEST,
                request: ClientRequest::Operate(Operation {
                    keyspace,
                    op_id,
                    ..operation
                }),
            },
        );
        assert_eq!(net.wait_for(request_id).status, status, "case {request_id}");
    }
}
