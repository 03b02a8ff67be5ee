//! The watches of Latitude, through its SDK or as bare gRPC streams, and those of etcd, which are always bare.

use anyhow::{Context, Result};
use bytes::Bytes;
use latitude_client::wire::latitude_client::LatitudeClient;
use latitude_client::wire::{self, EventKind, WatchFrame, WatchRequest};
use latitude_client::{Event, Keyspace, Watch};
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::connection::Connection;
use crate::peer::{Etcd, EtcdWatch};
use crate::scenario::connection::{KEYSPACE, Node};

/// A connection that many watches share.
#[expect(
    clippy::large_enum_variant,
    reason = "a run has one variant, so a box would only add a step"
)]
pub(super) enum Source {
    Sdk(Keyspace),
    Bare(Channel),
    Etcd(Etcd),
}

impl Source {
    /// Opens a connection to a node. `is_bare` bypasses Latitude's SDK.
    pub(super) fn open(node: &Node, is_bare: bool) -> Result<Self> {
        Ok(match node.connect()? {
            Connection::Latitude(_) if is_bare => {
                let endpoint = Endpoint::from_shared(format!("http://{}", node.address))?;
                Self::Bare(endpoint.tcp_nodelay(true).connect_lazy())
            }
            Connection::Latitude(keyspace) => Self::Sdk(keyspace),
            peer => Self::Etcd(peer.etcd().clone()),
        })
    }

    /// The kind of client, for the report.
    pub(super) fn client(&self) -> &'static str {
        match self {
            Self::Sdk(_) => "sdk",
            Self::Bare(_) | Self::Etcd(_) => "bare",
        }
    }

    /// Watches the keys below `folder/`. Returns once the watch is established.
    pub(super) async fn watch(&self, folder: &str) -> Result<Watcher> {
        // `0` follows `/` in ASCII.
        let (start, end) = (format!("{folder}/"), format!("{folder}0"));
        Ok(match self {
            Self::Sdk(keyspace) => Watcher::Sdk(Box::new(keyspace.watch(start).await?)),
            Self::Etcd(etcd) => {
                Watcher::Etcd(Box::new(etcd.watch(start.into(), end.into()).await?))
            }
            Self::Bare(channel) => {
                let (keyspace, start, end) = (KEYSPACE.into(), start.into(), Some(end.into()));
                let request = WatchRequest { keyspace, start, end, ..WatchRequest::default() };
                let mut client = LatitudeClient::new(channel.clone());
                let mut frames = client.watch(request).await?.into_inner();
                while !next_frame(&mut frames).await?.caught_up {}
                Watcher::Bare(Box::new(frames))
            }
        })
    }
}

/// An open watch.
pub(super) enum Watcher {
    Sdk(Box<Watch>),
    Bare(Box<Streaming<WatchFrame>>),
    Etcd(Box<EtcdWatch>),
}

impl Watcher {
    /// Waits for the next puts. Returns the value of each, and whether it may stand for several changes.
    pub(super) async fn next(&mut self) -> Result<Vec<(Bytes, bool)>> {
        Ok(match self {
            Self::Sdk(watch) => {
                let put = |event| match event {
                    Event::Put { entry, merged, .. } => Some((entry.bytes()?.clone(), merged)),
                    _ => None,
                };
                watch.next().await?.events.into_iter().filter_map(put).collect()
            }
            Self::Bare(frames) => {
                let put = |event: wire::Event| {
                    (event.kind() == EventKind::Put).then_some((event.value, event.merged))
                };
                next_frame(frames).await?.events.into_iter().filter_map(put).collect()
            }
            Self::Etcd(watch) => {
                watch.next().await?.into_iter().map(|value| (value, false)).collect()
            }
        })
    }
}

async fn next_frame(frames: &mut Streaming<WatchFrame>) -> Result<WatchFrame> {
    frames.message().await?.context("the node ended the watch")
}
