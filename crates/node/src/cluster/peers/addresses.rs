//! The address of each peer, and the clients for unary calls to it.

use latitude_consensus::TransportError;
use latitude_directory::Address;
use latitude_rpc::pb::peer as pb;
use latitude_rpc::pb::peer::peer_client::PeerClient;
use latitude_types::NodeId;
use tonic::transport::Channel;

use super::Peers;

/// The address that a peer has reported. Its directory record follows once the meta range is writable.
pub(super) struct ReportedAddress {
    /// The peer's start number at the time of the report.
    pub(super) starts: u32,
    pub(super) address: Address,
    /// The last attempt at this address failed. Attempts alternate between it and the address in the record.
    pub(super) has_failed: bool,
}

impl Peers {
    /// The address of a node, as seen from this region.
    pub(crate) fn address_of(&self, node: NodeId) -> Option<String> {
        Some(self.addresses_of(node)?.seen_from(&self.inner.host.config.region).to_string())
    }

    /// The addresses of a node for all regions. `None` if it is unknown or has left the cluster.
    pub(crate) fn addresses_of(&self, node: NodeId) -> Option<Address> {
        let directory = self.inner.catalog.current();
        let own = self.own();
        // A node that has left exchanges no messages with the cluster.
        let takes_part = !directory.is_gone(node) && !directory.is_gone(own);
        let record = directory.node(node).filter(|_| takes_part)?;
        let reported = self.inner.addresses.lock();
        let reported = reported.get(&node).filter(|reported| !reported.has_failed);
        Some(reported.map_or(&record.address, |reported| &reported.address).clone())
    }

    /// Records that an unreachable node was found at an address of the join list.
    pub(crate) fn found(&self, node: NodeId, address: Address) {
        let mut addresses = self.inner.addresses.lock();
        let starts = addresses.get(&node).map_or(0, |reported| reported.starts);
        addresses.insert(node, ReportedAddress { starts, address, has_failed: false });
    }

    /// Records a failed connection attempt. The next one uses the node's other address, if it has two.
    pub(super) fn not_reached(&self, node: NodeId) {
        if let Some(reported) = self.inner.addresses.lock().get_mut(&node) {
            reported.has_failed = !reported.has_failed;
        }
    }

    /// A client for one unary call to a node.
    pub(crate) fn client(&self, node: NodeId) -> Result<PeerClient<Channel>, TransportError> {
        self.channel(node).map(client)
    }
}

pub(super) fn client(channel: Channel) -> PeerClient<Channel> {
    PeerClient::new(channel)
        .max_decoding_message_size(latitude_rpc::MESSAGE_LEN_MAX)
        .max_encoding_message_size(latitude_rpc::MESSAGE_LEN_MAX)
}

/// Decodes an address from its wire form.
pub(crate) fn address_from(default: &str, from_region: &[pb::RegionAddress]) -> Address {
    let special = |of: &pb::RegionAddress| (of.region.clone(), of.address.clone());
    Address { default: default.into(), from_region: from_region.iter().map(special).collect() }
}

/// Encodes the regional parts of an address.
pub(crate) fn region_addresses(address: &Address) -> Vec<pb::RegionAddress> {
    let special = address.from_region.iter().cloned();
    special.map(|(region, address)| pb::RegionAddress { region, address }).collect()
}
