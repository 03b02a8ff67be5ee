//! The client of the admin API.

mod ensure;
mod incident;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_client::AdminClient;
use latitude_types::{Error, KeyspaceId, Kind, NodeId, RangeId, Reason, Result, Timestamp};
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use crate::api::client::{Client, IntoRead};
use crate::model::answer::unexpected_reply;
use crate::net::link::{Link, attempt_timeout};
use crate::net::race::race;
use crate::net::transport::Channel;

/// The default time that `init` waits for the other nodes and `audit` waits for the replicas.
const WAIT_DEFAULT: Duration = Duration::from_secs(30);
/// Added to a server-side wait, for the network round trip.
const WAIT_MARGIN: Duration = Duration::from_secs(5);
/// How long a call is retried while all nodes refuse it or its connection. The nodes may have just started.
const STARTUP_GRACE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// A `Hello` that fails only after this time has timed out. An earlier failure is a refusal.
const SILENCE_MIN: Duration = Duration::from_secs(1);

/// A client of the admin API. Get one from [`Client::admin`].
///
/// Every node serves every call, so the client tries nodes in turn until one replies. Admin calls have no
/// operation id. A call that is not safe to repeat goes to another node only if it certainly had no effect.
///
/// While all nodes are silent or overloaded, a call waits for up to the client's timeout.
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
}

/// Whether a call may be retried when its outcome is unknown.
#[derive(Clone, Copy, PartialEq)]
enum Repeat {
    /// The call changes nothing. It also waits for a quorum.
    Read,
    Safe,
    Unsafe,
    /// The call has used up its wait. It goes to another node only if the first one was unreachable.
    Once,
}

impl Admin {
    pub(crate) fn new(client: Client) -> Self {
        Self { client }
    }

    /// Initializes a cluster from the first node that replies and its `--join` list. Waits up to `wait`
    /// (default 30 s) for the other nodes. Safe to repeat.
    pub async fn init(&self, wait: Option<Duration>) -> Result<v1::InitReply> {
        let wait = wait.unwrap_or(WAIT_DEFAULT);
        let request = v1::InitRequest { timeout_ms: to_ms(wait) };
        self.send(Repeat::Safe, wait + WAIT_MARGIN, request, |mut admin, request| {
            Box::pin(async move { admin.init(request).await })
        })
        .await
    }

    /// Returns the status of the first node that replies. For a specific node, use [`Client::status_of`].
    pub async fn status(&self) -> Result<v1::StatusReply> {
        self.read(v1::StatusRequest {}, |mut admin, request| {
            Box::pin(async move { admin.status(request).await })
        })
        .await
    }

    /// Lists the nodes of the cluster, as seen by the node that replies.
    pub async fn nodes(&self) -> Result<Vec<v1::NodeStatus>> {
        let reply = self.read(v1::ListNodesRequest {}, |mut admin, request| {
            Box::pin(async move { admin.list_nodes(request).await })
        });
        Ok(reply.await?.nodes)
    }

    /// Lists the ranges of a keyspace, or of all keyspaces if the name is empty.
    pub async fn ranges(&self, keyspace: &str) -> Result<Vec<v1::RangeStatus>> {
        let request = v1::ListRangesRequest { keyspace: keyspace.to_string() };
        let reply = self.read(request, |mut admin, request| {
            Box::pin(async move { admin.list_ranges(request).await })
        });
        Ok(reply.await?.ranges)
    }

    /// Creates a keyspace. The server uses its defaults for the fields that are not set.
    pub async fn create_keyspace(
        &self,
        request: v1::CreateKeyspaceRequest,
    ) -> Result<v1::KeyspaceStatus> {
        let reply = self.change(Repeat::Unsafe, request, |mut admin, request| {
            Box::pin(async move { admin.create_keyspace(request).await })
        });
        reply.await?.keyspace.ok_or_else(|| unexpected_reply("create_keyspace", true))
    }

    /// Lists all keyspaces.
    pub async fn keyspaces(&self) -> Result<Vec<v1::KeyspaceStatus>> {
        let reply = self.read(v1::ListKeyspacesRequest {}, |mut admin, request| {
            Box::pin(async move { admin.list_keyspaces(request).await })
        });
        Ok(reply.await?.keyspaces)
    }

    /// Permanently deletes a keyspace and all its keys.
    pub async fn drop_keyspace(&self, name: &str) -> Result<KeyspaceId> {
        let request = v1::DropKeyspaceRequest { name: name.to_string() };
        let reply = self.change(Repeat::Unsafe, request, |mut admin, request| {
            Box::pin(async move { admin.drop_keyspace(request).await })
        });
        let dropped = KeyspaceId(reply.await?.keyspace_id);
        self.client.inner.routes.lock().forget_keyspace(name);
        Ok(dropped)
    }

    /// Transfers the leadership of a range to the replica on node `to`.
    pub async fn transfer_leader(&self, range: RangeId, to: NodeId) -> Result<()> {
        let request = v1::TransferLeaderRequest { range_id: range.0, to_node: to.0 };
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.transfer_leader(request).await })
        });
        reply.await.map(drop)
    }

    /// Moves a replica of a range to another node, and waits up to `within` for the move to finish. After
    /// that, the move continues in the background. Safe to repeat.
    pub async fn move_replica(
        &self,
        range: RangeId,
        from: NodeId,
        to: NodeId,
        within: Duration,
    ) -> Result<v1::MoveReplicaReply> {
        let request = v1::MoveReplicaRequest {
            range_id: range.0,
            from_node: from.0,
            to_node: to.0,
            timeout_ms: to_ms(within),
        };
        let reply = self.send(Repeat::Safe, within + WAIT_MARGIN, request, |mut admin, request| {
            Box::pin(async move { admin.move_replica(request).await })
        });
        reply.await
    }

    /// Lists the oldest open transactions, and the ranges that they wait for.
    pub async fn transactions(&self) -> Result<v1::ListTransactionsReply> {
        self.read(v1::ListTransactionsRequest {}, |mut admin, request| {
            Box::pin(async move { admin.list_transactions(request).await })
        })
        .await
    }

    /// Lists the replica moves that are in progress or have recently ended.
    pub async fn moves(&self) -> Result<v1::ListMovesReply> {
        self.read(v1::ListMovesRequest {}, |mut admin, request| {
            Box::pin(async move { admin.list_moves(request).await })
        })
        .await
    }

    /// Cancels the replica move that is in progress for a range.
    pub async fn cancel_move(&self, range: RangeId) -> Result<()> {
        let request = v1::CancelMoveRequest { range_id: range.0 };
        let reply = self.change(Repeat::Unsafe, request, |mut admin, request| {
            Box::pin(async move { admin.cancel_move(request).await })
        });
        reply.await.map(drop)
    }

    /// Splits the range that holds `key`, so that a range starts at `key`. No automatic merge removes that
    /// bound. Safe to repeat.
    pub async fn split_range(
        &self,
        keyspace: &str,
        key: impl AsRef<[u8]>,
    ) -> Result<v1::SplitRangeReply> {
        let request =
            v1::SplitRangeRequest { keyspace: keyspace.into(), key: key.as_ref().to_vec().into() };
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.split_range(request).await })
        });
        reply.await
    }

    /// Merges the small ranges of a keyspace, or one range with the next. It works for a few seconds: repeat it while the
    /// reply has `has_more`.
    pub async fn merge_ranges(
        &self,
        request: v1::MergeRangesRequest,
    ) -> Result<v1::MergeRangesReply> {
        let timeout = self.client.inner.timeout.max(WAIT_DEFAULT + WAIT_MARGIN);
        let reply = self.send(Repeat::Safe, timeout, request, |mut admin, request| {
            Box::pin(async move { admin.merge_ranges(request).await })
        });
        reply.await
    }

    /// Starts to erase deleted data from all stores, and returns at once. With `status_only`, it only reports the progress.
    pub async fn purge(&self, request: v1::PurgeRequest) -> Result<v1::PurgeReply> {
        let timeout = self.client.inner.timeout;
        let reply = self.send(Repeat::Safe, timeout, request, |mut admin, request| {
            Box::pin(async move { admin.purge(request).await })
        });
        reply.await
    }

    /// Returns the moves that the rebalancer would make now, or after nodes join or leave. Changes nothing.
    pub async fn plan(&self, request: v1::PlanRequest) -> Result<v1::PlanReply> {
        self.read(request, |mut admin, request| Box::pin(async move { admin.plan(request).await }))
            .await
    }

    /// Returns the load of nodes and regions, and the `limit` busiest ranges and keys of a keyspace. An empty
    /// name selects all keyspaces.
    pub async fn load(&self, keyspace: &str, limit: u32) -> Result<v1::LoadReply> {
        let request =
            v1::LoadRequest { keyspace: keyspace.to_string(), limit, range_ids: Vec::new() };
        self.read(request, |mut admin, request| Box::pin(async move { admin.load(request).await }))
            .await
    }

    /// Predicts the latency of a key's requests from each region, and the failures that stop them.
    pub async fn explain_key(&self, request: v1::ExplainKeyRequest) -> Result<v1::ExplainKeyReply> {
        self.read(request, |mut admin, request| {
            Box::pin(async move { admin.explain_key(request).await })
        })
        .await
    }

    /// Explains the placement of a range's replicas and suggests improvements.
    pub async fn explain_range(&self, range: RangeId) -> Result<v1::ExplainRangeReply> {
        self.read(v1::ExplainRangeRequest { range_id: range.0 }, |mut admin, request| {
            Box::pin(async move { admin.explain_range(request).await })
        })
        .await
    }

    /// Enables the features of the nodes' version, and returns their feature level. A rollback is impossible
    /// afterwards. It fails if a node is unreachable or runs an older version. Safe to repeat.
    pub async fn finish_upgrade(&self) -> Result<u32> {
        let reply = self.change(Repeat::Safe, v1::FinishUpgradeRequest {}, |mut admin, request| {
            Box::pin(async move { admin.finish_upgrade(request).await })
        });
        Ok(reply.await?.feature_level)
    }

    /// Pauses or resumes the rebalancer. Replicas move off decommissioning nodes even while it is paused.
    pub async fn pause_rebalancer(&self, paused: bool) -> Result<()> {
        let request = v1::SetRebalancerRequest { paused };
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.set_rebalancer(request).await })
        });
        reply.await.map(drop)
    }

    /// Changes the state of a node. Safe to repeat.
    ///
    /// - [`Leaving`](v1::NodeState::Leaving) decommissions the node.
    /// - [`Up`](v1::NodeState::Up) cancels the decommissioning.
    /// - [`Gone`](v1::NodeState::Gone) declares the node and its store permanently lost.
    pub async fn set_node(&self, node: NodeId, wanted: v1::NodeState) -> Result<v1::NodeStatus> {
        let request = v1::SetNodeRequest { node: node.0, wanted: wanted as i32 };
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.set_node(request).await })
        });
        reply.await?.node.ok_or_else(|| unexpected_reply("set_node", true))
    }

    /// Creates, changes or removes a user. Returns the updated user, or `None` if it was removed.
    pub async fn set_user(
        &self,
        name: &str,
        change: v1::set_user_request::Change,
        roles: &[String],
    ) -> Result<Option<v1::User>> {
        let (name, roles) = (name.to_string(), roles.to_vec());
        let request =
            v1::SetUserRequest { name, change: change as i32, roles, ..Default::default() };
        Ok(self.change_user(request).await?.user)
    }

    /// Like [`Admin::set_user`], but can also set the password, tokens and rate limits. A new token appears
    /// only in this reply and cannot be retrieved later.
    pub async fn change_user(&self, request: v1::SetUserRequest) -> Result<v1::SetUserReply> {
        let reply = self.change(Repeat::Unsafe, request, |mut admin, request| {
            Box::pin(async move { admin.set_user(request).await })
        });
        reply.await
    }

    /// Creates a role. With `replace`, overwrites an existing role, which affects all its users.
    pub async fn create_role(&self, role: v1::RoleGrant, replace: bool) -> Result<()> {
        let request = v1::SetRoleRequest { role: Some(role), remove: false, replace };
        self.change_role(request).await.map(drop)
    }

    /// Removes a role and revokes it from all users.
    pub async fn drop_role(&self, name: &str) -> Result<()> {
        let role = v1::RoleGrant { name: name.to_string(), ..v1::RoleGrant::default() };
        let request = v1::SetRoleRequest { role: Some(role), remove: true, replace: false };
        self.change_role(request).await.map(drop)
    }

    /// Like [`Admin::create_role`] and [`Admin::drop_role`], but the reply names the nodes that may still grant the
    /// old rights.
    pub async fn change_role(&self, request: v1::SetRoleRequest) -> Result<v1::SetRoleReply> {
        let reply = self.change(Repeat::Unsafe, request, |mut admin, request| {
            Box::pin(async move { admin.set_role(request).await })
        });
        reply.await
    }

    /// Lists all users and roles.
    pub async fn users(&self) -> Result<v1::ListUsersReply> {
        self.read(v1::ListUsersRequest {}, |mut admin, request| {
            Box::pin(async move { admin.list_users(request).await })
        })
        .await
    }

    /// Returns the current settings and range bounds of all keyspaces. It needs a quorum of the meta range.
    pub async fn export_keyspaces(&self) -> Result<Vec<v1::ExportedKeyspace>> {
        let reply = self.read(v1::ExportKeyspacesRequest::default(), |mut admin, request| {
            Box::pin(async move { admin.export_keyspaces(request).await })
        });
        Ok(reply.await?.keyspaces)
    }

    /// Returns the commit timestamp of one instant during the call, for these keyspace ids. `None` below feature level 10.
    #[doc(hidden)]
    pub async fn cut(&self, keyspaces: Vec<u32>) -> Result<Option<Timestamp>> {
        let request = v1::ExportKeyspacesRequest { check: None, cut: keyspaces };
        let reply = self.read(request, |mut admin, request| {
            Box::pin(async move { admin.export_keyspaces(request).await })
        });
        Ok(Some(Timestamp(reply.await?.cut_time)).filter(|time| *time != Timestamp::ZERO))
    }

    /// Fails if a keyspace with these settings could not be created, unless the only reason is that it exists.
    #[doc(hidden)]
    pub async fn check_keyspace(&self, settings: v1::CreateKeyspaceRequest) -> Result<()> {
        let request = v1::ExportKeyspacesRequest { check: Some(settings), cut: Vec::new() };
        let reply = self.read(request, |mut admin, request| {
            Box::pin(async move { admin.export_keyspaces(request).await })
        });
        reply.await.map(drop)
    }

    /// Lists the unfolded local writes at each node that the serving node can reach.
    #[doc(hidden)]
    pub async fn deltas(&self) -> Result<Vec<v1::ListDeltasReply>> {
        let request = v1::ListDeltasRequest { keyspace: String::new(), all_nodes: true };
        let reply = self.read(request, |mut admin, request| {
            Box::pin(async move { admin.list_deltas(request).await })
        });
        let mut own = reply.await?;
        let mut replies = std::mem::take(&mut own.others);
        replies.push(own);
        Ok(replies)
    }

    /// Records the progress of a backup. The cluster then reports its age, and keeps the deletions that it needs.
    pub async fn record_backup(&self, request: v1::RecordBackupRequest) -> Result<()> {
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.record_backup(request).await })
        });
        reply.await.map(drop)
    }

    /// Removes the record of a backup. Returns whether there was one.
    pub async fn forget_backup(&self, place: &str) -> Result<bool> {
        let request = v1::ForgetBackupRequest { place: place.into() };
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.forget_backup(request).await })
        });
        Ok(reply.await?.found)
    }

    /// Returns all roles and users, with the hashes of their passwords and tokens.
    pub async fn export_users(&self) -> Result<v1::Accounts> {
        self.read(v1::ExportUsersRequest {}, |mut admin, request| {
            Box::pin(async move { admin.export_users(request).await })
        })
        .await
    }

    /// Creates exported roles and users. Returns the names of the users that exist with other settings, which stay
    /// as they are. It fails if a role exists with other rights. Safe to repeat.
    pub async fn import_users(&self, accounts: v1::Accounts) -> Result<Vec<String>> {
        let reply = self.change(Repeat::Safe, accounts, |mut admin, request| {
            Box::pin(async move { admin.import_users(request).await })
        });
        Ok(reply.await?.kept)
    }

    /// Changes the settings of a keyspace. Fields that are not set keep their values. Replicas move
    /// automatically to match a new placement.
    pub async fn alter_keyspace(
        &self,
        request: v1::AlterKeyspaceRequest,
    ) -> Result<v1::KeyspaceStatus> {
        let name = request.name.clone();
        let reply = self.change(Repeat::Safe, request, |mut admin, request| {
            Box::pin(async move { admin.alter_keyspace(request).await })
        });
        let altered =
            reply.await?.keyspace.ok_or_else(|| unexpected_reply("alter_keyspace", true))?;
        self.client.inner.routes.lock().forget_keyspace(&name);
        Ok(altered)
    }

    /// Gives a key prefix a home region. Its replicas then move there: [`Admin::homes`] shows when they have
    /// arrived. Safe to repeat.
    pub async fn set_home(&self, keyspace: &str, home: v1::Home) -> Result<()> {
        self.change_home(keyspace, home, false).await.map(drop)
    }

    /// Removes the home of exactly this prefix, and returns whether it had one. Its keys stay.
    pub async fn remove_home(&self, keyspace: &str, prefix: impl AsRef<[u8]>) -> Result<bool> {
        let home = v1::Home { prefix: prefix.as_ref().to_vec().into(), ..v1::Home::default() };
        self.change_home(keyspace, home, true).await
    }

    async fn change_home(&self, keyspace: &str, home: v1::Home, remove: bool) -> Result<bool> {
        let request = v1::SetHomeRequest { keyspace: keyspace.into(), home: Some(home), remove };
        // The node waits for splits.
        let timeout = self.client.inner.timeout.max(WAIT_DEFAULT + WAIT_MARGIN);
        let reply = self.send(Repeat::Safe, timeout, request, |mut admin, request| {
            Box::pin(async move { admin.set_home(request).await })
        });
        Ok(reply.await?.changed)
    }

    /// Lists the homes of a keyspace, ordered by prefix.
    pub async fn homes(&self, keyspace: &str) -> Result<Vec<v1::HomeStatus>> {
        let request = v1::ListHomesRequest { keyspace: keyspace.into() };
        let reply = self.read(request, |mut admin, request| {
            Box::pin(async move { admin.list_homes(request).await })
        });
        Ok(reply.await?.homes)
    }

    /// Compares the data of a range's replicas at the same log index. Waits up to `wait` (default 30 s) for
    /// them. The reply lists the replicas that were not compared in time; they do not cause an error.
    pub async fn audit(&self, range: RangeId, wait: Option<Duration>) -> Result<v1::AuditReply> {
        let wait = wait.unwrap_or(WAIT_DEFAULT);
        let request = v1::AuditRequest { range_id: range.0, timeout_ms: to_ms(wait) };
        let reply = self.send(Repeat::Safe, wait + WAIT_MARGIN, request, |mut admin, request| {
            Box::pin(async move { admin.audit(request).await })
        });
        reply.await.map_err(IntoRead::into_read)
    }

    /// Audits a range that [`Admin::ranges`] has listed. If it has merged since, audits the range that now has its first key.
    pub async fn audit_listed(
        &self,
        listed: &v1::RangeStatus,
        wait: Option<Duration>,
    ) -> Result<v1::AuditReply> {
        let mut range = listed.range_id;
        loop {
            let found = self.audit(RangeId(range), wait).await;
            if !found.as_ref().is_err_and(|error| error.reason == Reason::ArgumentInvalid) {
                return found;
            }
            let ranges = self.ranges(&listed.keyspace).await?.into_iter();
            let current = ranges.filter(|current| current.start <= listed.start);
            match current.max_by(|one, other| one.start.cmp(&other.start)) {
                Some(current) if current.range_id != range => range = current.range_id,
                _ => return found,
            }
        }
    }

    /// Seals an origin: `node` stops accepting local (causal and eventual) writes for `range`.
    ///
    /// Waits up to `within` until the node has stopped and all writes that it accepted are in the Raft log.
    /// After a timeout, sealing continues in the background. Safe to repeat.
    pub async fn seal(
        &self,
        range: RangeId,
        node: NodeId,
        within: Duration,
    ) -> Result<v1::OriginStatus> {
        self.set_origin(range, node, v1::OriginState::Sealed, within).await
    }

    /// Lets a sealed node accept local writes for `range` again. Waits up to `within` for the change.
    pub async fn admit(
        &self,
        range: RangeId,
        node: NodeId,
        within: Duration,
    ) -> Result<v1::OriginStatus> {
        self.set_origin(range, node, v1::OriginState::Active, within).await
    }

    async fn set_origin(
        &self,
        range: RangeId,
        node: NodeId,
        wanted: v1::OriginState,
        within: Duration,
    ) -> Result<v1::OriginStatus> {
        let timeout_ms = within.as_millis().clamp(1, u128::from(u32::MAX)) as u32;
        let wanted = wanted as i32;
        let request = v1::SetOriginRequest { range_id: range.0, node: node.0, wanted, timeout_ms };
        let timeout = within + WAIT_MARGIN;
        let reply = self.send(Repeat::Once, timeout, request, |mut admin, request| {
            Box::pin(async move { admin.set_origin(request).await })
        });
        reply.await?.origin.ok_or_else(|| unexpected_reply("set_origin", true))
    }

    async fn read<R: Clone, T>(&self, request: R, call: impl Method<R, T>) -> Result<T> {
        let reply = self.send(Repeat::Read, self.client.inner.timeout, request, call).await;
        reply.map_err(IntoRead::into_read)
    }

    async fn change<R: Clone, T>(
        &self,
        repeat: Repeat,
        request: R,
        call: impl Method<R, T>,
    ) -> Result<T> {
        self.send(repeat, self.client.inner.timeout, request, call).await
    }

    /// Sends a call. It retries for `timeout` after overload, and briefly while no node is available.
    async fn send<R: Clone, T>(
        &self,
        repeat: Repeat,
        timeout: Duration,
        request: R,
        call: impl Method<R, T>,
    ) -> Result<T> {
        let (began, mut backoff) = (Instant::now(), RETRY_INTERVAL);
        loop {
            let left = timeout.saturating_sub(began.elapsed());
            let error = match self.send_to_each(repeat, timeout, left, request.clone(), &call).await
            {
                Err(error) if repeat == Repeat::Read || !error.may_have_applied() => error,
                result => return result,
            };
            let is_passing = error.reason == Reason::TooManyRequests
                || error.reason == Reason::NoQuorum && repeat == Repeat::Read;
            if is_passing {
                let pause = self.client.inner.jittered(backoff, BACKOFF_MAX)
                    + error.retry_after.unwrap_or_default();
                if began.elapsed() + pause >= timeout {
                    return Err(error);
                }
                backoff = backoff.saturating_mul(2);
                sleep(pause).await;
            } else if error.kind() == Kind::Unavailable && began.elapsed() < STARTUP_GRACE {
                sleep(RETRY_INTERVAL).await;
            } else {
                return Err(error);
            }
        }
    }

    /// Tries each node once, always choosing the first that replies to `Hello`. The outcome of the call is
    /// then unknown only if the connection broke during the call. It waits up to `patience` for the first node.
    async fn send_to_each<R: Clone, T>(
        &self,
        repeat: Repeat,
        timeout: Duration,
        mut patience: Duration,
        request: R,
        call: &impl Method<R, T>,
    ) -> Result<T> {
        let mut last: Option<Error> = None;
        let mut links = self.client.inner.candidate_links()?;
        while !links.is_empty() {
            // Once a node has replied, a dead one must not delay its error or the next round.
            let link = match greet(&links, std::mem::take(&mut patience)).await {
                Ok(number) => links.remove(number),
                Err(error) => return Err(last.unwrap_or(error)),
            };
            let error = match link.unary(timeout, call(link.admin(), request.clone())).await {
                Ok(reply) => return Ok(reply),
                Err(error) => error,
            };
            let elsewhere = match repeat {
                Repeat::Read | Repeat::Safe => true,
                Repeat::Unsafe => !error.may_have_applied(),
                Repeat::Once => error.reason == Reason::Unreachable,
            };
            if !error.is_retryable() || !elsewhere {
                return Err(error);
            }
            last = Some(error);
        }
        Err(last.unwrap_or_else(|| Error::new(Reason::Unreachable, "no node is available")))
    }
}

/// Returns the index of the first node that replies to `Hello`. While no node replies and one
/// is silent, it tries again for `patience`.
async fn greet(links: &[Arc<Link>], patience: Duration) -> Result<usize> {
    let (began, mut silences) = (Instant::now(), 0);
    loop {
        let (sent_at, left) = (Instant::now(), patience.saturating_sub(began.elapsed()));
        let hellos = links.iter().enumerate().map(|(number, link)| async move {
            let limit = attempt_timeout(link, silences).min(left).max(attempt_timeout(link, 0));
            link.hello(limit).await.map(|_| number)
        });
        let failures = match race(hellos.collect()).await {
            Ok(greeted) => return Ok(greeted),
            Err(failures) => failures,
        };
        // The reply of a node explains more than a failed connection.
        let error = failures.into_iter().min_by_key(|error| error.reason == Reason::Unreachable);
        let error = error.expect("at least one node was tried");
        let is_silent = error.reason == Reason::Unreachable && sent_at.elapsed() >= SILENCE_MIN;
        if !is_silent || began.elapsed() >= patience {
            return Err(error.into_read());
        }
        silences += 1;
    }
}

/// Converts to milliseconds, at least 1: on the wire, 0 selects the default.
fn to_ms(wait: Duration) -> u32 {
    wait.as_millis().clamp(1, u128::from(u32::MAX)) as u32
}

/// One method of the admin API.
trait Method<R, T>:
    Fn(AdminClient<Channel>, R) -> BoxFuture<'static, Result<Response<T>, Status>> + Send + Sync
{
}

impl<R, T, F> Method<R, T> for F where
    F: Fn(AdminClient<Channel>, R) -> BoxFuture<'static, Result<Response<T>, Status>> + Send + Sync
{
}
