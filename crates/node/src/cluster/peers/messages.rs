//! The requests that a node sends to a peer over the multiplexed stream, one method for each message kind.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use latitude_consensus::{Class, Transport, TransportError};
use latitude_placement::slowness::Speed;
use latitude_rpc::pb::{peer as pb, v1};
use latitude_types::{NodeId, RangeId, ReplicaId, Timestamp};
use prost::Message as _;
use tokio::time::Instant;

use super::link::Lane;
use super::ping::{Padded, Ping, Pong, Suspects};
use super::{Peers, STORE_REMOVED};
use crate::host::distances::NEAR;

impl Peers {
    /// Pings a node, and records its round trip, its clock offset and the peers that it suspects.
    pub(crate) async fn ping(
        &self,
        node: NodeId,
        pace: Option<Speed>,
    ) -> Result<(), TransportError> {
        let sent = Instant::now();
        let sent_us = self.inner.host.clock.hybrid().physical_us();
        let to = ReplicaId { node, ..ReplicaId::default() };
        let newest = Timestamp(self.inner.newest_commit.load(Ordering::Relaxed));
        let newest_commit = (newest > self.state(node).newest_commit).then_some(newest);
        let (kind, body) = (pb::MessageKind::Ping, Ping { newest_commit, pace }.encode());
        let body = self.queue(kind, to, RangeId(0), Class::Heartbeat, body).await?;
        let received = Instant::now();
        self.prepare_forwarding(node);
        self.prepare_appends(node);
        self.update_round_trip(node, |state| state.observe_ping(sent, received));
        self.update_state(node, |state| {
            state.pings_since_request = state.pings_since_request.saturating_add(1);
            state.newest_commit = state.newest_commit.max(newest_commit.unwrap_or_default());
        });
        if let Some(pong) = Pong::decode(&body) {
            let received_us = self.inner.host.clock.hybrid().physical_us();
            self.inner.offsets.lock().observe_round_trip(
                node,
                sent_us,
                pong.physical_us,
                received_us,
            );
            self.update_state(node, |state| state.declines_leaders = pong.declines_leaders);
            self.on_suspects(node, pong.suspects.into_iter().collect());
        }
        Ok(())
    }

    /// Sends this node's suspects to a peer. If that fails, the reply to the peer's next ping has them.
    pub(crate) fn push_suspects(&self, node: NodeId, suspects: &BTreeSet<NodeId>) {
        let to = ReplicaId { node, ..ReplicaId::default() };
        let body = Suspects(suspects.clone()).encode();
        drop(self.queue(pb::MessageKind::Ping, to, RangeId(0), Class::Heartbeat, body));
    }

    fn on_suspects(&self, node: NodeId, suspects: BTreeSet<NodeId>) {
        let mut silences = self.silences();
        if silences.reported_by(node) != suspects {
            silences.report(node, suspects);
            self.inner.new_evidence.notify_one();
        }
    }

    /// Opens both Raft lanes to a distant peer, unless they are open. Otherwise an election, or the new leader's first
    /// large append, would wait for new connections. A detour opens its own lanes, within the relay's budget.
    fn prepare_appends(&self, node: NodeId) {
        let state = self.state(node);
        if state.is_detoured() || state.distance.get().is_none_or(|distance| distance <= NEAR) {
            return;
        }
        for class in [Class::Raft, Class::LargeAppends] {
            if self.last_progress(node, class).is_none() {
                drop(self.open_lane(node, Lane::Class(class)));
            }
        }
    }

    /// Records the pace and the newest commit in a peer's ping, and returns the reply.
    pub(crate) fn on_ping(&self, node: NodeId, body: &[u8], declines_leaders: bool) -> Bytes {
        if let Some(Suspects(suspects)) = Suspects::decode(body) {
            self.on_suspects(node, suspects);
            return Bytes::new();
        }
        if let Some(padded) = Padded::decode(body) {
            if padded == Padded::Tunnelled {
                self.on_peer_loses_packets(node);
            }
            return Bytes::copy_from_slice(body);
        }
        let physical_us = self.inner.host.clock.hybrid().physical_us();
        let Some(Ping { newest_commit, pace }) = Ping::decode(body) else {
            return Pong { physical_us, ..Pong::default() }.encode();
        };
        let newest_commit = newest_commit.unwrap_or_default();
        self.raise_newest_commit(newest_commit);
        self.update_state(node, |state| {
            state.pace = pace.map(|pace| (Instant::now(), pace));
            state.newest_commit = state.newest_commit.max(newest_commit);
        });
        let suspects = self.silences().reported_by(self.own()).into_iter().collect();
        Pong { physical_us, suspects, declines_leaders }.encode()
    }

    /// Requests a closed timestamp from a range's leader. The timestamp is not earlier than this request.
    pub(crate) async fn close(
        &self,
        leader: NodeId,
        range: RangeId,
        request: pb::CloseRequest,
    ) -> Result<pb::Closed, TransportError> {
        let to = ReplicaId { node: leader, ..ReplicaId::default() };
        let (kind, body) = (pb::MessageKind::Close, request.encode_to_vec().into());
        let body = self.queue(kind, to, range, Class::Heartbeat, body).await?;
        pb::Closed::decode(body).map_err(|error| TransportError(format!("{leader}: {error}")))
    }

    /// Sends a step of a merge to a node.
    pub(crate) fn merge(
        &self,
        node: NodeId,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        self.queue(pb::MessageKind::Merge, to, RangeId(0), Class::Heartbeat, message)
    }

    /// Asks a node whether its voters of some ranges are idle. The call is queued before the future is polled.
    pub(crate) fn ask_idle(
        &self,
        node: NodeId,
        questions: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        self.queue(pb::MessageKind::Idle, to, RangeId(0), Class::Stream, questions)
    }

    /// Requests the next stretch of a stream of local writes. Pulls are sent in the order of these calls.
    pub(crate) fn pull(
        &self,
        via: NodeId,
        pull: &pb::Pull,
    ) -> BoxFuture<'static, Result<pb::Stretch, TransportError>> {
        // A pull acknowledges the earlier stretches.
        if self.inner.host.is_store_removed() {
            return futures::future::err(TransportError(STORE_REMOVED.into())).boxed();
        }
        let to = ReplicaId { node: via, ..ReplicaId::default() };
        let body = pull.encode_to_vec().into();
        let reply = self.queue(pb::MessageKind::Pull, to, RangeId(0), Class::Stream, body);
        async move {
            let body = reply.await?;
            pb::Stretch::decode(body).map_err(|error| TransportError(format!("{via}: {error}")))
        }
        .boxed()
    }

    /// Sends a message of the watches. It is queued before the future is polled.
    pub(crate) fn changes(
        &self,
        node: NodeId,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        self.queue(pb::MessageKind::Changes, to, RangeId(0), Class::Stream, body)
    }

    /// Sends a call of a cut. It is queued before the future is polled.
    pub(crate) fn cut(
        &self,
        node: NodeId,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        self.queue(pb::MessageKind::Cut, to, RangeId(0), Class::Heartbeat, body)
    }

    /// Sends a call for the page of a 0.6.0 node.
    pub(crate) async fn page(&self, node: NodeId, body: Bytes) -> Result<Bytes, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        self.queue(pb::MessageKind::Page, to, RangeId(0), Class::Stream, body).await
    }

    /// Makes an origin reply to this node's pulls immediately.
    pub(crate) async fn nudge(&self, origin: NodeId, number: u64) -> Result<(), TransportError> {
        let to = ReplicaId { node: origin, ..ReplicaId::default() };
        let body = pb::Nudge { number }.encode_to_vec().into();
        let kind = pb::MessageKind::Nudge;
        self.queue(kind, to, RangeId(0), Class::Heartbeat, body).await.map(drop)
    }

    /// Starts an audit on a range's leader, or requests a node's result of one.
    pub(crate) async fn audit(
        &self,
        node: NodeId,
        range: RangeId,
        request: pb::AuditQuestion,
    ) -> Result<pb::AuditAnswer, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        let (kind, body) = (pb::MessageKind::Audit, request.encode_to_vec().into());
        let body = self.queue(kind, to, range, Class::Heartbeat, body).await?;
        pb::AuditAnswer::decode(body).map_err(|error| TransportError(format!("{node}: {error}")))
    }

    /// Requests the status of a replica.
    pub(crate) async fn member_status(
        &self,
        replica: ReplicaId,
        range: RangeId,
        question: pb::MemberQuestion,
    ) -> Result<pb::MemberAnswer, TransportError> {
        let (kind, body) = (pb::MessageKind::Member, question.encode_to_vec().into());
        let body = self.queue(kind, replica, range, Class::Heartbeat, body).await?;
        pb::MemberAnswer::decode(body)
            .map_err(|error| TransportError(format!("{}: {error}", replica.node)))
    }

    /// Requests how far a node's store follows the directory.
    pub(crate) async fn reconciled(&self, node: NodeId) -> Result<pb::Reconciled, TransportError> {
        let (kind, to) = (pb::MessageKind::Reconciled, ReplicaId { node, ..ReplicaId::default() });
        let body = self.queue(kind, to, RangeId(0), Class::Heartbeat, Bytes::new()).await?;
        pb::Reconciled::decode(body).map_err(|error| TransportError(format!("{node}: {error}")))
    }

    /// Requests a node's load report.
    pub(crate) async fn load(
        &self,
        node: NodeId,
        request: pb::LoadRequest,
    ) -> Result<pb::LoadAnswer, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        let (kind, body) = (pb::MessageKind::Load, request.encode_to_vec().into());
        let body = self.queue(kind, to, RangeId(0), Class::Heartbeat, body).await?;
        pb::LoadAnswer::decode(body).map_err(|error| TransportError(format!("{node}: {error}")))
    }

    /// Requests a node's health report.
    pub(crate) async fn health(
        &self,
        node: NodeId,
        request: pb::HealthRequest,
    ) -> Result<pb::HealthReport, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        let (kind, body) = (pb::MessageKind::Health, request.encode_to_vec().into());
        let body = self.queue(kind, to, RangeId(0), Class::Heartbeat, body).await?;
        pb::HealthReport::decode(body).map_err(|error| TransportError(format!("{node}: {error}")))
    }

    /// Requests a node's recent result for the health of the whole cluster.
    pub(crate) async fn survey(&self, node: NodeId) -> Result<v1::ClusterHealth, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        let kind = pb::MessageKind::Survey;
        let body = self.queue(kind, to, RangeId(0), Class::Heartbeat, Bytes::new()).await?;
        v1::ClusterHealth::decode(body).map_err(|error| TransportError(format!("{node}: {error}")))
    }

    /// Sends a message about the folds of a range.
    pub(crate) async fn fold(
        &self,
        node: NodeId,
        range: RangeId,
        body: Bytes,
    ) -> Result<Bytes, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        self.queue(pb::MessageKind::Fold, to, range, Class::Heartbeat, body).await
    }

    /// Requests tokens from the home node of a rate limit.
    pub(crate) async fn tokens(
        &self,
        node: NodeId,
        fetch: pb::TokenFetch,
    ) -> Result<pb::TokenGrant, TransportError> {
        let to = ReplicaId { node, ..ReplicaId::default() };
        let (kind, body) = (pb::MessageKind::Tokens, fetch.encode_to_vec().into());
        let body = self.queue(kind, to, RangeId(0), Class::Heartbeat, body).await?;
        pb::TokenGrant::decode(body).map_err(|error| TransportError(format!("{node}: {error}")))
    }
}

impl Transport for Peers {
    fn compresses_snapshots(&self, range: RangeId) -> bool {
        let directory = self.inner.catalog.current();
        directory.range(range).is_some_and(|range| directory.compresses(range.keyspace))
    }

    fn call(
        &self,
        to: ReplicaId,
        range: RangeId,
        class: Class,
        body: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        // A leader or candidate counts its own store toward the quorum.
        if self.inner.host.is_store_removed() {
            return futures::future::err(TransportError(STORE_REMOVED.into())).boxed();
        }
        self.queue(pb::MessageKind::Unspecified, to, range, class, body)
    }

    fn backlog(&self, node: NodeId, class: Class) -> usize {
        self.backlog_in(node, Lane::Class(class))
    }

    fn is_in_other_region(&self, node: NodeId) -> bool {
        let directory = self.inner.catalog.current();
        directory.node(node).is_some_and(|node| node.region != self.inner.host.config.region)
    }

    fn is_near(&self, node: NodeId) -> bool {
        self.state(node).round_trip.is_some_and(|round_trip| round_trip <= NEAR)
    }

    fn last_progress(&self, node: NodeId, class: Class) -> Option<Instant> {
        self.inner.links.lock().get(&(node, Lane::Class(class)))?.last_progress()
    }
}
