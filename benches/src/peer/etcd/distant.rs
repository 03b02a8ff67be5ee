//! An etcd cluster with one member in each region, connected by the testbed's links.
//!
//! ```text
//!   member in eu ─▶ advertised port of us ── who is calling? ─▶ link eu▶us ─▶ member in us
//! ```
//!
//! A member advertises one URL to all others, but each of them needs its own link. So a relay listens at that URL, and
//! chooses the link by the sender's URL in the first request of a connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use latitude_testbed::{Port, RoundTrips, Wan};
use prost::Message;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{Etcd, StatusReply, StatusRequest, commands_on};
use crate::peer::{Peer, Running};

#[derive(Clone, PartialEq, Message)]
struct MoveLeaderRequest {
    #[prost(uint64, tag = "1")]
    member: u64,
}

#[derive(Clone, PartialEq, Message)]
struct MoveLeaderReply {}

/// The members and their links. Dropping it stops both.
pub(crate) struct DistantEtcd {
    pub(crate) running: Running,
    pub(crate) wan: Wan,
    _relays: JoinSet<()>,
    _ports: Vec<Port>,
}

impl DistantEtcd {
    /// Starts a member in each of `regions`, with the published round trips between them.
    pub(crate) async fn start(program: &Path, dir: &Path, regions: &[&str]) -> Result<Self> {
        let (mut listeners, mut advertised) = (Vec::new(), Vec::new());
        for _ in regions {
            let listener = TcpListener::bind(loopback(0)).await?;
            advertised.push(listener.local_addr()?.port());
            listeners.push(listener);
        }
        // Without a reservation, a link or another cluster could take a port before its member listens.
        let reserved =
            (0..2 * regions.len()).map(|_| Port::draw()).collect::<Result<Vec<_>, _>>()?;
        let ports: Vec<_> = reserved.iter().map(|port| port.address().port()).collect();
        let (for_clients, for_peers) = ports.split_at(regions.len());
        let members = regions.iter().zip(for_peers);
        let members: Vec<_> =
            members.map(|(&region, &port)| (region.to_owned(), loopback(port))).collect();
        let wan = Wan::open(&members, &RoundTrips::published(), 0).await?;
        let mut relays = JoinSet::new();
        for (target, listener) in listeners.into_iter().enumerate() {
            let links = regions.iter().map(|source| wan.address_of(target, source));
            let links = advertised.iter().copied().zip(links).collect();
            relays.spawn(accept(listener, Routes { links, direct: members[target].1 }));
        }
        let commands = commands_on(program, dir, for_clients, for_peers, &advertised)?;
        Ok(Self {
            running: Peer::Etcd.run(commands, dir).await?,
            wan,
            _relays: relays,
            _ports: reserved,
        })
    }

    /// A client in the region of a member, connected to that member.
    pub(crate) fn client(&self, member: usize) -> Result<Etcd> {
        Etcd::connect(&self.running.addresses()[member])
    }

    pub(crate) async fn move_leader(&self, member: usize) -> Result<()> {
        let status: StatusReply =
            self.client(member)?.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await?;
        let request =
            MoveLeaderRequest { member: status.header.context("etcd sent no member id")?.member };
        let leader = Etcd::connect(&self.running.leader().await.context("etcd has no leader")?)?;
        let MoveLeaderReply {} =
            leader.call("/etcdserverpb.Maintenance/MoveLeader", request).await?;
        Ok(())
    }
}

/// The ways to one member.
#[derive(Clone)]
struct Routes {
    /// The advertised port of each sender, and its link.
    links: Vec<(u16, SocketAddr)>,
    direct: SocketAddr,
}

async fn accept(listener: TcpListener, routes: Routes) {
    let mut connections = JoinSet::new();
    while let Ok((caller, _)) = listener.accept().await {
        // etcd reopens a connection that fails.
        while connections.try_join_next().is_some() {}
        connections.spawn(relay(caller, routes.clone()));
    }
}

async fn relay(caller: TcpStream, routes: Routes) -> Result<()> {
    caller.set_nodelay(true)?;
    let (mut caller, mut head) = (BufReader::new(caller), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(caller.read_line(&mut head).await? > 0, "the request ends in its head");
    }
    let sender = sender_port(&head);
    let link = routes.links.iter().find(|(port, _)| Some(*port) == sender).map(|(_, link)| *link);
    if link.is_none() {
        // Probes name no sender. Raft messages must not reuse their connection, which has no delay.
        head = head.replacen("\r\n", "\r\nConnection: close\r\n", 1);
    }
    let mut member = TcpStream::connect(link.unwrap_or(routes.direct)).await?;
    member.set_nodelay(true)?;
    member.write_all(head.as_bytes()).await?;
    copy_bidirectional(&mut caller, &mut member).await?;
    Ok(())
}

/// The advertised port of the member that sent an HTTP request.
fn sender_port(head: &str) -> Option<u16> {
    let header = head.lines().find(|line| line.to_ascii_lowercase().starts_with("x-peerurls:"))?;
    header.rsplit(':').next()?.parse().ok()
}

fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_raft_stream_names_its_sender_and_a_probe_does_not() {
        let stream =
            "GET /raft/stream/message/1 HTTP/1.1\r\nX-Peerurls: http://127.0.0.1:2380\r\n\r\n";
        assert_eq!(sender_port(stream), Some(2380));
        assert_eq!(sender_port("GET /raft/probing HTTP/1.1\r\nHost: 127.0.0.1:2381\r\n\r\n"), None);
    }
}
