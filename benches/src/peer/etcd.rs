//! The command line of etcd, and the few messages of its public API that the benchmark needs.

mod coordination;
mod distant;
mod transactions;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use latitude_testbed::Binary;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

pub(crate) use self::coordination::EtcdWatch;
pub(crate) use self::distant::DistantEtcd;
use super::{Commands, data, free_ports};

/// The request timeout: longer than any request takes under benchmark load.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The default of 2 GiB is reached within minutes, because etcd keeps old versions.
const QUOTA: &str = "--quota-backend-bytes=8589934592";

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct PutReply {}

#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    /// The end of a scan; empty to read one key.
    #[prost(bytes = "bytes", tag = "2")]
    end: Bytes,
    /// The maximum number of rows; 0 for no limit.
    #[prost(int64, tag = "3")]
    limit: i64,
    /// Whether the node may reply from its local state, without contacting a quorum.
    #[prost(bool, tag = "7")]
    serializable: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RangeReply {
    #[prost(message, repeated, tag = "2")]
    rows: Vec<Row>,
}

#[derive(Clone, PartialEq, Message)]
struct Row {
    /// The revision of the last change.
    #[prost(int64, tag = "3")]
    revision: i64,
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusReply {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    /// The leader's member id; 0 if there is none.
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct Header {
    /// The member id of the node that replied.
    #[prost(uint64, tag = "2")]
    member: u64,
}

/// A client of etcd. Clones share the connection.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    channel: Channel,
}

impl Etcd {
    pub(crate) fn connect(address: &str) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .with_context(|| format!("invalid address {address}"))?;
        Ok(Self { channel: endpoint.timeout(TIMEOUT).tcp_nodelay(true).connect_lazy() })
    }

    pub(crate) async fn put(&self, key: &[u8], value: Bytes) -> Result<(), Status> {
        let request = PutRequest { key: Bytes::copy_from_slice(key), value };
        self.call("/etcdserverpb.KV/Put", request).await.map(|PutReply {}| ())
    }

    /// Reads a key. The read is linearizable unless `serializable` is set.
    pub(crate) async fn get(
        &self,
        key: &[u8],
        serializable: bool,
    ) -> Result<Option<Bytes>, Status> {
        let request =
            RangeRequest { key: Bytes::copy_from_slice(key), serializable, ..Default::default() };
        let reply: RangeReply = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(reply.rows.into_iter().next().map(|row| row.value))
    }

    /// Reads up to `limit` rows from `key` on, and returns their number.
    pub(crate) async fn scan(
        &self,
        key: &[u8],
        limit: usize,
        serializable: bool,
    ) -> Result<usize, Status> {
        // For etcd, an end of one zero byte means the end of all keys.
        let (key, end) = (Bytes::copy_from_slice(key), Bytes::from_static(b"\0"));
        let request = RangeRequest { key, end, limit: limit as i64, serializable };
        let reply: RangeReply = self.call("/etcdserverpb.KV/Range", request).await?;
        Ok(reply.rows.len())
    }

    async fn call<Q, A>(&self, path: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::<Q, A>::default());
        Ok(self.ready().await?.unary(Request::new(request), path, codec).await?.into_inner())
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }
}

/// Returns the leader's address; `None` if there is no leader yet. Clients connect to the leader, because any
/// other node would forward writes to it.
pub(super) async fn leader(addresses: &[String]) -> Option<String> {
    for address in addresses {
        let client = Etcd::connect(address).ok()?;
        let status = client.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        let status: StatusReply = status.ok()?;
        if status.leader != 0 && status.header.is_some_and(|header| header.member == status.leader)
        {
            return Some(address.clone());
        }
    }
    None
}

pub(super) fn commands(program: &Path, dir: &Path, nodes: usize) -> Result<Commands> {
    let ports = free_ports(2 * nodes)?;
    let (for_clients, for_peers) = ports.split_at(nodes);
    commands_on(program, dir, for_clients, for_peers, for_peers)
}

/// Each member listens for the others on its port in `for_peers`, and they connect to its port in `advertised`.
fn commands_on(
    program: &Path,
    dir: &Path,
    for_clients: &[u16],
    for_peers: &[u16],
    advertised: &[u16],
) -> Result<Commands> {
    let peers = advertised.iter().enumerate();
    let peers: Vec<_> = peers.map(|(at, port)| format!("n{at}=http://127.0.0.1:{port}")).collect();
    let mut commands = Vec::new();
    for (at, (client, peer)) in for_clients.iter().zip(for_peers).enumerate() {
        let (client, peer) =
            (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
        commands.push(Binary::new(program).args([
            format!("--name=n{at}"),
            format!("--data-dir={}", data(dir, at)?.display()),
            format!("--listen-client-urls={client}"),
            format!("--advertise-client-urls={client}"),
            format!("--listen-peer-urls={peer}"),
            format!("--initial-advertise-peer-urls=http://127.0.0.1:{}", advertised[at]),
            format!("--initial-cluster={}", peers.join(",")),
            "--log-level=warn".to_string(),
            QUOTA.to_string(),
        ]));
    }
    Ok((commands, for_clients.iter().map(|port| format!("127.0.0.1:{port}")).collect()))
}
