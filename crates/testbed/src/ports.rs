//! Loopback ports for processes that must keep their address across restarts.
//!
//! A port must stay reserved while its process is down. Two things could take it:
//!
//! * The kernel may assign it to an outgoing connection, even to one to that same port, which then connects
//!   to itself. Ports are therefore chosen below the kernel's ephemeral range.
//! * Another testbed, in this process or another, may choose it. Each testbed therefore binds the UDP port
//!   with the same number for as long as it needs the TCP port. A second loopback address would not do, because
//!   macOS has only 127.0.0.1.
//!
//! Binding the TCP port itself would not work. A child that another thread spawns holds a copy of the listener
//! until its `exec`, so the port would not be free immediately after we release it.

use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};

use rand::RngExt;
use rand::rngs::SmallRng;

/// The lowest port to choose. Well-known services use lower ports.
const PORT_MIN: u16 = 16_000;

/// The minimum number of ports to choose from. If fewer are available, the kernel chooses.
const PORTS_MIN: u16 = 1_000;

/// The file with the range of ports that Linux uses for outgoing connections.
const EPHEMERAL_RANGE: &str = "/proc/sys/net/ipv4/ip_local_port_range";

/// The start of that range if the file cannot be read. The range of macOS starts higher, at 49,152.
const EPHEMERAL_START: u16 = 32_768;

/// The maximum number of attempts. Some ports are in use, but not hundreds.
const ATTEMPTS_MAX: u32 = 1_000;

/// A port of 127.0.0.1 that no other testbed takes until this is dropped.
#[derive(Debug)]
pub struct Port {
    address: SocketAddr,
    _claim: UdpSocket,
}

impl Port {
    /// Reserves a random port on which no process listens.
    ///
    /// # Errors
    /// If no port is free.
    pub fn draw() -> io::Result<Self> {
        let end = fs::read_to_string(EPHEMERAL_RANGE).ok();
        let end = end.as_deref().and_then(ephemeral_start).unwrap_or(EPHEMERAL_START);
        let mut random = rand::make_rng::<SmallRng>();
        let mut last_error = None;
        for _ in 0..ATTEMPTS_MAX {
            let has_room = end >= PORT_MIN + PORTS_MIN;
            let port = if has_room { random.random_range(PORT_MIN..end) } else { 0 };
            match Self::claim(port) {
                Ok(Some(port)) => return Ok(port),
                Ok(None) => {}
                Err(error) => last_error = Some(error),
            }
        }
        Err(last_error.unwrap_or_else(|| io::ErrorKind::AddrInUse.into()))
    }

    /// Reserves this port. Fails if it is in use.
    pub(crate) fn exactly(port: u16) -> io::Result<Self> {
        Self::claim(port)?.ok_or_else(|| io::ErrorKind::AddrInUse.into())
    }

    /// Claims a port, or any if it is 0. Returns `None` if a process listens there.
    fn claim(port: u16) -> io::Result<Option<Self>> {
        let claim = UdpSocket::bind((Ipv4Addr::LOCALHOST, port))?;
        let address = claim.local_addr()?;
        let is_free = TcpStream::connect(address).is_err();
        Ok(is_free.then_some(Self { address, _claim: claim }))
    }

    /// The address at which a process may listen.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

fn ephemeral_start(range: &str) -> Option<u16> {
    range.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn ports_are_distinct_and_can_be_listened_on_while_they_are_claimed() {
        let mut held = Vec::new();
        for _ in 0..50 {
            let port = Port::draw().unwrap();
            let listener = tokio::net::TcpListener::bind(port.address()).await.unwrap();
            held.push((port, listener));
        }
    }

    #[tokio::test]
    async fn a_port_claimed_or_listened_on_is_not_claimed_again() {
        let port = Port::draw().unwrap();
        let number = port.address().port();
        Port::claim(number).unwrap_err();
        let _listener = tokio::net::TcpListener::bind(port.address()).await.unwrap();
        drop(port);
        // Other tests may be spawning processes, which hold a copy of the claim for a moment.
        let claimed = loop {
            match Port::claim(number) {
                Ok(claimed) => break claimed,
                Err(_) => tokio::task::yield_now().await,
            }
        };
        assert!(claimed.is_none(), "a process listens there");
    }

    #[test]
    fn a_claim_needs_no_second_loopback_address() {
        let Port { _claim: claim, .. } = Port::draw().unwrap();
        assert_eq!(claim.local_addr().unwrap().ip(), Ipv4Addr::LOCALHOST);
    }

    #[test]
    fn the_ephemeral_range_is_parsed() {
        assert_eq!(ephemeral_start("32768\t60999\n"), Some(32_768));
        assert_eq!(ephemeral_start(""), None);
    }
}
