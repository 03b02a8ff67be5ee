//! Builds gRPC channels that use the client's network and send its credentials with every call.

use std::sync::Arc;
use std::time::Duration;

use latitude_rpc::Credentials;
use latitude_rpc::net::{self, Net};
use latitude_types::{Error, Reason, Result};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};

use crate::net::addresses::Addresses;
use crate::net::connection::OwnCluster;
use crate::net::distance::Distance;

/// The timeout for opening a connection to a node that is not distant.
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for a client's first reply, whatever its timeout is.
const FIRST_REPLY_MAX: Duration = Duration::from_secs(30);

/// A channel to one node.
pub(crate) type Channel = InterceptedService<tonic::transport::Channel, Authorization>;

/// The network, credentials, cluster and limits that all links of a client share.
#[derive(Clone)]
pub(crate) struct Transport {
    pub(crate) net: Arc<dyn Net>,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) cluster: OwnCluster,
    pub(crate) distance: Distance,
    pub(crate) addresses: Addresses,
    /// How long a unary call waits on a connection that is not silent.
    pub(crate) timeout: Duration,
    /// The most commands in flight on one link.
    pub(crate) in_flight_max: usize,
}

impl Transport {
    /// How long a new connection may be silent.
    pub(crate) fn open_timeout(&self) -> Duration {
        self.distance.stretch(OPEN_TIMEOUT)
    }

    /// The limit of a step that may be the client's first contact, and so must allow for any distance.
    pub(crate) fn contact_timeout(&self, usual: Duration) -> Duration {
        match self.distance.is_known() {
            true => self.distance.stretch(usual),
            false => usual.max(self.timeout.min(FIRST_REPLY_MAX)),
        }
    }

    /// Waits until the address has been resolved once, before a call whose only attempt is shorter than a slow
    /// lookup. The call reports any failure.
    pub(crate) async fn wait_for_dns(&self, address: &str) {
        drop(tokio::time::timeout(self.timeout, self.net.resolve(address)).await);
    }

    /// A channel that connects through `dialer` when it is first used.
    pub(crate) fn channel(&self, dialer: Arc<dyn Net>, address: &str) -> Result<Channel> {
        if may_hold_password(address) {
            return Err(invalid(
                "write the address of a node as host:port, without a scheme or a user: parse a URL with `Url`",
            ));
        }
        let authorization = Authorization(self.header()?);
        // A call may resume a cancelled dial that is one timeout old, and then needs its own.
        let channel = net::channel(dialer, address, self.contact_timeout(2 * self.open_timeout()));
        let channel = channel.map_err(|error| {
            invalid(format!("{address:?} is not an address (host:port): {error}"))
        })?;
        Ok(InterceptedService::new(channel, authorization))
    }

    fn header(&self) -> Result<Option<AsciiMetadataValue>> {
        let Some(credentials) = &self.credentials else { return Ok(None) };
        if !self.net.is_encrypted() {
            let message = "passwords and tokens are sent only over TLS: name the certificate authority (--ca)";
            return Err(invalid(message));
        }
        let header = AsciiMetadataValue::try_from(credentials.to_header());
        let mut header =
            header.map_err(|_| invalid("the login token contains invalid characters"))?;
        header.set_sensitive(true);
        Ok(Some(header))
    }
}

/// Extends the message of a timeout, if DNS may be its cause.
pub(crate) fn with_dns_warning(message: String, addresses: &[&str]) -> String {
    match addresses.iter().copied().find_map(net::dns::warning) {
        Some(warning) => format!("{message} ({warning})"),
        None => message,
    }
}

/// Whether a text that should be `host:port` looks like a URL. No message may quote it.
pub(crate) fn may_hold_password(address: &str) -> bool {
    address.contains(['@', '/'])
}

fn invalid(message: impl Into<String>) -> Error {
    Error::new(Reason::ArgumentInvalid, message)
}

/// Adds the header `authorization`.
#[derive(Clone)]
pub(crate) struct Authorization(Option<AsciiMetadataValue>);

impl Interceptor for Authorization {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request.metadata_mut().insert("authorization", header.clone());
        }
        Ok(request)
    }
}
