//! Chaos testing: a dev cluster whose real processes fail on purpose.
//!
//! `dunlin chaos` and other clients send an [`order`] to the [`api`]. The [`supervisor`] checks it
//! as a [`fault`], signals processes, and sends [`rules`] to each [`node`]. [`runner`] puts a test
//! command under a seeded [`schedule`], and [`report`]s what happened.
//!
//! `dunlin serve` reaches none of this. `checks/tidy/` checks that.

mod api;
mod environment;
mod fault;
mod health;
pub(crate) mod node;
mod order;
mod report;
mod rules;
mod runner;
mod schedule;
mod supervisor;
mod transcript;

use std::fs::File;

use dunlin_node::daemon::with_causes;
use dunlin_protocol::Status;
use dunlin_protocol::forms::read_text;
use reqwest::Method;
use serde_json::{Map, Value, json};

pub(super) use self::api::Api;
use self::supervisor::Supervisor;
use super::layout::Layout;
use super::processes::Processes;
use crate::cli::context;
use crate::cli::failure::Failure;
use crate::cli::syntax::command::Common;
use crate::cli::terminal::output::Output;

/// Test an application against a cluster that fails on purpose
///
/// `run` starts a cluster for a test command, and injects random faults. The other commands control
/// a running `dunlin dev --chaos`, and return once their fault is in force. None needs root.
#[derive(clap::Subcommand, Debug)]
#[command(after_help = "\
Examples:
  dunlin chaos run --seeds 0..20 -- pytest
  dunlin dev --chaos
  dunlin chaos lag 3 --by 2s
  dunlin chaos partition eu --for 30s
  dunlin chaos lose-reply --only writes --count 1
  dunlin chaos heal")]
pub(crate) enum Chaos {
    Run(runner::Run),
    #[command(flatten)]
    Inject(order::Typed),
    /// List the faults that are in force
    List,
    /// End all faults, and wait until all nodes are ready and their replicas are in sync
    Heal {
        /// End only this fault, and do not wait
        id: Option<u64>,
    },
}

/// Runs the command, and returns its exit code.
pub(crate) async fn run(common: &Common, task: Chaos, output: &mut Output) -> Result<u8, Failure> {
    let (method, id, body) = match task {
        Chaos::Run(run) => return runner::run(&run, output).await,
        Chaos::Inject(order) => (Method::POST, None, json!(order.0).to_string()),
        Chaos::List => (Method::GET, None, String::new()),
        Chaos::Heal { id } => (Method::DELETE, id, String::new()),
    };
    let path = id.map_or("faults".to_owned(), |id| format!("faults/{id}"));
    let reply = call(common, method, &path, body).await?;
    if output.is_json() {
        output.object(reply)?;
    } else {
        output.line(
            reply
                .get("message")
                .and_then(Value::as_str)
                .unwrap_or_default(),
        )?;
    }
    Ok(0)
}

/// Calls the fault API of the cluster that the common options name.
async fn call(
    common: &Common,
    method: Method,
    path: &str,
    body: String,
) -> Result<Map<String, Value>, Failure> {
    let context = context::find(common.context.as_deref())?;
    let absent = |error: &(dyn std::error::Error + 'static)| {
        let (context, why) = (context.display(), with_causes(error));
        let message = format!(
            "the cluster of {context} has no fault API ({why}): start it with `dunlin dev --chaos`"
        );
        Failure::new(Status::Connect, message)
    };
    let url = File::open(api::url_file(&context)).and_then(read_text);
    let url = url.map_err(|error| absent(&error))?;
    // This fails only if the process has a provider already.
    #[expect(deprecated, reason = "ring has no post-quantum algorithms")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let sent = async {
        let client = reqwest::Client::builder()
            .no_proxy()
            .tls_certs_only([])
            .build()?;
        let request = client.request(method, format!("{}/{path}", url.trim()));
        request.body(body).send().await?.bytes().await
    };
    let reply = sent.await.map_err(|error| absent(&error.without_url()))?;
    let reply: Map<_, _> = serde_json::from_slice(&reply).map_err(|error| absent(&error))?;
    let text = |name| reply.get(name).and_then(Value::as_str).unwrap_or_default();
    match Status::ALL.iter().find(|it| it.code() == text("code")) {
        Some(Status::Ok) => Ok(reply),
        status => Err(Failure::new(
            *status.unwrap_or(&Status::Local),
            text("message"),
        )),
    }
}

/// Serves the fault API of a cluster that is ready. `keeps_data` says that it outlives this run.
pub(super) async fn supervise(
    layout: &Layout,
    processes: &mut Processes,
    api: Api,
    keeps_data: bool,
) {
    let (mut supervisor, handle) = Supervisor::new(layout, processes, None);
    supervisor.keeps_data = keeps_data;
    tokio::select! {
        biased;
        never = supervisor.serve() => match never {},
        never = api.serve(handle) => match never {},
    }
}

/// Returns the line with which a node starts before there are faults.
pub(super) fn first_rules(node: u64) -> String {
    format!(
        "{}\n",
        json!(rules::Rules {
            node,
            ..Default::default()
        })
    )
}
