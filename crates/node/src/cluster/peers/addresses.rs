//! Where each peer is reached, and the channels for unary calls to it.

use std::sync::Arc;

use latitude_consensus::TransportError;
use latitude_directory::Address;
use latitude_rpc::net;
use latitude_rpc::pb::peer as pb;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_types::NodeId;
use tonic::transport::Channel;

use super::Peers;

/// Where a node has said that it is reached. Its record in the directory follows, once the meta range can be written.
pub(super) struct ReportedAddress {
    /// The start of the node that said so.
    pub(super) starts: u32,
    pub(super) address: Address,
    /// It was not reached there the last time, so the address in its record is tried, and then this one again.
    pub(super) has_failed: bool,
}

impl Peers {
    /// A channel for unary calls to an address. It is kept until a connection to the node there breaks.
    pub(crate) fn channel(&self, address: &str) -> Result<Channel, TransportError> {
        let mut channels = self.inner.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel =
            net::channel(Arc::clone(&self.inner.host.net), address, self.inner.connection_timeout)
                .map_err(|error| TransportError(format!("invalid address {address}: {error}")))?;
        channels.insert(address.to_string(), channel.clone());
        Ok(channel)
    }

    /// Leaves the channel for unary calls to a node to those that are under way on it: the next one opens a
    /// new connection. What silenced one connection to the node has mostly silenced all, and on this one
    /// nothing is asked as often as on the others.
    pub(super) fn renew_channel(&self, node: NodeId) {
        if let Some(address) = self.address_of(node) {
            self.inner.channels.lock().remove(&address);
        }
    }

    /// Where a node is reached from here.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        Some(self.addresses_of(node)?.seen_from(&self.inner.host.config.region).to_string())
    }

    /// Where a node is reached; `None`: it is not known, or has left the cluster.
    pub(crate) fn addresses_of(&self, node: NodeId) -> Option<Address> {
        let directory = self.inner.catalog.current();
        let own = self.own();
        // Nodes that have left hear nothing, and are not heard.
        let takes_part = !directory.is_gone(node) && !directory.is_gone(own);
        let record = directory.node(node).filter(|_| takes_part)?;
        let reported = self.inner.addresses.lock();
        let reported = reported.get(&node).filter(|reported| !reported.has_failed);
        Some(reported.map_or(&record.address, |reported| &reported.address).clone())
    }

    /// A node was found at an address of the join list. That counts while it is not heard.
    pub(crate) fn found(&self, node: NodeId, address: Address) {
        let mut addresses = self.inner.addresses.lock();
        let starts = addresses.get(&node).map_or(0, |reported| reported.starts);
        addresses.insert(node, ReportedAddress { starts, address, has_failed: false });
    }

    /// No connection to a node came about: the next attempt goes to its other address, if it has two.
    pub(super) fn not_reached(&self, node: NodeId) {
        if let Some(reported) = self.inner.addresses.lock().get_mut(&node) {
            reported.has_failed = !reported.has_failed;
        }
    }

    /// A client for unary calls to a node.
    pub(crate) fn client(&self, node: NodeId) -> Result<PeerClient<Channel>, TransportError> {
        let address = self
            .address_of(node)
            .ok_or_else(|| TransportError(format!("{node} is not in the directory")))?;
        Ok(client(self.channel(&address)?))
    }
}

pub(super) fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(latitude_rpc::MESSAGE_LEN_MAX)
        .max_encoding_message_size(latitude_rpc::MESSAGE_LEN_MAX)
}

/// An address as nodes tell it.
pub(crate) fn address_from(default: &str, from_region: &[pb::RegionAddress]) -> Address {
    let special = |of: &pb::RegionAddress| (of.region.clone(), of.address.clone());
    Address { default: default.into(), from_region: from_region.iter().map(special).collect() }
}

/// An address as nodes tell it, by region.
pub(crate) fn region_addresses(address: &Address) -> Vec<pb::RegionAddress> {
    let special = address.from_region.iter().cloned();
    special.map(|(region, address)| pb::RegionAddress { region, address }).collect()
}
