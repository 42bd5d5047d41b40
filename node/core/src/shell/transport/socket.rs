//! [`Socket`]: the UDP socket of a node, and its buffers in the kernel.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::{Arc, Once};

use quinn::AsyncUdpSocket;
use socket2::{Domain, SockRef, Type};

/// Size of each of the two buffers. With less, bursts of packets are dropped.
const BUFFER_BYTES: usize = 4 << 20;

/// The socket that carries the packets.
#[derive(Debug)]
pub enum Socket {
    /// A socket of the operating system, driven by tokio.
    Std(UdpSocket),
    /// Any other one, such as the simulator's.
    Abstract(Arc<dyn AsyncUdpSocket>),
}

impl Socket {
    /// Binds a UDP socket and asks the kernel for large buffers. Warns if it grants less. `[::]`
    /// includes IPv4, whatever the system's default is.
    ///
    /// # Errors
    /// [`io::ErrorKind::AddrInUse`] if the port is taken.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        bind(address).map(Self::Std)
    }

    /// Binds a socket and closes it again. Returns the warning that [`bind`](Self::bind) would log.
    pub fn try_bind(address: SocketAddr) -> io::Result<Option<String>> {
        enlarge(&open(address)?, BUFFER_BYTES)
    }
}

fn open(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket2::Socket::new(Domain::for_address(address), Type::DGRAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    Ok(socket.into())
}

pub(super) fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = open(address)?;
    if let Some(warning) = enlarge(&socket, BUFFER_BYTES)? {
        // The limit is the same for all nodes of a process.
        static WARNED: Once = Once::new();
        WARNED.call_once(|| warn!("{warning}"));
    }
    Ok(socket)
}

/// Asks for buffers of this size. Returns a warning if the kernel grants less.
fn enlarge(socket: &UdpSocket, bytes: usize) -> io::Result<Option<String>> {
    let socket = SockRef::from(socket);
    // Linux silently grants less, and other systems refuse. The sizes below show both.
    let _ = socket.set_recv_buffer_size(bytes);
    let _ = socket.set_send_buffer_size(bytes);
    // Linux reports twice what it granted, to allow for its own bookkeeping.
    let (factor, names) = if cfg!(target_os = "linux") {
        (2, ["net.core.rmem_max", "net.core.wmem_max"])
    } else {
        (1, ["kern.ipc.maxsockbuf"; 2])
    };
    let granted = [socket.recv_buffer_size()?, socket.send_buffer_size()?];
    let [receive, send] = granted.map(|reported| reported / factor);
    let cut = names
        .iter()
        .zip([receive, send])
        .filter(|(_, granted)| *granted < bytes);
    let settings: Vec<_> = cut.map(|(name, _)| format!("{name}={bytes}")).collect();
    Ok((!settings.is_empty()).then(|| {
        format!(
            "the kernel cut the UDP buffers to {receive} bytes for receiving and {send} for sending, so packets get lost under load: \
             run `sysctl -w {}` on the host, and restart the node",
            settings.join(" ")
        )
    }))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn buffers_that_the_kernel_cuts_are_told_with_their_sysctl() {
        let limit = |name: &str| {
            let text = std::fs::read_to_string(format!("/proc/sys/net/core/{name}"));
            text.ok()?.trim().parse::<usize>().ok()
        };
        let socket = UdpSocket::bind("127.0.0.1:0").expect("bound");
        let warning = |bytes| enlarge(&socket, bytes).expect("it is open");
        assert_eq!(warning(64 << 10), None);
        // Some containers hide the limits.
        let bytes = limit("rmem_max").max(limit("wmem_max")).unwrap_or(1 << 30) + 1;
        let told = warning(bytes).expect("it is cut");
        let command = format!("sysctl -w net.core.rmem_max={bytes} net.core.wmem_max={bytes}");
        assert!(told.contains(&command), "{told}");
    }
}
