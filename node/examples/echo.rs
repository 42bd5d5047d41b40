//! Measures the CPU time of a bare QUIC echo at a light load, as a lower bound for a node.
//!
//! Three servers get 2,000 requests per second each, as nodes do for 2,000 quorum gets: every get
//! wakes its coordinator twice and one replica once.

use std::error::Error;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quinn::{ClientConfig, Endpoint, EndpointConfig, ServerConfig, TokioRuntime};
use rustix::time::{ClockId, clock_gettime};
use rustls::pki_types::PrivatePkcs8KeyDer;

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

const ROUNDS: u32 = 6_000;
const GAP: Duration = Duration::from_micros(500);

fn run<T>(future: impl Future<Output = Fallible<T>>) -> Fallible<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()?.block_on(future)
}

/// Echoes one stream, and returns the CPU time that this took.
async fn serve(socket: std::net::UdpSocket, config: ServerConfig) -> Fallible<Duration> {
    let endpoint = Endpoint::new(
        EndpointConfig::default(),
        Some(config),
        socket,
        Arc::new(TokioRuntime),
    )?;
    let connection = endpoint.accept().await.ok_or("no client")?.await?;
    let (mut send, mut receive) = connection.accept_bi().await?;
    let began = clock_gettime(ClockId::ThreadCPUTime);
    while let Ok(Some(chunk)) = receive.read_chunk(usize::MAX, true).await {
        send.write_chunk(chunk.bytes).await?;
    }
    Ok((clock_gettime(ClockId::ThreadCPUTime) - began).try_into()?)
}

fn main() -> Fallible<()> {
    let certified = rcgen::generate_simple_self_signed(["echo".to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let config = ServerConfig::with_single_cert(vec![certified.cert.der().clone()], key.into())?;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certified.cert.der().clone())?;
    let mut servers = Vec::new();
    run(async {
        let mut endpoint = Endpoint::client("127.0.0.1:0".parse()?)?;
        endpoint.set_default_client_config(ClientConfig::with_root_certificates(roots.into())?);
        let mut streams = Vec::new();
        for _ in 0..3 {
            let (socket, config) = (std::net::UdpSocket::bind("127.0.0.1:0")?, config.clone());
            let connecting = endpoint.connect(socket.local_addr()?, "echo")?;
            servers.push(thread::spawn(move || run(serve(socket, config))));
            streams.push(connecting.await?.open_bi().await?);
        }
        let began = tokio::time::Instant::now();
        for round in 0..ROUNDS {
            #[expect(clippy::disallowed_methods, reason = "tokio's timer is too coarse")]
            thread::sleep((GAP * round).saturating_sub(began.elapsed()));
            for (send, receive) in &mut streams {
                send.write_all(&[0; 100]).await?;
                receive.read_exact(&mut [0; 100]).await?;
            }
        }
        endpoint.close(0_u8.into(), b"");
        endpoint.wait_idle().await;
        Ok(())
    })?;
    let used = servers
        .into_iter()
        .map(|it| it.join().expect("no server panics"));
    let per_round = used.sum::<Fallible<Duration>>()? / ROUNDS;
    println!(
        "three echoes cost their servers {} µs of CPU time",
        per_round.as_micros()
    );
    Ok(())
}
