//! Tries all addresses of a host name, each a little later than the one before (RFC 8305).

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::ConnectError;
use crate::task::boxed;

/// Longest time between the starts of two attempts.
const STAGGER: Duration = Duration::from_millis(100);

/// Resolves `address`, and returns the result of the first attempt that succeeds. `attempt` gets
/// one address of the name, and the time at which it has to give up.
pub(crate) async fn race<T, F>(
    address: &str,
    within: Duration,
    attempt: impl Fn(SocketAddr, Instant) -> F,
) -> Result<T, ConnectError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ConnectError>> + Send + 'static,
{
    let end = Instant::now() + within;
    if let Ok(target) = address.parse() {
        return attempt(target, end).await;
    }
    let resolved = timeout_at(end, tokio::net::lookup_host(address)).await;
    let resolved = resolved.map_err(|_| ConnectError::Unreachable {
        address: address.to_owned(),
        reason: format!("its name was not resolved in {} ms", within.as_millis()),
    })?;
    let targets = resolved.map_err(|source| ConnectError::Address {
        address: address.to_owned(),
        source,
    })?;
    first_of(address, targets.collect(), end, attempt).await
}

async fn first_of<T, F>(
    address: &str,
    targets: Vec<SocketAddr>,
    end: Instant,
    attempt: impl Fn(SocketAddr, Instant) -> F,
) -> Result<T, ConnectError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ConnectError>> + Send + 'static,
{
    // However many addresses there are, the last one has half of the time.
    let count = u32::try_from(targets.len()).unwrap_or(u32::MAX).max(1);
    let stagger = STAGGER.min(end.saturating_duration_since(Instant::now()) / 2 / count);
    let mut attempts = JoinSet::new();
    for (turn, target) in (0..).zip(targets) {
        let attempt = attempt(target, end);
        attempts.spawn(boxed(async move {
            sleep(stagger * turn).await;
            attempt.await
        }));
    }
    let mut errors = Vec::new();
    while let Some(joined) = attempts.join_next().await {
        match joined {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) => errors.push(error),
            Err(join) if join.is_panic() => std::panic::resume_unwind(join.into_panic()),
            // The runtime ends.
            Err(_) => {}
        }
    }
    let clearest = errors.into_iter().min_by_key(ConnectError::vagueness);
    Err(clearest.unwrap_or_else(|| ConnectError::Address {
        address: address.to_owned(),
        source: io::Error::new(io::ErrorKind::NotFound, "the name has no address"),
    }))
}

#[cfg(test)]
mod tests {
    use dunlin_protocol::Status;
    use tokio::time::sleep_until;

    use super::*;

    /// Races addresses whose ports say what happens: 1 answers, 2 is silent, 3 is of a family that
    /// this machine lacks, and 4 is a stranger.
    async fn outcome(ports: &[u16]) -> Result<(), Status> {
        let targets = ports.iter().map(|port| ([127, 0, 0, 1], *port).into());
        let attempt = |target: SocketAddr, end| async move {
            let (address, reason) = (target.to_string(), String::new());
            match target.port() {
                1 if Instant::now() < end => Ok(()),
                3 => Err(ConnectError::Socket(io::ErrorKind::Unsupported.into())),
                4 => Err(ConnectError::Untrusted { address, reason }),
                _ => {
                    sleep_until(end).await;
                    Err(ConnectError::Unreachable { address, reason })
                }
            }
        };
        let end = Instant::now() + Duration::from_secs(1);
        let raced = first_of("db:7400", targets.collect(), end, attempt).await;
        raced.map_err(|error| error.status())
    }

    #[tokio::test(start_paused = true)]
    async fn one_good_address_is_enough_and_the_clearest_error_is_told() {
        assert_eq!(outcome(&[2, 3, 4, 1]).await, Ok(()));
        assert_eq!(outcome(&[&[2; 40][..], &[1]].concat()).await, Ok(()));
        assert_eq!(outcome(&[3, 2, 4]).await, Err(Status::Unauthenticated));
        assert_eq!(outcome(&[3, 2]).await, Err(Status::Connect));
        assert_eq!(outcome(&[3]).await, Err(Status::Local));
        assert_eq!(outcome(&[]).await, Err(Status::InvalidArgument));
    }
}
