//! Puts and locks at one node of Latitude or of etcd.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use latitude_client::{Client, Guard, Keyspace};

use crate::cluster::Subject;
use crate::connection::Connection;
use crate::peer::Etcd;

/// The keyspace of the scenarios.
pub(super) const KEYSPACE: &str = "bench";
/// The request timeout: longer than any request takes under benchmark load.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The address of a node, and its region if it is a node of Latitude.
#[derive(PartialEq, Eq)]
pub(super) struct Node {
    pub(super) address: String,
    region: Option<String>,
}

impl Node {
    /// Returns all nodes, the current leader first. The keyspace must have one range.
    pub(super) async fn all(subject: &Subject) -> Result<Vec<Self>> {
        let (mut nodes, leader): (Vec<_>, _) = if let Some(peer) = subject.peer() {
            let node = |address: &String| Self { address: address.clone(), region: None };
            (peer.addresses().iter().map(node).collect(), peer.leader().await)
        } else {
            let admin = subject.creator().admin();
            let leader = admin.ranges(KEYSPACE).await?.first().map(|range| range.leader);
            let leader = admin.nodes().await?.into_iter().find(|node| Some(node.node) == leader);
            let nodes = subject.addresses.iter().cloned().zip(subject.regions.iter().cloned());
            let nodes = nodes.map(|(address, region)| Self { address, region: Some(region) });
            (nodes.collect(), leader.map(|node| node.address))
        };
        let leader = nodes.iter().position(|node| Some(&node.address) == leader.as_ref());
        nodes.swap(0, leader.context("the cluster has no leader")?);
        Ok(nodes)
    }

    /// Opens a new connection. A client of Latitude prefers this node, because it is alone in its region.
    pub(super) fn connect(&self) -> Result<Connection> {
        let Some(region) = &self.region else {
            return Ok(Connection::Etcd(Etcd::connect(&self.address)?));
        };
        let client = Client::builder().seeds([&self.address]).region(region).timeout(TIMEOUT);
        Ok(Connection::Latitude(client.build().keyspace(KEYSPACE).without_session()))
    }
}

impl Connection {
    pub(super) async fn put(&self, key: String, value: Bytes) -> Result<()> {
        match self {
            Self::Latitude(keyspace) => Ok(keyspace.put(key, value).await.map(drop)?),
            peer => Ok(peer.etcd().put(key.as_bytes(), value).await?),
        }
    }

    /// Prepares a client whose locks have this TTL. For etcd, all of them share one lease.
    pub(super) async fn locker(self, ttl: Duration) -> Result<Locker> {
        Ok(match self {
            Self::Latitude(keyspace) => Locker::Latitude(keyspace, ttl),
            peer => Locker::Etcd(peer.etcd().clone(), peer.etcd().grant_lease(ttl).await?),
        })
    }
}

/// A client that takes locks.
#[expect(
    clippy::large_enum_variant,
    reason = "a run has one variant, so a box would only add a step"
)]
pub(super) enum Locker {
    Latitude(Keyspace, Duration),
    Etcd(Etcd, i64),
}

/// A lock that is held.
pub(super) enum Held<'a> {
    Latitude(Box<Guard>),
    Etcd(&'a Etcd, Bytes),
}

impl Locker {
    /// Waits for the lock and takes it.
    pub(super) async fn lock(&self, name: &str) -> Result<Held<'_>> {
        Ok(match self {
            Self::Latitude(keyspace, ttl) => {
                Held::Latitude(Box::new(keyspace.lock(name, *ttl).await?))
            }
            Self::Etcd(etcd, lease) => Held::Etcd(etcd, etcd.lock(name, *lease).await?),
        })
    }
}

impl Held<'_> {
    pub(super) async fn release(self) -> Result<()> {
        match self {
            Self::Latitude(guard) => Ok(guard.release().await?),
            Self::Etcd(etcd, key) => Ok(etcd.unlock(key).await?),
        }
    }
}
