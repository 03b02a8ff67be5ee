//! Bare gRPC to one node: no retries, routing or defaults.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result};
use bytes::Bytes;
use latitude_client::{Error, Net, Tcp};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::latitude_client::LatitudeClient;
use latitude_rpc::{MESSAGE_LEN_MAX, error_from_status, net};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::transport::Channel;

/// A connection to one node.
#[derive(Clone)]
pub struct Raw {
    channel: Channel,
}

impl Raw {
    /// Creates a connection that dials the node on first use.
    ///
    /// # Errors
    /// If the address is invalid.
    pub fn to(address: impl Display) -> Result<Self> {
        Self::over(Arc::new(Tcp), address)
    }

    /// The same as [`Raw::to`] on another network, such as TLS.
    pub(crate) fn over(network: Arc<dyn Net>, address: impl Display) -> Result<Self> {
        let timeout = std::time::Duration::from_secs(5);
        Ok(Self { channel: net::channel(network, &address.to_string(), timeout)? })
    }

    /// The channel, for other calls.
    pub fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// The generated client.
    pub fn client(&self) -> LatitudeClient<Channel> {
        LatitudeClient::new(self.channel())
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX)
    }

    /// Sends a command once.
    ///
    /// # Errors
    /// The error of the node or of gRPC.
    pub async fn execute(&self, command: v1::Command) -> Result<v1::Reply, Error> {
        let reply = self.client().execute(command).await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    }

    /// Reads the cluster clock at this node, to use as the birth of operation ids.
    ///
    /// # Errors
    /// If the node does not reply.
    pub async fn clock(&self) -> Result<u64> {
        let hello = self.client().hello(v1::HelloRequest::default()).await;
        Ok(hello.context("the Hello call failed")?.into_inner().clock)
    }
}

/// A command at level strict with a full receipt.
pub fn command(keyspace: &str, operation: Operation) -> v1::Command {
    v1::Command {
        keyspace: keyspace.to_owned(),
        level: v1::Level::Strict as i32,
        receipt: v1::ReceiptDetail::Full as i32,
        timeout_ms: 10_000,
        operation: Some(operation),
        ..v1::Command::default()
    }
}

/// The operation that reads a key.
pub fn get(key: &str) -> Operation {
    Operation::Get(v1::Get { key: Bytes::copy_from_slice(key.as_bytes()) })
}

/// The operation that writes a key.
pub fn put(key: &str, value: impl Into<Bytes>) -> Operation {
    let key = Bytes::copy_from_slice(key.as_bytes());
    Operation::Put(v1::Put { key, value: value.into(), ..v1::Put::default() })
}

/// The operation that writes a key if it holds `expected`, or if it is absent.
pub fn swap(key: &str, expected: Option<&str>, new: &str) -> Operation {
    use v1::compare_and_set::Expected;
    let expected = match expected {
        Some(value) => Expected::Value(Bytes::copy_from_slice(value.as_bytes())),
        None => Expected::Absent(true),
    };
    Operation::CompareAndSet(v1::CompareAndSet {
        key: Bytes::copy_from_slice(key.as_bytes()),
        expected: Some(expected),
        new_value: Some(Bytes::copy_from_slice(new.as_bytes())),
    })
}

/// Generates the operation ids of one client.
pub struct Ids {
    client: [u8; 16],
    sequence: AtomicU64,
}

impl Ids {
    /// Starts with a new random client id.
    pub fn new() -> Self {
        use rand::RngExt;
        let client = rand::make_rng::<rand::rngs::SmallRng>().random();
        Self { client, sequence: AtomicU64::new(1) }
    }

    /// The next id, with this birth.
    pub fn next(&self, birth: u64) -> v1::OperationId {
        v1::OperationId {
            birth,
            client: Bytes::copy_from_slice(&self.client),
            sequence: self.sequence.fetch_add(1, Ordering::Relaxed),
            answered_below: 0,
        }
    }
}

impl Default for Ids {
    fn default() -> Self {
        Self::new()
    }
}

/// Sends a plain HTTP GET to a node. Returns the status and the body.
///
/// # Errors
/// If the node does not respond.
pub async fn http(address: SocketAddr, path: &str) -> Result<(u16, String)> {
    let mut stream = tokio::net::TcpStream::connect(address).await?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nhost: {address}\r\n\r\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    let (head, body) =
        answer.split_once("\r\n\r\n").context("the HTTP response has no end of headers")?;
    let status = head.split(' ').nth(1).context("the HTTP response has no status")?;
    Ok((status.parse()?, body.to_owned()))
}
