//! The unary calls of a link, and the errors of its connection.
//!
//! The `timeout` of a call limits the silence of its connection. While bytes arrive, the call may be large or
//! behind a large transfer, so it waits up to the client's timeout.

use std::iter::successors;
use std::sync::atomic::Ordering;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_rpc::pb::v1::limiter_client::LimiterClient;
use latitude_rpc::{MESSAGE_LEN_MAX, error_from_status};
use latitude_types::{Error, Kind, NodeId, Reason, Result, Timestamp};
use tokio::time::{Instant, sleep};

use super::{Contact, Link, Shared, client};
use crate::net::connection::Connection;
use crate::net::transport::{Channel, with_dns_warning};
use crate::net::version::{self, skip_old};

/// The round-trip time is the minimum of this many recent samples.
const ROUND_TRIPS_KEPT: usize = 8;

impl Link {
    /// Sends `Hello`, and records the node's identity, its clock and the round-trip time.
    pub(crate) async fn hello(&self, timeout: Duration) -> Result<v1::HelloReply> {
        self.shared.hello(&self.shared.connection(), timeout).await
    }

    /// Requests the node's status. The reply identifies its cluster, so no `Hello` precedes it: a node that
    /// is full or has left the cluster rejects `Hello` but still reports its status.
    pub(crate) async fn status(&self, timeout: Duration) -> Result<v1::StatusReply> {
        let connection = self.shared.connection();
        let mut admin = admin_client(connection.channel());
        let reply =
            self.shared.unary(&connection, timeout, admin.status(v1::StatusRequest {})).await?;
        if !reply.cluster_id.is_empty() {
            self.shared.transport.cluster.check(self.address(), &reply.cluster_id)?;
        }
        Ok(reply)
    }

    /// Requests the locations of ranges.
    pub(crate) async fn locate(
        &self,
        request: v1::LocateRequest,
        timeout: Duration,
    ) -> Result<v1::LocateReply> {
        let connection = self.shared.connection();
        self.shared.check(&connection, timeout).await?;
        let reply =
            self.shared.unary(&connection, timeout, client(&connection).locate(request)).await?;
        // If the node had no cluster at the first check, it has joined one since.
        self.shared.check(&connection, timeout).await?;
        Ok(reply)
    }

    /// Takes tokens of a rate limit.
    pub(crate) async fn take(
        &self,
        request: v1::TakeRequest,
        timeout: Duration,
    ) -> Result<v1::TakeReply> {
        let connection = self.shared.connection();
        let mut client = LimiterClient::new(connection.channel());
        let reply = match self.shared.check(&connection, timeout).await {
            Ok(()) => self.shared.unary(&connection, timeout, client.take(request)).await,
            Err(error) => Err(skip_old(error)),
        };
        if reply.as_ref().is_err_and(|error| error.kind() == Kind::Unavailable) {
            // Stop ranking this node as the nearest until it is measured again.
            self.shared.round_trips.lock().clear();
        }
        reply
    }

    /// An admin client on the connection that last replied to `Hello`. Call [`Link::hello`] first.
    pub(crate) fn admin(&self) -> AdminClient<Channel> {
        admin_client(self.shared.greeted.lock().channel())
    }

    /// Runs a call of [`Link::admin`]. After a silence, the next call opens a new connection.
    pub(crate) async fn unary<T>(
        &self,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        let connection = self.shared.greeted.lock().clone();
        self.shared.unary(&connection, timeout, call).await
    }
}

impl Shared {
    pub(super) async fn unary<T>(
        &self,
        connection: &Connection,
        timeout: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        self.unary_within(connection, timeout, self.transport.timeout, call).await
    }

    /// Fails after a silence of `timeout`, or after `limit` if that is longer.
    async fn unary_within<T>(
        &self,
        connection: &Connection,
        timeout: Duration,
        limit: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Result<T> {
        let limit = limit.max(timeout);
        let waited = tokio::select! {
            biased;
            response = call => {
                let response = response.map_err(|status| self.explain(connection, &status))?;
                self.refused.store(false, Ordering::Relaxed);
                *self.untrusted.lock() = None;
                return Ok(response.into_inner());
            }
            () = connection.traffic().silence(timeout) => {
                connection.avoid_address();
                self.renew();
                timeout
            }
            () = sleep(limit) => limit,
        };
        // Stop ranking this node as the nearest until it is measured again.
        self.round_trips.lock().clear();
        let waited = Duration::new(waited.as_secs(), waited.subsec_millis() * 1_000_000);
        let message = format!("{} did not reply within {waited:?}", self.address);
        let message = with_dns_warning(message, &[self.address.as_str()]);
        Err(Error::unknown(Reason::Unreachable, message))
    }

    /// Converts a status to an error, and adds the node's address to transport errors. If the node cannot serve,
    /// later calls and watches use new connections.
    pub(super) fn explain(&self, connection: &Connection, status: &tonic::Status) -> Error {
        let error = error_from_status(status);
        if self.may_find_better_node(&error) {
            connection.avoid_address();
            self.renew();
            self.watches.clear();
        }
        if error.reason != Reason::Unreachable {
            return error;
        }
        let causes = || successors(std::error::Error::source(status), |cause| cause.source());
        let mut untrusted = self.untrusted.lock();
        // A TLS alert closes the connection, and the gRPC library may report only that. Then the last alert still holds.
        let earlier = || untrusted.clone().filter(|_| causes().next().is_some());
        let refusal = causes().find_map(refusal).or_else(|| earlier().map(Refusal::Untrusted));
        self.refused.store(refusal.is_some(), Ordering::Relaxed);
        *untrusted = None;
        let message = match (refusal, causes().last()) {
            (Some(Refusal::Absent(what)), _) => format!("{what} {}", self.address),
            (Some(Refusal::Untrusted(why)), _) => {
                format!("{}: {}", self.address, untrusted.insert(why))
            }
            (None, Some(cause)) => format!("the connection to {} failed: {cause}", self.address),
            (None, None) => format!("{}: {}", self.address, error.message),
        };
        Error { message, has_remedy: error.has_remedy || untrusted.is_some(), ..error }
    }

    /// Sends `Hello`, and fails if the node is too old or belongs to another cluster.
    pub(super) async fn hello(
        &self,
        connection: &Connection,
        timeout: Duration,
    ) -> Result<v1::HelloReply> {
        self.hello_within(connection, timeout, self.transport.timeout).await
    }

    /// Like [`Shared::hello`], but waits up to `limit` on a connection that is not silent.
    pub(super) async fn hello_within(
        &self,
        connection: &Connection,
        timeout: Duration,
        limit: Duration,
    ) -> Result<v1::HelloReply> {
        let sent_at = Instant::now();
        let request = v1::HelloRequest { region: self.region.clone() };
        let reply =
            self.unary_within(connection, timeout, limit, client(connection).hello(request)).await;
        let reply = reply.and_then(|reply| self.identify(connection, &reply).map(|()| reply));
        let node = connection.node().filter(|_| reply.is_ok());
        *self.contact.lock() = node.map_or(Contact::Failed, Contact::Node);
        let reply = reply?;
        self.transport.distance.observe(sent_at.elapsed());
        *self.greeted.lock() = connection.clone();
        let mut round_trips = self.round_trips.lock();
        // A later reply has waited behind a transfer. As a sample, it would delay the next failover.
        round_trips.extend(Some(sent_at.elapsed()).filter(|time| *time <= timeout));
        if round_trips.len() > ROUND_TRIPS_KEPT {
            round_trips.pop_front();
        }
        drop(round_trips);
        self.ids.observe(&self.address, Timestamp(reply.clock));
        Ok(reply)
    }

    /// Checks the node that replied to `Hello`. The connection stays unchecked while the node or the client
    /// has no cluster.
    fn identify(&self, connection: &Connection, reply: &v1::HelloReply) -> Result<()> {
        version::check(&self.address, reply)?;
        let cluster = &self.transport.cluster;
        if reply.node == 0 {
            return Ok(());
        }
        if self.is_seed {
            cluster.adopt(&reply.cluster_id);
        }
        if !cluster.is_known() {
            return Ok(());
        }
        let checked = cluster.check(&self.address, &reply.cluster_id);
        self.foreign.store(checked.is_err(), Ordering::Relaxed);
        checked?;
        cluster.check_incarnation(&self.address, reply.cluster_incarnation)?;
        if connection.confirm(NodeId(reply.node)) {
            return Ok(());
        }
        Err(Error::new(Reason::Unreachable, format!("{} closed the connection", self.address)))
    }

    /// Sends `Hello` unless the connection is checked already.
    pub(super) async fn check(&self, connection: &Connection, timeout: Duration) -> Result<()> {
        match connection.node() {
            Some(_) => Ok(()),
            None => self.hello(connection, timeout).await.map(drop),
        }
    }
}

fn admin_client(channel: Channel) -> AdminClient<Channel> {
    AdminClient::new(channel).max_decoding_message_size(MESSAGE_LEN_MAX)
}

/// Why another attempt to connect will most likely fail too.
enum Refusal {
    /// There is nothing to connect to. Holds the text that precedes the address in the message.
    Absent(&'static str),
    /// One side rejected the other's certificate.
    Untrusted(String),
}

fn refusal(cause: &(dyn std::error::Error + 'static)) -> Option<Refusal> {
    let error = cause.downcast_ref::<std::io::Error>()?;
    match error.kind() {
        std::io::ErrorKind::ConnectionRefused => {
            return Some(Refusal::Absent("nothing listens at"));
        }
        std::io::ErrorKind::PermissionDenied => return Some(Refusal::Untrusted(error.to_string())),
        _ => {}
    }
    // An unknown host has no error kind of its own. An unreachable name server gives another text, and may
    // recover.
    let is_unknown = error.to_string().contains("not known");
    is_unknown.then_some(Refusal::Absent("cannot resolve the host name of"))
}
