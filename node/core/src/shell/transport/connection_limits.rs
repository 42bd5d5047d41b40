//! [`ConnectionLimits`]: limits the clients and the handshakes of a node, so that no address can
//! take them all. An idle client makes way for a new one.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::rc::Rc;

use dunlin_protocol::{Millis, Status};
use quinn::Connection;

use super::budget::{Budget, Held};
use super::endpoint::{CLIENT_WINDOWS, NARROW_WINDOW, set_windows, window};
use super::frames::{READ_AHEAD_BYTES, close};
use super::tls::name_of;
use crate::config::TransportSettings;

/// Memory in bytes that a client's connection may take without any request: QUIC's buffers in both
/// directions, and what is read ahead on its streams.
const IDLE_BYTES: usize = 2 * NARROW_WINDOW as usize + READ_AHEAD_BYTES;

/// The clients and handshakes of a node, and their memory. Peers do not count.
pub(super) struct ConnectionLimits {
    max_clients: usize,
    max_per_address: usize,
    max_handshakes: usize,
    connection_bytes: usize,
    budget: Rc<Budget>,
    addresses: RefCell<BTreeMap<(IpAddr, String), Rc<Address>>>,
    clients: RefCell<BTreeMap<u64, Rc<Client>>>,
    /// Number of clients in the node's own process. They need no slot.
    own_clients: Cell<usize>,
    handshakes: Cell<usize>,
    /// Number of clients that found no slot.
    refused: Cell<u64>,
    /// Counts requests and connections. Orders clients by their last activity.
    now: Cell<u64>,
}

/// The connections of a node at one moment, for those who watch over it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransportMetrics {
    /// When the certificate for new connections expires.
    pub certificate_end: Millis,
    /// Number of connected clients.
    pub clients: usize,
    /// Memory that clients take, in bytes.
    pub client_bytes: usize,
    /// Number of clients that were refused, because there were too many.
    pub refused_clients: u64,
    /// The bytes of all packets to the peers of each other region.
    pub region_bytes: BTreeMap<String, u64>,
}

/// The handshakes of one address, or its clients whose certificates have the same name. So the
/// tenants behind one gateway do not share a limit.
struct Address {
    key: (IpAddr, String),
    /// At most half of the memory for all clients.
    budget: Rc<Budget>,
    clients: Cell<usize>,
    handshakes: Cell<usize>,
}

/// A connected client.
pub(super) struct Client {
    pub(super) connection: Connection,
    /// The memory for its requests and their replies.
    pub(super) budget: Rc<Budget>,
    number: u64,
    address: Rc<Address>,
    /// The memory of its connection, until it has left.
    held: RefCell<Option<Held>>,
    /// Whether its connection has larger windows than an idle one.
    is_wide: Cell<bool>,
    last_active: Cell<u64>,
    /// Number of its requests that wait for memory.
    waiting: Cell<usize>,
}

/// A client's request that waits for memory. It does so until this is dropped.
pub(super) struct Waiting<'a>(&'a Client);

impl Client {
    /// Notes that a request waits for memory. The client is not idle then.
    pub(super) fn wait(&self) -> Waiting<'_> {
        self.waiting.set(self.waiting.get() + 1);
        Waiting(self)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting.set(self.0.waiting.get() - 1);
    }
}

impl ConnectionLimits {
    pub(super) fn new(settings: &TransportSettings) -> Self {
        Self {
            max_clients: settings.max_clients,
            max_per_address: settings.max_clients_per_address,
            max_handshakes: settings.max_handshakes,
            connection_bytes: settings.connection_memory,
            budget: Budget::new(settings.client_memory),
            addresses: RefCell::default(),
            clients: RefCell::default(),
            own_clients: Cell::new(0),
            handshakes: Cell::new(0),
            refused: Cell::new(0),
            now: Cell::new(0),
        }
    }

    /// Returns what is worth watching. The certificate and the peers are not known here.
    pub(super) fn metrics(&self) -> TransportMetrics {
        TransportMetrics {
            certificate_end: Millis::NONE,
            clients: self.clients.borrow().len() + self.own_clients.get(),
            client_bytes: self.budget.used(),
            refused_clients: self.refused.get(),
            region_bytes: BTreeMap::new(),
        }
    }

    /// Returns whether so many handshakes are in progress that a new one has to prove its address
    /// first.
    pub(super) fn is_busy(&self) -> bool {
        self.handshakes.get() >= self.max_handshakes / 4
    }

    /// Begins a handshake. Returns `None` if there are too many, or too many from this address.
    pub(super) fn begin_handshake(self: &Rc<Self>, from: IpAddr) -> Option<Handshake> {
        let address = self.address(from, String::new());
        if self.handshakes.get() >= self.max_handshakes
            || address.handshakes.get() >= self.max_handshakes.div_ceil(2)
        {
            self.forget_unused(&address);
            return None;
        }
        self.handshakes.set(self.handshakes.get() + 1);
        address.handshakes.set(address.handshakes.get() + 1);
        Some(Handshake {
            limits: self.clone(),
            address,
        })
    }

    /// Gives a slot to a client. If none is free, closes the connection that has been idle
    /// longest. Returns `None` if all clients are busy.
    pub(super) fn enter(&self, connection: &Connection) -> Option<Rc<Client>> {
        let address = self.address(connection.remote_address().ip(), name_of(connection));
        let has_memory = || address.budget.fits(IDLE_BYTES);
        let has_slot = (address.clients.get() < self.max_per_address
            || self.close_idle(Some(&address)))
            && (self.clients.borrow().len() < self.max_clients || self.close_idle(None))
            && (has_memory()
                || self.close_idle(Some(&address)) && has_memory()
                || self.close_idle(None) && has_memory());
        if !has_slot {
            self.refused.set(self.refused.get() + 1);
            self.forget_unused(&address);
            return None;
        }
        address.clients.set(address.clients.get() + 1);
        let number = self.tick();
        let client = Rc::new(Client {
            connection: connection.clone(),
            budget: address.budget.part(self.connection_bytes),
            number,
            held: RefCell::new(Some(address.budget.take_anyway(IDLE_BYTES))),
            address,
            is_wide: Cell::new(false),
            last_active: Cell::new(number),
            waiting: Cell::new(0),
        });
        self.clients.borrow_mut().insert(number, client.clone());
        Some(client)
    }

    /// Takes back the slot of a client whose connection is gone.
    pub(super) fn leave(&self, client: &Client) {
        if self.clients.borrow_mut().remove(&client.number).is_none() {
            return;
        }
        client.held.take();
        client.address.clients.set(client.address.clients.get() - 1);
        self.forget_unused(&client.address);
    }

    /// Counts a client in the node's own process. Returns the memory for its requests.
    #[cfg(feature = "daemon")]
    pub(super) fn enter_own(&self) -> Rc<Budget> {
        self.own_clients.update(|count| count + 1);
        self.budget.part(self.connection_bytes)
    }

    /// Counts such a client off.
    #[cfg(feature = "daemon")]
    pub(super) fn leave_own(&self) {
        self.own_clients.update(|count| count - 1);
    }

    /// Returns the connections of all clients.
    pub(super) fn connections(&self) -> Vec<Connection> {
        let clients = self.clients.borrow();
        clients
            .values()
            .map(|client| client.connection.clone())
            .collect()
    }

    /// Notes that a client sent a request, and gives its connection larger windows.
    pub(super) fn note_request(&self, client: &Client) {
        client.last_active.set(self.tick());
        if !client.is_wide.get() {
            client.widen();
        }
    }

    /// Closes the connection that has been idle longest, of this address or of all. Returns `false`
    /// if none is idle.
    fn close_idle(&self, address: Option<&Rc<Address>>) -> bool {
        let idlest = {
            let clients = self.clients.borrow();
            let of_address = |client: &&Rc<Client>| {
                address.is_none_or(|address| Rc::ptr_eq(address, &client.address))
            };
            let idle = clients
                .values()
                .filter(of_address)
                .filter(|client| client.budget.used() == 0 && client.waiting.get() == 0);
            idle.min_by_key(|client| client.last_active.get()).cloned()
        };
        let Some(client) = idlest else { return false };
        debug!(remote = %client.connection.remote_address(), "an idle client makes way");
        close(
            &client.connection,
            Status::Ok,
            "the connection was idle, and another client needs its slot",
        );
        self.leave(&client);
        true
    }

    fn tick(&self) -> u64 {
        self.now.set(self.now.get() + 1);
        self.now.get()
    }

    fn address(&self, ip: IpAddr, name: String) -> Rc<Address> {
        let mut addresses = self.addresses.borrow_mut();
        let address = addresses.entry((site(ip), name)).or_insert_with_key(|key| {
            let budget = self.budget.part(self.budget.limit() / 2);
            Rc::new(Address {
                key: key.clone(),
                budget,
                clients: Cell::new(0),
                handshakes: Cell::new(0),
            })
        });
        address.clone()
    }

    fn forget_unused(&self, address: &Address) {
        if address.clients.get() == 0 && address.handshakes.get() == 0 {
            self.addresses.borrow_mut().remove(&address.key);
        }
    }
}

impl Client {
    /// Enlarges the connection's windows if enough memory is free. The windows of an idle client
    /// are too small for a long round trip.
    fn widen(&self) {
        let budget = &self.address.budget;
        let Some(window) = CLIENT_WINDOWS
            .map(|max| window(&self.connection, max))
            .into_iter()
            .find(|window| budget.fits_well(2 * *window as usize))
        else {
            return;
        };
        if let Some(held) = &mut *self.held.borrow_mut() {
            held.resize(IDLE_BYTES + 2 * window as usize);
            set_windows(&self.connection, window);
            self.is_wide.set(true);
        }
    }
}

/// A handshake in progress. It ends when this is dropped.
pub(super) struct Handshake {
    limits: Rc<ConnectionLimits>,
    address: Rc<Address>,
}

impl Drop for Handshake {
    fn drop(&mut self) {
        self.limits.handshakes.set(self.limits.handshakes.get() - 1);
        self.address
            .handshakes
            .set(self.address.handshakes.get() - 1);
        self.limits.forget_unused(&self.address);
    }
}

/// Maps an address to the one that it counts as. A /64 network of IPv6 counts as one address,
/// because a single host usually has all of it.
fn site(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & !u128::from(u64::MAX)).into(),
        ip @ IpAddr::V4(_) => ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_of_ipv6_is_one_address() {
        let of = |text: &str| site(text.parse().expect("an address"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:0:0:2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:10.0.0.1"), of("10.0.0.1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
    }

    #[test]
    fn one_address_takes_half_of_the_handshakes_and_gives_them_back() {
        let limits = Rc::new(ConnectionLimits::new(&TransportSettings {
            max_handshakes: 8,
            ..Default::default()
        }));
        let (one, other) = (IpAddr::from([10, 0, 0, 1]), IpAddr::from([10, 0, 0, 2]));
        let mut begun: Vec<_> = std::iter::from_fn(|| limits.begin_handshake(one)).collect();
        assert_eq!(begun.len(), 4);
        begun.extend(std::iter::from_fn(|| limits.begin_handshake(other)));
        assert!(begun.len() == 8 && limits.is_busy());
        drop(begun);
        assert!(limits.addresses.borrow().is_empty() && !limits.is_busy());
    }
}
