//! Measures the CPU time of a bare QUIC echo at a light load, as a lower bound for a node.
//!
//! Three servers get 1,500 requests per second each, as nodes do for 1,500 quorum gets: every get
//! wakes its coordinator twice and one replica once. In a second run they also write and sync each
//! request, as the three replicas of a put do. The files are in the current directory.

use std::error::Error;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use quinn::{ClientConfig, Endpoint, EndpointConfig, ServerConfig, TokioRuntime};
use rustix::time::{ClockId, clock_gettime};
use rustls::pki_types::PrivatePkcs8KeyDer;

type Fallible<T> = Result<T, Box<dyn Error + Send + Sync>>;

const ROUNDS: u32 = 4_500;
const GAP: Duration = Duration::from_micros(667);
const LEN: usize = 100;

fn run<T>(future: impl Future<Output = Fallible<T>>) -> Fallible<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()?.block_on(future)
}

/// Echoes one stream, and returns the CPU time that this took.
async fn serve(
    socket: std::net::UdpSocket,
    config: ServerConfig,
    log: Option<File>,
) -> Fallible<Duration> {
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
        if let Some(log) = &log {
            log.write_all_at(&chunk.bytes, chunk.offset)?;
            log.sync_data()?;
        }
        send.write_chunk(chunk.bytes).await?;
    }
    Ok((clock_gettime(ClockId::ThreadCPUTime) - began).try_into()?)
}

/// Returns a file of zeros, which is the cheapest one to sync.
fn open_log() -> Fallible<File> {
    let log = tempfile::tempfile_in(".")?;
    log.write_all_at(&vec![0; ROUNDS as usize * LEN], 0)?;
    log.sync_all()?;
    Ok(log)
}

/// Returns the servers' CPU time for three echoes.
fn measure(syncs: bool) -> Fallible<Duration> {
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
            let log = syncs.then(open_log).transpose()?;
            servers.push(thread::spawn(move || run(serve(socket, config, log))));
            streams.push(connecting.await?.open_bi().await?);
        }
        let began = tokio::time::Instant::now();
        for round in 0..ROUNDS {
            #[expect(clippy::disallowed_methods, reason = "tokio's timer is too coarse")]
            thread::sleep((GAP * round).saturating_sub(began.elapsed()));
            for (send, receive) in &mut streams {
                send.write_all(&[1; LEN]).await?;
                receive.read_exact(&mut [0; LEN]).await?;
            }
        }
        endpoint.close(0_u8.into(), b"");
        endpoint.wait_idle().await;
        Ok(())
    })?;
    let used = servers
        .into_iter()
        .map(|it| it.join().expect("no server panics"));
    Ok(used.sum::<Fallible<Duration>>()? / ROUNDS)
}

fn main() -> Fallible<()> {
    for (syncs, what) in [(false, "echoes"), (true, "echoes with a sync")] {
        let micros = measure(syncs)?.as_micros();
        println!("three {what} cost their servers {micros} µs of CPU time");
    }
    Ok(())
}
