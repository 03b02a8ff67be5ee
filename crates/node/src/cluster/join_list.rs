//! The machines behind the entries of `--join`. One name may stand for many, including this node.

use std::fmt;
use std::sync::Arc;

use futures::future::join_all;
use latitude_rpc::net;
use latitude_rpc::pb::peer as pb;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::transport::Channel;

use crate::cluster::discovery::{call_timeout, cause_of};
use crate::host::Host;

/// One address of an entry.
#[derive(Clone, Default)]
pub(crate) struct Seed {
    /// The entry as `host:port`. TLS verifies this name.
    entry: String,
    resolved: String,
}

impl Seed {
    pub(crate) fn channel(&self, host: &Host) -> Result<Channel, String> {
        net::channel_resolved(
            Arc::clone(&host.net),
            &self.entry,
            &self.resolved,
            call_timeout(host),
        )
        .map_err(|error| format!("invalid address {self}: {error}"))
    }

    pub(crate) async fn identify(&self, host: &Host) -> Result<pb::IdentifyReply, String> {
        let mut client = PeerClient::new(self.channel(host)?);
        let limit = call_timeout(host);
        let reply = timeout(limit, client.identify(pb::IdentifyRequest {})).await;
        reply
            .map_err(|_| format!("no reply within {limit:?}"))?
            .map(tonic::Response::into_inner)
            .map_err(|status| cause_of(&status))
    }

    pub(crate) fn is_ipv6(&self) -> bool {
        self.resolved.starts_with('[')
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.entry == self.resolved {
            true => f.write_str(&self.entry),
            false => write!(f, "{} ({})", self.entry, self.resolved),
        }
    }
}

/// Resolves an entry to all its addresses.
pub(crate) async fn seeds(host: &Host, entry: &str) -> Result<Vec<Seed>, String> {
    let addresses = host.net.resolve(entry).await.map_err(|error| error.to_string())?;
    Ok(addresses.into_iter().map(|resolved| Seed { entry: entry.to_owned(), resolved }).collect())
}

/// Identifies the nodes behind an entry for `init`. If too few reply, the error names the remedy.
pub(crate) async fn identify_founders(
    host: &Host,
    entry: &str,
    deadline: Instant,
) -> Result<Vec<(Seed, pb::IdentifyReply)>, String> {
    let seeds = timeout_at(deadline, seeds(host, entry)).await;
    let seeds = seeds.unwrap_or_else(|_| Err("DNS did not answer in time".to_owned()));
    let seeds = seeds.map_err(|cause| too_few(entry, 0, &[cause]))?;
    let calls: Vec<_> = seeds.iter().map(|seed| seed.identify(host)).collect();
    let replies = join_all(calls).await;
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for (seed, reply) in seeds.iter().zip(replies) {
        match reply {
            Ok(identity) => found.push((seed.clone(), identity)),
            Err(error) if seeds.len() == 1 => failures.push(error),
            Err(error) => failures.push(format!("{}: {error}", seed.resolved)),
        }
    }
    if are_enough(&seeds, &found) { Ok(found) } else { Err(too_few(entry, found.len(), &failures)) }
}

fn too_few(entry: &str, replied: usize, failures: &[String]) -> String {
    let (all, causes) = (replied + failures.len(), failures.join("; "));
    let remedy = "start every node of the join list first";
    if replied == 0 {
        return format!("{entry} is unreachable ({causes}): {remedy}");
    }
    format!(
        "only {replied} of the {all} addresses of {entry} replied, and `init` needs more than half: {remedy}. If that \
         name stands for one machine, restart its node with `--advertise {entry}`, or put its address into `--join` \
         ({causes})"
    )
}

/// Whether the silent addresses of an entry are too few to found a second cluster.
fn are_enough(seeds: &[Seed], found: &[(Seed, pb::IdentifyReply)]) -> bool {
    found.iter().any(|(seed, identity)| {
        // A name that a node advertises belongs to that machine alone.
        let is_one_machine = identity.address == seed.entry;
        // The families count separately, because nodes often listen on only one.
        let is_same_family = |other: &Seed| other.is_ipv6() == seed.is_ipv6();
        let replied = found.iter().filter(|(other, _)| is_same_family(other)).count();
        is_one_machine || 2 * replied > seeds.iter().filter(|other| is_same_family(other)).count()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_needs_most_addresses_of_a_shared_name_in_one_family() {
        let addresses = ["127.0.0.1:1", "[::1]:1", "127.0.0.2:1", "127.0.0.3:1"];
        let seeds =
            addresses.map(|address| Seed { entry: "db:1".into(), resolved: address.into() });
        let check = |listed: usize, replied: &[usize], advertised: &str| {
            let identity = pb::IdentifyReply { address: advertised.into(), ..Default::default() };
            let found: Vec<_> =
                replied.iter().map(|index| (seeds[*index].clone(), identity.clone())).collect();
            are_enough(&seeds[..listed], &found)
        };
        assert!(!check(1, &[], "n1:1"));
        assert!(check(2, &[0], "n1:1"));
        assert!(!check(3, &[0], "n1:1"));
        assert!(check(4, &[0, 2], "n1:1"));
        assert!(check(4, &[0], "db:1"));
    }
}
