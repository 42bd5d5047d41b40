//! `dunlin dev`: runs a cluster on this machine, with a process for each node.

mod certificates;
pub(super) mod chaos;
mod front_ends;
mod joined;
mod layout;
pub(super) mod ports;
mod processes;
mod strangers;
mod traces;
mod wan;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dunlin_client::{Client, ClusterStatus, Context, Health, Pointer};
use dunlin_node::config::host_of;
use dunlin_protocol::{Change, MemberChange, NodeId, Status};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::cluster::or_dash;
use super::context::options;
use super::failure::Failure;
use crate::cli::syntax::command::{Common, Dev};
use crate::cli::terminal::output::{Output, done, say};
use layout::{Layout, Lock};
use processes::Processes;

/// How long the cluster may take to accept writes.
const READY_TIME: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(50);
/// How long the cluster may take to note the new address of a node.
const CHANGE_TIME: Duration = Duration::from_secs(5);
/// Key of the write that tests whether the cluster accepts writes. It expires at once.
const PROBE: &str = "\0dunlin dev";

pub(crate) async fn run(dev: &Dev, output: &mut Output) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let folder = Folder::open(dev.data.as_deref())?;
    strangers::check(folder.path())?;
    let _lock = Lock::take(folder.path())?;
    let layout = Layout::prepare(dev, folder.path(), ports::probe)?;
    let api = dev
        .has_chaos
        .then(|| chaos::Api::open(&layout))
        .transpose()?;
    if dev.is_exposed {
        say(
            "warning: --open-to-everybody: HTTP, S3 and Redis listen on all addresses, without \
             authentication or TLS. Anyone who can connect can read and change all data",
        );
    }
    let mut processes = Processes::start(&layout, dev)?;
    let served = tokio::select! {
        biased;
        _ = signals.stop() => Ok(()),
        served = serve(dev, &layout, &mut processes, api, output) => served,
    };
    // A second signal kills the nodes without waiting for an orderly end.
    tokio::select! {
        biased;
        () = processes.stop() => {}
        _ = signals.stop() => processes.kill().await,
    }
    let mut files = layout.nodes.iter().map(|it| &it.config);
    served.and(files.try_for_each(|it| wan::unset(dev, it)))
}

/// Runs until a signal arrives. Returns earlier only if the cluster cannot start.
async fn serve(
    dev: &Dev,
    layout: &Layout,
    processes: &mut Processes,
    api: Option<chaos::Api>,
    output: &mut Output,
) -> Result<(), Failure> {
    if !output.is_json() {
        let rows = layout.nodes.iter().map(|node| {
            let http = node.http.map(|http| http.to_string());
            [
                format!("n{}", node.id),
                node.address.clone(),
                or_dash(&http.unwrap_or_default()),
                or_dash(&node.region),
                or_dash(&node.zone),
                processes.id(node.id).unwrap_or_default().to_string(),
                node.folder.display().to_string(),
            ]
        });
        let rows: Vec<_> = rows.collect();
        output.table(
            ["NODE", "ADDRESS", "HTTP", "REGION", "ZONE", "PID", "FOLDER"],
            &rows,
        )?;
    }
    await_start(layout, processes).await?;
    // Only a cluster that is ready becomes the default.
    let pointer = Pointer::set(&layout.context);
    if let Err(error) = &pointer {
        say(&format!(
            "note: cannot make this cluster the default for other commands: {error}. Pass --context {} to them",
            layout.context.display()
        ));
    }
    let console = layout.nodes.iter().find_map(|node| node.http).map(|http| {
        let scheme = if http.ip().is_loopback() {
            "http"
        } else {
            "https"
        };
        format!("{scheme}://{http}/console")
    });
    if output.is_json() {
        let mut object = done("ready");
        object.insert("console".to_owned(), console.into());
        object.extend(describe(layout, &layout.nodes, processes));
        if let Value::Array(nodes) = &mut object["nodes"] {
            // The others have left the cluster.
            nodes.retain(|node| !node["pid"].is_null());
        }
        object.insert("chaos".to_owned(), api.as_ref().map(chaos::Api::url).into());
        output.object(object)?;
    } else {
        let mut http = layout.nodes.iter().filter_map(|node| node.http);
        if let Some(http) = http.find(|http| http.ip().is_loopback()) {
            let mut url = format!("http://{http}/v1/kv/default/greeting");
            if http.is_ipv6() {
                // Shells take brackets for a pattern.
                url = format!("'{url}'");
            }
            output.line(format!("try: echo hello | curl -T - {url}; curl {url}"))?;
        }
        layout.front_ends.print(output)?;
        if let Some(console) = console {
            output.line(format!("console: {console}"))?;
        }
        if let Some(api) = &api {
            output.line(format!(
                "chaos: {}/faults, or `dunlin chaos --help`",
                api.url()
            ))?;
        }
        output.line("ready")?;
    }
    match api {
        Some(api) => chaos::supervise(layout, processes, api, dev.data.is_some()).await,
        None => processes.watch().await,
    }
    Ok(())
}

/// Returns what clients need, for JSON. A node that does not run has no `pid`.
fn describe(layout: &Layout, nodes: &[layout::Node], processes: &Processes) -> Map<String, Value> {
    let mut object = Map::new();
    layout.front_ends.describe(&mut object);
    object.insert(
        "context".to_owned(),
        layout.context.display().to_string().into(),
    );
    let nodes = nodes.iter().map(|node| {
        json!({
            "node": node.id, "address": node.address, "http": node.http,
            "region": node.region, "zone": node.zone, "pid": processes.id(node.id),
            "s3": layout.front_ends.s3(node.id), "redis": layout.front_ends.redis(node.id),
            "folder": node.folder.display().to_string(),
        })
    });
    object.insert("nodes".to_owned(), Value::from_iter(nodes));
    object
}

/// Waits until the cluster is ready. Fails as soon as a node ends.
async fn await_start(layout: &Layout, processes: &mut Processes) -> Result<(), Failure> {
    let client = tokio::select! {
        biased;
        failure = processes.first_exit() => return Err(failure),
        ready = ready(layout) => ready?,
    };
    client.close().await;
    Ok(())
}

async fn connect(layout: &Layout, deadline: Instant) -> Result<Client, Failure> {
    let context = Context::load(&layout.context)?;
    let common = Common {
        keyspace: "default".to_owned(),
        context: None,
        at: None,
        region: None,
        session: None,
        // An emulated round trip may take 800 ms.
        timeout: Duration::from_secs(if layout.has_wan { 10 } else { 2 }),
        own_timeout: false,
        json: false,
        at_prompt: false,
        client: None,
    };
    let options = options(&common, context);
    loop {
        match Client::connect(options.clone()).await {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Waits until every member accepts requests and reaches all others, and a quorum write succeeds.
/// The HTTP interfaces are ready then, too.
async fn ready(layout: &Layout) -> Result<Client, Failure> {
    let deadline = Instant::now() + READY_TIME;
    let client = connect(layout, deadline).await?;
    update_addresses(layout, &client, deadline).await?;
    for node in &layout.nodes {
        let id = NodeId(node.id);
        let is_here = |id| layout.nodes.iter().any(|node| node.id == id);
        let is_ready = |status: ClusterStatus| {
            let mut others = status.members.iter().filter(|m| is_here(m.node.0));
            status.health != Health::Starting && others.all(|member| member.alive)
        };
        let serves = async || match node.http {
            // Others need a token.
            Some(http) if http.ip().is_loopback() => serves_http(http).await.unwrap_or(false),
            _ => true,
        };
        while !client.status_of(id, PAUSE * 10).await.is_ok_and(is_ready) || !serves().await {
            let topology = client.refresh_topology().await;
            if topology.is_ok_and(|topology| topology.member(id).is_none()) {
                // It has left the cluster.
                break;
            }
            if Instant::now() >= deadline {
                let message = format!(
                    "node n{} is not ready after {} s: see {}",
                    node.id,
                    READY_TIME.as_secs(),
                    node.log.display()
                );
                return Err(Failure::new(Status::NotReady, message));
            }
            sleep(PAUSE).await;
        }
    }
    loop {
        match client.put(PROBE, "").ttl(Duration::from_millis(1)).await {
            Ok(_) => {
                // Otherwise it would count as a key of the user.
                client.delete(PROBE).await?;
                return Ok(client);
            }
            // With a full disk, existing data can still be read and deleted.
            Err(error) if error.status() == Status::DiskFull => {
                say(&format!(
                    "note: writes are refused: {}",
                    Status::DiskFull.sentence()
                ));
                return Ok(client);
            }
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Tells the cluster where its founders are, in case they have other ports than in the last run.
async fn update_addresses(
    layout: &Layout,
    client: &Client,
    deadline: Instant,
) -> Result<(), Failure> {
    loop {
        let topology = client.topology();
        let mut founders = layout.nodes[..layout.founders].iter();
        let is_elsewhere = |node: &&layout::Node| {
            let member = topology.member(NodeId(node.id));
            member.is_some_and(|member| {
                let is_free = topology.members.iter().all(|m| m.address != node.address);
                member.address != node.address && is_free
            })
        };
        // If the ports have moved by one, the last node has to go first.
        let Some(node) = founders.find(is_elsewhere) else {
            return Ok(());
        };
        let member = topology.member(NodeId(node.id));
        let follows = member.is_some_and(|member| member.host == host_of(&member.address));
        let change = Change::Set {
            node: NodeId(node.id),
            to: MemberChange {
                address: Some(node.address.clone()),
                host: follows.then(|| host_of(&node.address).to_owned()),
                ..MemberChange::default()
            },
        };
        let changed = client.change_members(change, CHANGE_TIME).await;
        let known = client.refresh_topology().await;
        match changed.and(known) {
            Err(error) if Instant::now() >= deadline => return Err(error.into()),
            // It takes a moment until the change can be made, or is known.
            _ => sleep(PAUSE).await,
        }
    }
}

/// Whether the HTTP interface at this address has reached its cluster.
async fn serves_http(address: SocketAddr) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(address).await?;
    let request = "GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.take(1 << 10).read_to_end(&mut answer).await?;
    // A port with TLS tells only that it listens.
    Ok(answer.starts_with(b"HTTP/1.1 200 ") || answer.starts_with(b"HTTP/1.1 400 "))
}

/// The folder of the cluster: one that the user named, or a temporary one that is deleted at the
/// end.
enum Folder {
    Kept(PathBuf),
    Temporary(tempfile::TempDir),
}

impl Folder {
    fn open(data: Option<&Path>) -> Result<Self, Failure> {
        let Some(data) = data else {
            let folder = tempfile::Builder::new().prefix("dunlin-dev-").tempdir();
            return folder
                .map(Self::Temporary)
                .map_err(|e| Failure::local(format!("cannot create a temporary folder: {e}")));
        };
        let cannot =
            |e: std::io::Error| Failure::local(format!("cannot use {}: {e}", data.display()));
        dunlin_durable::create_folders(data, 0o777).map_err(cannot)?;
        // Other commands use the path from any working directory.
        Ok(Self::Kept(data.canonicalize().map_err(cannot)?))
    }

    fn path(&self) -> &Path {
        match self {
            Self::Kept(path) => path,
            Self::Temporary(folder) => folder.path(),
        }
    }
}

struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    fn listen() -> Result<Self, Failure> {
        let listen =
            |kind| signal(kind).map_err(|e| Failure::local(format!("cannot handle signals: {e}")));
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for a signal, and returns it.
    async fn stop(&mut self) -> SignalKind {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => SignalKind::terminate(),
            _ = self.interrupt.recv() => SignalKind::interrupt(),
            _ = self.hangup.recv() => SignalKind::hangup(),
        }
    }
}
