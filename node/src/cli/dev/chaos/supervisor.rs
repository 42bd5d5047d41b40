//! [`Supervisor`]: keeps the faults of a cluster, and makes its processes follow them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use dunlin_client::boxed;
use dunlin_protocol::{NodeId, Status};
use rustix::process::{Signal, WaitId, WaitIdOptions, waitid};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::fault::{Fault, Regions};
use super::order::{Kind, Order};
use super::report::Recording;
use super::rules::{Notice, Rules};
use super::{api, health};
use crate::cli::dev::layout::{Layout, Node};
use crate::cli::dev::ports::{Protocol, probe};
use crate::cli::dev::processes::{Ended, Processes};
use crate::cli::dev::{READY_TIME, connect, describe};
use crate::cli::failure::Failure;
use crate::cli::terminal::output::{done, say};

const MAX_FAULTS: usize = 100;
/// How long a process may take to follow a change.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
/// A majority that is skewed by more can make the cluster adopt a wrong time for good.
const HARMLESS_SKEW: Duration = Duration::from_secs(5);

pub(super) enum Call {
    Describe,
    List,
    Inject(Box<Order>),
    End(u64),
    Heal,
    /// Waits until the nodes' reports so far are in the recording.
    Flush,
}

pub(super) type Reply = Result<Map<String, Value>, Failure>;

/// Sends calls to a supervisor. It finishes each one even if the caller has gone.
#[derive(Clone)]
pub(super) struct Handle(mpsc::Sender<(Call, oneshot::Sender<Reply>)>);

impl Handle {
    pub(super) async fn call(&self, call: Call) -> Reply {
        let (sender, reply) = oneshot::channel();
        // A failed send drops the sender.
        let _ = self.0.send((call, sender)).await;
        reply
            .await
            .map_err(|_| Failure::new(Status::ShuttingDown, "the cluster is stopping"))?
    }
}

pub(super) struct Supervisor<'a> {
    layout: &'a Layout,
    /// The founders, and the nodes that have joined unless somebody else runs them.
    nodes: Vec<Node>,
    processes: &'a mut Processes,
    calls: mpsc::Receiver<(Call, oneshot::Sender<Reply>)>,
    pub(super) rules: Rules,
    last_id: u64,
    /// When faults end automatically.
    expiries: BTreeSet<(Instant, u64)>,
    controls: BTreeMap<u64, Control>,
    /// The nodes that start again once no fault keeps them down.
    down: BTreeSet<u64>,
    /// The nodes that have joined, and left again.
    left: BTreeSet<u64>,
    recording: Option<Recording>,
    /// Whether the data outlives this run.
    pub(super) keeps_data: bool,
}

/// The connection to a node's process.
struct Control {
    socket: OwnedWriteHalf,
    applied: watch::Receiver<u64>,
    is_paused: bool,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        layout: &'a Layout,
        processes: &'a mut Processes,
        recording: Option<Recording>,
    ) -> (Self, Handle) {
        let (handle, calls) = mpsc::channel(1);
        let rules = Rules {
            counters: api::folder(&layout.context),
            is_recorded: recording.is_some(),
            ..Rules::default()
        };
        let supervisor = Self {
            layout,
            nodes: layout.nodes.clone(),
            processes,
            calls,
            rules,
            last_id: 0,
            expiries: BTreeSet::new(),
            controls: BTreeMap::new(),
            down: BTreeSet::new(),
            left: BTreeSet::new(),
            recording,
            keeps_data: false,
        };
        (supervisor, Handle(handle))
    }

    /// Handles calls, one at a time.
    pub(super) async fn serve(&mut self) -> Infallible {
        if let Err(failure) = self.learn_regions().await {
            say(&format!("warning: {failure}"));
        }
        loop {
            let expiry = self.expiries.first().copied();
            let (due, id) = expiry.unwrap_or((Instant::now(), 0));
            tokio::select! {
                biased;
                Some(ended) = self.processes.next() => self.note_end(&ended),
                () = sleep_until(due), if expiry.is_some() => {
                    if let Err(failure) = self.handle(Call::End(id)).await {
                        say(&format!("warning: cannot end fault {id}: {failure}"));
                    }
                }
                Some((call, reply)) = self.calls.recv() => drop(reply.send(self.handle(call).await)),
                else => std::future::pending().await,
            }
        }
    }

    async fn handle(&mut self, call: Call) -> Reply {
        self.remove_spent();
        match call {
            Call::Describe => {
                let mut reply = done("running");
                reply.extend(describe(self.layout, &self.nodes, self.processes));
                reply.insert("last_fault".to_owned(), self.last_id.into());
                Ok(reply)
            }
            Call::List => {
                let faults = || self.rules.faults.iter();
                let lines = faults().map(|(id, it)| format!("fault {id}: {it}"));
                let text = lines.reduce(|all, line| all + "\n" + &line);
                let mut reply = done(text.as_deref().unwrap_or("no fault is in force"));
                reply.insert(
                    "faults".to_owned(),
                    faults().map(|(id, it)| facts(*id, it)).collect(),
                );
                Ok(reply)
            }
            Call::Inject(order) => self.inject(&order).await,
            Call::End(id) if id == 0 || id > self.last_id => Err(Failure::new(
                Status::NotFound,
                format!("there is no fault {id}: see `dunlin chaos list`"),
            )),
            Call::End(id) => {
                self.remove(id);
                self.enforce().await?;
                Ok(done(&format!("fault {id} has ended")))
            }
            Call::Heal => self.heal().await,
            Call::Flush => self.enforce().await.map(|()| Map::new()),
        }
    }

    async fn inject(&mut self, order: &Order) -> Reply {
        let regions = Regions::from_iter(self.nodes.iter().map(|it| (it.id, it.region.clone())));
        let mut others = self.layout.joined().unwrap_or_default();
        others.retain(|it| !regions.contains_key(&it.id) && !self.left.contains(&it.id));
        let advice = others.iter().map(|it| {
            format!(
                ". Node {} has joined, and gets faults once `dunlin chaos heal` has started it: stop it first if it runs",
                it.id
            )
        });
        let advice = String::from_iter(advice);
        let fault = Fault::new(order, &regions).map_err(|why| Failure::usage(why + &advice))?;
        if self.rules.faults.len() >= MAX_FAULTS {
            let message =
                format!("{MAX_FAULTS} faults are in force: end some with `dunlin chaos heal`");
            return Err(Failure::usage(message));
        }
        let all = self.rules.faults.values().chain([&fault]);
        let skews = all.filter(|it| it.kind == Kind::Clock && it.by > HARMLESS_SKEW);
        let skewed = BTreeSet::from_iter(skews.flat_map(|it| &it.nodes)).len();
        if self.keeps_data && skewed * 2 >= regions.len() {
            return Err(Failure::usage(format!(
                "with --data or the pytest fixtures, only a minority of the clocks may be off by over {HARMLESS_SKEW:?}, because values could expire for good"
            )));
        }
        self.last_id += 1;
        let id = self.last_id;
        self.rules.faults.insert(id, fault.clone());
        self.recording
            .iter()
            .for_each(|it| it.begin_fault(id, &fault));
        let enforced = self.enforce().await;
        // A fault that is reported as failed must not stay.
        let duration = if enforced.is_ok() {
            fault.duration
        } else {
            Some(Duration::ZERO)
        };
        self.expiries
            .extend(duration.map(|it| (Instant::now() + it, id)));
        enforced?;
        let mut reply = done(&format!("fault {id}: {fault}{advice}"));
        reply.extend(facts(id, &fault));
        Ok(reply)
    }

    fn remove(&mut self, id: u64) {
        self.expiries.retain(|it| it.1 != id);
        if self.rules.faults.remove(&id).is_some() {
            self.recording.iter().for_each(|it| it.end_fault(id));
        }
    }

    /// Ends the faults that have reached their count, unless they may still stall a connection.
    fn remove_spent(&mut self) {
        let hits = |id| {
            self.rules
                .counter("hits", id)
                .metadata()
                .map_or(0, |it| it.len())
        };
        let spent = self.rules.faults.iter().filter(|(id, it)| {
            it.stall.is_zero() && it.count.is_some_and(|count| hits(**id) >= count.into())
        });
        for id in Vec::from_iter(spent.map(|it| *it.0)) {
            self.remove(id);
        }
    }

    async fn heal(&mut self) -> Reply {
        while let Some(id) = self.rules.faults.keys().next() {
            self.remove(*id);
        }
        // A node that was killed by hand a moment ago may end only now.
        for restarts_left in (0..=self.nodes.len()).rev() {
            self.adopt()?;
            self.down.extend(self.nodes.iter().map(|it| it.id));
            self.enforce().await?;
            tokio::select! {
                biased;
                failure = self.processes.first_exit() => if restarts_left == 0 {
                    return Err(failure);
                },
                healthy = health::await_healthy(self.layout, &self.nodes, READY_TIME) => {
                    healthy?;
                    break;
                }
            }
        }
        self.learn_regions().await?;
        Ok(done("the cluster is healthy"))
    }

    /// Takes over each node that has joined, unless another process listens on its address.
    fn adopt(&mut self) -> Result<(), Failure> {
        let mut joined = self.layout.joined()?;
        joined.retain(|node| {
            let is_free = |address| probe(Protocol::Udp, address).is_ok();
            !self.left.contains(&node.id)
                && self.processes.id(node.id).is_none()
                && node.address.parse().is_ok_and(is_free)
        });
        let founders = self.layout.founders as u64;
        (self.nodes).retain(|it| it.id <= founders || self.processes.id(it.id).is_some());
        self.nodes.extend(joined);
        self.nodes.sort_by_key(|it| it.id);
        Ok(())
    }

    /// Only the topology has the regions of the nodes that have joined.
    async fn learn_regions(&mut self) -> Result<(), Failure> {
        if self.nodes.len() > self.layout.founders {
            let client = connect(self.layout, Instant::now() + READY_TIME).await?;
            for node in &mut self.nodes[self.layout.founders..] {
                match client.topology().member(NodeId(node.id)) {
                    Some(member) => node.region.clone_from(&member.region),
                    None => drop(self.left.insert(node.id)),
                }
            }
            self.nodes.retain(|it| !self.left.contains(&it.id));
            client.close().await;
        }
        Ok(())
    }

    fn note_end(&mut self, ended: &Ended) {
        if ended.node > self.layout.founders as u64 && ended.has_left() {
            self.nodes.retain(|it| it.id != ended.node);
            self.left.insert(ended.node);
        }
        if !self.down.contains(&ended.node) && !ended.has_left() {
            ended.tell();
            if let Some(recording) = &self.recording {
                recording.note_crash(ended.node);
                // Nobody is there to heal a run.
                self.down.insert(ended.node);
            }
        }
    }

    /// Returns once every process follows the faults. One that fails does not hold up the others.
    async fn enforce(&mut self) -> Result<(), Failure> {
        self.rules.revision += 1;
        let mut result = Ok(());
        let address = |it: &Node| Some((it.id, it.address.parse().ok()?));
        self.rules.addresses = self.nodes.iter().filter_map(address).collect();
        for node in &self.nodes.clone() {
            let enforced = timeout(NODE_TIMEOUT, self.enforce_at(node)).await;
            result = result.and(enforced.unwrap_or_else(|_| {
                let message = format!(
                    "node {} does not respond: see {}",
                    node.id,
                    node.log.display()
                );
                Err(Failure::new(Status::NotReady, message))
            }));
        }
        result
    }

    async fn enforce_at(&mut self, node: &Node) -> Result<(), Failure> {
        let id = node.id;
        let [is_killed, is_stopped, is_paused] =
            [Kind::Kill, Kind::Stop, Kind::Pause].map(|it| self.rules.at(id, it).is_some());
        self.rules.node = id;
        let line =
            serde_json::to_string(&self.rules).map_err(|e| Failure::local(e.to_string()))? + "\n";
        if is_killed || is_stopped {
            self.down.insert(id);
            if let Some(control) = self.controls.get_mut(&id) {
                // A paused node waits for this. It fails if the node is down already.
                let _ = control.socket.write_all(line.as_bytes()).await;
            }
            self.processes.signal(
                id,
                if is_killed {
                    Signal::KILL
                } else {
                    Signal::TERM
                },
            );

            self.processes.signal(id, Signal::CONT);
            while self.processes.id(id).is_some() {
                match timeout(NODE_TIMEOUT / 2, self.processes.next()).await {
                    Ok(ended) => ended.iter().for_each(|it| self.note_end(it)),
                    // As a service manager would. A slow disk can keep a node from stopping.
                    Err(_) => drop(self.processes.signal(id, Signal::KILL)),
                }
            }
            return Ok(());
        }
        if self.down.remove(&id) && self.processes.id(id).is_none() {
            // The Python fixtures let a test change how nodes restart.
            if let Ok(json) = std::fs::read(self.rules.counters.join("launcher.json")) {
                self.processes.launcher = serde_json::from_slice(&json)
                    .map_err(|e| Failure::local(format!("launcher.json: {e}")))?;
            }
            self.processes.launch(node, Some(&line))?;
        }
        if let Some(socket) = self.processes.controls.remove(&id) {
            let control = Control::new(id, UnixStream::from_std(socket)?, self.recording.clone());
            self.controls.insert(id, control);
        }
        let Some(control) = self
            .controls
            .get_mut(&id)
            .filter(|it| !(it.is_paused && is_paused))
        else {
            return Ok(());
        };
        // These fail only if the process has ended, which is reported separately.
        let _ = control.socket.write_all(line.as_bytes()).await;
        self.processes.signal(id, Signal::CONT);
        let _ = control
            .applied
            .wait_for(|it| *it == self.rules.revision)
            .await;
        control.is_paused = is_paused;
        if is_paused && let Some(pid) = self.processes.signal(id, Signal::STOP) {
            let options = WaitIdOptions::STOPPED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
            while let Ok(None) = waitid(WaitId::Pid(pid), options) {
                sleep(Duration::from_millis(1)).await;
            }
        }
        Ok(())
    }
}

impl Control {
    fn new(node: u64, socket: UnixStream, recording: Option<Recording>) -> Self {
        let ((notices, socket), (apply, applied)) = (socket.into_split(), watch::channel(0));
        tokio::spawn(boxed(async move {
            let mut lines = BufReader::new(notices).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                match (serde_json::from_str(&line), &recording) {
                    (Ok(Notice::Applied(revision)), _) => drop(apply.send_replace(revision)),
                    (Ok(Notice::Request(request)), Some(recording)) => recording.add(node, request),
                    // A killed node may leave half a line.
                    _ => {}
                }
            }
        }));
        Self {
            socket,
            applied,
            is_paused: false,
        }
    }
}

fn facts(id: u64, fault: &Fault) -> Map<String, Value> {
    let facts = [
        ("id", json!(id)),
        ("fault", json!(fault.kind)),
        ("nodes", json!(fault.nodes)),
        ("description", json!(fault.to_string())),
    ];
    Map::from_iter(facts.map(|(name, value)| (name.to_owned(), value)))
}
