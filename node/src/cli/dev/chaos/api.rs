//! [`Api`]: the fault API, on a loopback port of its own.
//!
//! Its URL has a secret, so that neither other users nor web pages can call it.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use dunlin_client::boxed;
use dunlin_durable::Kind;
use dunlin_protocol::Status;
use dunlin_protocol::forms::read_text;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rand::Rng;
use rand::rngs::StdRng;
use serde_json::Value;
use tokio::net::TcpListener;

use super::supervisor::{Call, Handle, Reply};
use crate::cli::dev::PAUSE;
use crate::cli::dev::layout::{Layout, cannot};
use crate::cli::failure::Failure;

const MAX_BODY_BYTES: usize = 16 << 10;

pub(crate) struct Api {
    listener: TcpListener,
    address: SocketAddr,
    secret: String,
    folder: PathBuf,
}

/// Returns the folder with the chaos files of the cluster that has this context file.
pub(super) fn folder(context: &Path) -> PathBuf {
    context.with_file_name(".dunlin-chaos")
}

pub(super) fn url_file(context: &Path) -> PathBuf {
    folder(context).join("url")
}

impl Api {
    /// Opens the port, and stores its URL beside the cluster's context file.
    pub(in crate::cli::dev) fn open(layout: &Layout) -> Result<Self, Failure> {
        if !layout.nodes[0].address.starts_with("127.0.0.") {
            return Err(Failure::usage(
                "--chaos needs a cluster on 127.0.0.1: pass --address 127.0.0.1",
            ));
        }
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        let mut random: StdRng = rand::make_rng();
        let api = Self {
            address: listener.local_addr()?,
            listener: TcpListener::from_std(listener)?,
            secret: format!("{:016x}{:016x}", random.next_u64(), random.next_u64()),
            folder: folder(&layout.context),
        };
        let store = || -> io::Result<()> {
            // A run that was killed has left its counters.
            if api.folder.exists() {
                fs::remove_dir_all(&api.folder)?;
            }
            dunlin_durable::create_folders(&api.folder, 0o700)?;
            dunlin_durable::write(&url_file(&layout.context), api.url(), Kind::Secret)
        };
        store().map_err(|error| cannot("write", &api.folder, &error))?;
        Ok(api)
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}/{}", self.address, self.secret)
    }

    pub(super) async fn serve(&self, supervisor: Handle) -> Infallible {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                tokio::time::sleep(PAUSE).await;
                continue;
            };
            let (secret, supervisor) = (blake3::hash(self.secret.as_bytes()), supervisor.clone());
            let service = service_fn(move |request| {
                let supervisor = supervisor.clone();
                boxed(async move {
                    respond(match parse(request, secret).await {
                        Ok(call) => supervisor.call(call).await,
                        Err(failure) => Err(failure),
                    })
                })
            });
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    }
}

impl Drop for Api {
    fn drop(&mut self) {
        // The next run deletes what is left.
        let _ = fs::remove_dir_all(&self.folder);
    }
}

/// Routes a request. The secret is a hash, because hashes are compared in constant time.
async fn parse(request: Request<Incoming>, secret: blake3::Hash) -> Result<Call, Failure> {
    let (head, body) = request.into_parts();
    let mut path = head.uri.path().split('/').skip(1);
    if blake3::hash(path.next().unwrap_or_default().as_bytes()) != secret {
        let message =
            "the URL is wrong: use `chaos` from `dunlin dev --chaos --json`, or DUNLIN_CHAOS_URL";
        return Err(Failure::new(Status::NotFound, message));
    }
    let call = match (head.method.as_str(), path.next(), path.next(), path.next()) {
        _ if head.uri.query().is_some() => None,
        ("GET", None | Some(""), None, _) => Some(Call::Describe),
        ("GET", Some("faults"), None, _) => Some(Call::List),
        ("DELETE", Some("faults"), None, _) => Some(Call::Heal),
        ("DELETE", Some("faults"), Some(id), None) => id.parse().ok().map(Call::End),
        ("POST", Some("faults"), None, _) => {
            let wrong =
                |why: String| Failure::usage(format!("cannot read the fault as JSON: {why}"));
            let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
            let body = body.map_err(|e| wrong(e.to_string()))?.to_bytes();
            let text = read_text(&*body).map_err(|e| wrong(e.to_string()))?;
            Some(Call::Inject(
                serde_json::from_str(&text).map_err(|e| wrong(e.to_string()))?,
            ))
        }
        _ => None,
    };
    call.ok_or_else(|| {
        let routes = "GET /, GET, POST or DELETE /faults, or DELETE /faults/ID, without a query";
        Failure::new(
            Status::NotFound,
            format!("there is no such route: use {routes}"),
        )
    })
}

fn respond(reply: Reply) -> hyper::http::Result<Response<String>> {
    let (status, object) = reply.map_or_else(|it| (it.status.http(), it.to_json()), |it| (200, it));
    let response = Response::builder()
        .status(status)
        .header(CONTENT_TYPE, "application/json");
    response.body(format!("{}\n", Value::Object(object)))
}
