//! Opens a TCP connection to the first address of a name that accepts it.

use std::io::{self, ErrorKind};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::sleep;

use super::dns;

/// The head start of each address over the next.
pub const STAGGER: Duration = Duration::from_millis(100);

/// Connects to `host:port`, with `TCP_NODELAY`.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = dns::resolve(address).await?;
    let attempts: Vec<_> = addresses.into_iter().map(TcpStream::connect).collect();
    let stream = first_connected(attempts, STAGGER).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// Races at least one attempt to connect. If all fail, it returns the failure that says most about the node.
pub async fn first_connected<T>(
    attempts: Vec<impl Future<Output = io::Result<T>>>,
    head_start: Duration,
) -> io::Result<T> {
    staggered(attempts, head_start, 1)
        .await
        .map_err(|failures| failures.into_iter().max_by_key(weight).expect("a name has an address"))
}

/// Ranks the failures of a name's addresses. Callers take a refusal as proof that the node is down.
fn weight(failure: &io::Error) -> u8 {
    match failure.kind() {
        // The node may be running at this address.
        ErrorKind::TimedOut | ErrorKind::HostUnreachable => 2,
        ErrorKind::ConnectionRefused => 1,
        // This machine cannot use the address, for example because it lacks IPv6.
        _ => 0,
    }
}

/// Starts one attempt, and `step` more after each head start or failure. Returns the first success, or all failures.
pub async fn staggered<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
    head_start: Duration,
    step: usize,
) -> Result<T, Vec<E>> {
    let mut attempts = attempts.into_iter();
    let mut in_flight: FuturesUnordered<_> = attempts.next().into_iter().collect();
    let mut failures = Vec::new();
    while !in_flight.is_empty() {
        tokio::select! {
            biased;
            Some(ended) = in_flight.next() => match ended {
                Ok(answer) => return Ok(answer),
                Err(failure) => failures.push(failure),
            },
            () = sleep(head_start), if attempts.len() > 0 => {}
        }
        in_flight.extend(attempts.by_ref().take(step));
    }
    Err(failures)
}

#[cfg(test)]
mod tests {
    use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    use tokio::time::Instant;

    use super::*;

    /// The seconds until an attempt ends, and its result.
    type Attempt = (u64, Result<(), ErrorKind>);

    const OPEN: Attempt = (0, Ok(()));
    const CLOSED: Attempt = (0, Err(ConnectionRefused));
    const SILENT: Attempt = (120, Err(TimedOut));

    async fn dial(attempts: &[Attempt]) -> Result<Duration, ErrorKind> {
        let began = Instant::now();
        let attempts = attempts.iter().map(|&(seconds, result)| async move {
            sleep(Duration::from_secs(seconds)).await;
            result.map_err(io::Error::from)
        });
        first_connected(attempts.collect(), STAGGER).await.map_err(|error| error.kind())?;
        Ok(began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_address_costs_one_stagger_and_a_closed_one_nothing() {
        assert_eq!(dial(&[SILENT, CLOSED, SILENT, OPEN]).await, Ok(2 * STAGGER));
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_refuses_only_if_all_its_usable_addresses_do() {
        for (other, expected) in [
            (CLOSED, ConnectionRefused),
            ((0, Err(NetworkUnreachable)), ConnectionRefused),
            ((0, Err(HostUnreachable)), HostUnreachable),
            (SILENT, TimedOut),
        ] {
            assert_eq!(dial(&[CLOSED, other]).await, Err(expected));
            assert_eq!(dial(&[other, CLOSED]).await, Err(expected));
        }
    }
}
