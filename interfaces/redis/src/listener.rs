//! Serves the Redis protocol on a socket.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use dunlin_client::{Client, Error, boxed};
use dunlin_front::{
    Boxed, Budget, Busy, Certified, Cluster, Connection, Front, Handler, Listener, Live, Protocol,
    Settings, Slot,
};
use dunlin_protocol::Rights;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;

use crate::command::COMMANDS;
use crate::config::Config;
use crate::connection::serve;
use crate::host::Host;
use crate::lua::Interpreters;
use crate::script::Scripts;
use crate::session::{Service, Session};
use crate::socket::Socket;

static PROTOCOL: Protocol =
    Protocol::new("Redis", b"-ERR max number of clients reached\r\n", || {
        b"-ERR this port needs TLS: use rediss:// or --tls\r\n".to_vec()
    });
/// Other errors count as `ERR`, because scripts can invent codes.
const CODES: [&str; 10] = [
    "CROSSSLOT",
    "EXECABORT",
    "NOAUTH",
    "NOPERM",
    "NOSCRIPT",
    "OOM",
    "TRYAGAIN",
    "UNKNOWN",
    "WRONGPASS",
    "WRONGTYPE",
];

type Counters = Family<[(&'static str, &'static str); 1], Counter>;

struct Shared {
    front: Front,
    commands: Counters,
    /// The counter of each command in the table, which saves a lookup by label.
    by_index: Vec<OnceLock<Counter>>,
    errors: Counters,
}

/// The host of an accepted connection.
struct Accepted {
    shared: Arc<Shared>,
    certified: Option<Certified>,
    slot: Slot,
    busy: Option<Busy>,
}

/// Opens the address, and serves on a thread of its own until the listener is dropped.
///
/// # Errors
/// Fails if the address or the certificates cannot be used, or if the system has no thread left.
pub fn start(settings: Settings, config: &Config, cluster: Cluster) -> io::Result<Listener> {
    start_live(settings, &Live::new(config.clone()), cluster)
}

/// Like [`start`], with settings that may change. Scripts stay on or off.
///
/// # Errors
/// Fails likewise.
pub fn start_live(
    settings: Settings,
    config: &Live<Config>,
    cluster: Cluster,
) -> io::Result<Listener> {
    let scripts = config
        .get()
        .has_scripts
        .then(|| Arc::new(Interpreters::default()) as Arc<dyn Scripts>);
    let service = Service::with_scripts(config.clone(), scripts);
    Listener::start(&PROTOCOL, settings, cluster, &|front| {
        handler(front, service.clone())
    })
}

fn handler(front: Front, service: Arc<Service>) -> Handler {
    let (link, following) = (front.link.clone(), service.clone());
    tokio::spawn(boxed(async move {
        following.follow_flushes(|| link.client()).await
    }));
    let (commands, errors) = (Counters::default(), Counters::default());
    front.metrics.register(
        "commands",
        "Redis commands that were received",
        commands.clone(),
    );
    front.metrics.register(
        "errors",
        "Redis commands that were answered with an error",
        errors.clone(),
    );
    // A family without a series would not be shown.
    drop(commands.get_or_create(&[("command", "get")]));
    for code in CODES {
        drop(errors.get_or_create(&[("error", code)]));
    }
    let by_index = vec![OnceLock::new(); COMMANDS.len()];
    let shared = Arc::new(Shared {
        front,
        commands,
        by_index,
        errors,
    });
    Arc::new(move |connection| {
        let Connection {
            stream,
            certified,
            slot,
            outdated,
            gate,
            ..
        } = connection;
        let socket = Socket::new(
            Box::new(stream),
            slot.budget.clone(),
            shared.front.settings.stall_timeout,
        );
        let lost = slot.lost.clone();

        let host = Accepted {
            shared: shared.clone(),
            certified,
            slot,
            busy: None,
        };
        let mut session = Session::new(service.clone(), Box::new(host), socket);
        session.gate = gate;
        let serving = serve(session, outdated);
        boxed(async move {
            tokio::select! {
                biased;
                // Only an idle connection loses its slot, and it must free its descriptor at once.
                () = lost.notified() => {}
                () = serving => {}
            }
        })
    })
}

impl Host for Accepted {
    fn client(&self) -> Result<Client, Error> {
        self.shared.front.link.client()
    }

    fn generation(&self) -> u64 {
        self.shared.front.link.generation()
    }

    fn is_open(&self) -> bool {
        self.shared.front.settings.is_open
    }

    fn rights(&self, token: Option<&str>) -> Option<Rights> {
        match token {
            Some(token) => self.shared.front.tokens.known(token),
            None => self.certified.as_ref()?.rights().cloned(),
        }
    }

    fn verify<'a>(&'a self, token: &'a str) -> Boxed<'a, Result<Option<Rights>, Error>> {
        boxed(self.shared.front.tokens.rights_of(token))
    }

    fn certificate(&self) -> Option<&str> {
        self.certified.as_ref().map(|it| &*it.name)
    }

    fn address(&self) -> Option<IpAddr> {
        Some(self.slot.remote)
    }

    fn enter(&self, tenant: &str) -> Result<Option<Budget>, Error> {
        self.slot.enter(tenant).map(Some)
    }

    fn set_busy(&mut self, is_busy: bool) {
        if is_busy != self.busy.is_some() {
            self.busy = is_busy.then(|| self.slot.pulse.begin());
        }
    }

    fn count_command(&self, index: usize) {
        let create = || {
            self.shared
                .commands
                .get_or_create(&[("command", COMMANDS[index].name)])
                .clone()
        };
        self.shared.by_index[index].get_or_init(create).inc();
    }

    fn count_error(&self, text: &str) {
        let code = CODES
            .into_iter()
            .find(|it| text.starts_with(it))
            .unwrap_or("ERR");
        self.shared.errors.get_or_create(&[("error", code)]).inc();
    }
}
