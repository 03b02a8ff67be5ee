//! Chooses among the addresses of a name, which may belong to different machines.
//!
//! The kernel of a machine that hangs still accepts connections, so it would win every race. The client therefore
//! remembers the addresses that it has had to leave, and gives the others a head start.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::net::{Connection, Net, STAGGER, first_connected};
use parking_lot::Mutex;

/// The head start over the avoided addresses. It exceeds the round trip to any region.
const HEAD_START: Duration = Duration::from_millis(500);
/// The most addresses that a client avoids.
const AVOIDED_MAX: usize = 64;

/// The addresses that a client avoids, oldest first. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Addresses {
    avoided: Arc<Mutex<VecDeque<String>>>,
}

impl Addresses {
    /// Avoids an address until it wins a race again.
    pub(crate) fn avoid(&self, address: String) {
        let mut avoided = self.avoided.lock();
        avoided.retain(|other| *other != address);
        if avoided.len() == AVOIDED_MAX {
            avoided.pop_front();
        }
        avoided.push_back(address);
    }

    /// Connects to `host:port`. Also returns the chosen address, if the name has several.
    pub(crate) async fn dial(
        &self,
        net: &dyn Net,
        name: &str,
    ) -> io::Result<(Connection, Option<String>)> {
        let all = net.resolve(name).await?;
        if let [only] = &all[..] {
            return Ok((net.dial_resolved(name, only).await?, None));
        }
        let races: Vec<_> =
            self.groups(all).into_iter().map(|group| race(net, name, group)).collect();
        let (chosen, dialed) = first_connected(races, HEAD_START).await?;
        self.avoided.lock().retain(|other| *other != chosen);
        Ok((dialed?, Some(chosen)))
    }

    /// The preferred addresses, and then the avoided ones. No group is empty.
    fn groups(&self, all: Vec<String>) -> Vec<Vec<String>> {
        let avoided = self.avoided.lock();
        let (mut later, mut first): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|address| avoided.contains(address));
        later.sort_by_key(|address| avoided.iter().position(|other| other == address));
        if first.is_empty() && !later.is_empty() {
            first.push(later.remove(0));
        }
        [first, later].into_iter().filter(|group| !group.is_empty()).collect()
    }
}

/// The first address that connects or fails the TLS check. That failure ends the race, because the timeout of another
/// address would hide it.
async fn race(
    net: &dyn Net,
    name: &str,
    addresses: Vec<String>,
) -> io::Result<(String, io::Result<Connection>)> {
    let attempts: Vec<_> =
        addresses.into_iter().map(|address| attempt(net, name, address)).collect();
    first_connected(attempts, STAGGER).await
}

async fn attempt(
    net: &dyn Net,
    name: &str,
    address: String,
) -> io::Result<(String, io::Result<Connection>)> {
    match net.dial_resolved(name, &address).await {
        Err(error) if !is_from_tls(&error) => Err(error),
        dialed => Ok((address, dialed)),
    }
}

fn is_from_tls(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
    ) && error.raw_os_error().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avoided_addresses_come_last_and_take_turns() {
        let addresses = Addresses::default();
        let groups = || addresses.groups(["a", "b", "c"].map(String::from).to_vec());
        assert_eq!(groups(), [["a", "b", "c"]]);
        addresses.avoid("b".into());
        addresses.avoid("a".into());
        assert_eq!(groups(), [vec!["c"], vec!["b", "a"]]);
        addresses.avoid("c".into());
        assert_eq!(groups(), [vec!["b"], vec!["a", "c"]]);
        (0..AVOIDED_MAX).for_each(|other| addresses.avoid(other.to_string()));
        assert_eq!(groups(), [["a", "b", "c"]]);
    }
}
