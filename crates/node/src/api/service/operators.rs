//! The calls of operators.

use std::fmt::Debug;
use std::time::Duration;

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_server::Admin;
use latitude_types::RangeId;
use tonic::{Request, Response, Status};

use super::{Services, principal, status};
use crate::admin::{
    self, audit, deltas, explain, forward, keyspaces, moves, nodes, origins, ranges, rebalancer,
};
use crate::auth::access_log;
use crate::cluster::status;
use crate::control::bootstrap;
use crate::kv::quorum;

/// The arguments of a call that changes the cluster, once they are in the access log.
fn logged<T: Debug>(request: Request<T>) -> Result<T, Status> {
    access_log::change(&principal(&request)?, request.get_ref());
    Ok(request.into_inner())
}

impl Services {
    /// Refuses a change of the directory at once if the meta range is known to have no quorum.
    fn check_meta_quorum(&self) -> Result<(), Status> {
        let directory = self.shared.catalog.current();
        let meta = directory.range(RangeId::META);
        let missing = meta.and_then(|meta| quorum::missing_by_record(&self.shared, meta));
        missing.map_or(Ok(()), |error| Err(status(error)))
    }
}

#[tonic::async_trait]
impl Admin for Services {
    async fn init(
        &self,
        request: Request<v1::InitRequest>,
    ) -> Result<Response<v1::InitReply>, Status> {
        let patience = match request.into_inner().timeout_ms {
            0 => Duration::from_secs(30),
            ms => Duration::from_millis(u64::from(ms)),
        };
        bootstrap::init(&self.shared, patience).await.map(Response::new).map_err(status)
    }

    async fn status(
        &self,
        _request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        Ok(Response::new(admin::status::status(&self.shared).await))
    }

    async fn list_nodes(
        &self,
        _request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesReply>, Status> {
        self.shared.begun().await;
        self.shared.node().map_err(status)?;
        Ok(Response::new(v1::ListNodesReply { nodes: status::node_statuses(&self.shared) }))
    }

    async fn list_deltas(
        &self,
        request: Request<v1::ListDeltasRequest>,
    ) -> Result<Response<v1::ListDeltasReply>, Status> {
        let reply = deltas::list(&self.shared, &request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_origins(
        &self,
        request: Request<v1::ListOriginsRequest>,
    ) -> Result<Response<v1::ListOriginsReply>, Status> {
        origins::list(&self.shared, &request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn set_origin(
        &self,
        request: Request<v1::SetOriginRequest>,
    ) -> Result<Response<v1::SetOriginReply>, Status> {
        let passed_on = forward::is_passed_on(&request);
        let reply = origins::set(&self.shared, logged(request)?, passed_on).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_ranges(
        &self,
        request: Request<v1::ListRangesRequest>,
    ) -> Result<Response<v1::ListRangesReply>, Status> {
        self.shared.begun().await;
        let passed_on = forward::is_passed_on(&request);
        let reply = ranges::list(&self.shared, request.into_inner(), passed_on).await;
        reply.map(Response::new).map_err(status)
    }

    async fn create_keyspace(
        &self,
        request: Request<v1::CreateKeyspaceRequest>,
    ) -> Result<Response<v1::CreateKeyspaceReply>, Status> {
        self.check_meta_quorum()?;
        self.shared.begun().await;
        keyspaces::create_keyspace(&self.shared, logged(request)?)
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn list_keyspaces(
        &self,
        _request: Request<v1::ListKeyspacesRequest>,
    ) -> Result<Response<v1::ListKeyspacesReply>, Status> {
        self.shared.begun().await;
        keyspaces::list_keyspaces(&self.shared).map(Response::new).map_err(status)
    }

    async fn drop_keyspace(
        &self,
        request: Request<v1::DropKeyspaceRequest>,
    ) -> Result<Response<v1::DropKeyspaceReply>, Status> {
        self.check_meta_quorum()?;
        keyspaces::drop_keyspace(&self.shared, logged(request)?)
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn audit(
        &self,
        request: Request<v1::AuditRequest>,
    ) -> Result<Response<v1::AuditReply>, Status> {
        audit::run(&self.shared, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::MoveReplicaReply>, Status> {
        let reply = moves::move_replica(&self.shared, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_moves(
        &self,
        request: Request<v1::ListMovesRequest>,
    ) -> Result<Response<v1::ListMovesReply>, Status> {
        let passed_on = forward::is_passed_on(&request);
        moves::list(&self.shared, passed_on).await.map(Response::new).map_err(status)
    }

    async fn split_range(
        &self,
        request: Request<v1::SplitRangeRequest>,
    ) -> Result<Response<v1::SplitRangeReply>, Status> {
        let passed_on = forward::is_passed_on(&request);
        let reply = ranges::split_range(&self.shared, &logged(request)?, passed_on).await;
        reply.map(Response::new).map_err(status)
    }

    async fn cancel_move(
        &self,
        request: Request<v1::CancelMoveRequest>,
    ) -> Result<Response<v1::CancelMoveReply>, Status> {
        let reply = moves::cancel(&self.shared, &logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn plan(
        &self,
        request: Request<v1::PlanRequest>,
    ) -> Result<Response<v1::PlanReply>, Status> {
        let reply = rebalancer::answer(&self.shared, &request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn load(
        &self,
        request: Request<v1::LoadRequest>,
    ) -> Result<Response<v1::LoadReply>, Status> {
        let reply =
            admin::load::answer(&self.shared, &principal(&request)?, request.get_ref()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn explain_range(
        &self,
        request: Request<v1::ExplainRangeRequest>,
    ) -> Result<Response<v1::ExplainRangeReply>, Status> {
        let reply = explain::explain(&self.shared, RangeId(request.get_ref().range_id)).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_rebalancer(
        &self,
        request: Request<v1::SetRebalancerRequest>,
    ) -> Result<Response<v1::SetRebalancerReply>, Status> {
        self.check_meta_quorum()?;
        let reply = rebalancer::set_rebalancer(&self.shared, &logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_node(
        &self,
        request: Request<v1::SetNodeRequest>,
    ) -> Result<Response<v1::SetNodeReply>, Status> {
        let reply = nodes::set_node(&self.shared, &logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn alter_keyspace(
        &self,
        request: Request<v1::AlterKeyspaceRequest>,
    ) -> Result<Response<v1::AlterKeyspaceReply>, Status> {
        self.check_meta_quorum()?;
        let reply = keyspaces::alter_keyspace(&self.shared, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_user(
        &self,
        request: Request<v1::SetUserRequest>,
    ) -> Result<Response<v1::SetUserReply>, Status> {
        self.check_meta_quorum()?;
        let mut shown = request.get_ref().clone();
        shown.password =
            shown.password.map(|new| if new.is_empty() { new } else { "(hidden)".into() });
        // A token may stand in the place of its id, by mistake.
        shown.revoke_tokens.iter_mut().for_each(|id| id.truncate(id.floor_char_boundary(8)));
        access_log::change(&principal(&request)?, &shown);
        let reply = admin::users::set_user(&self.shared, request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_role(
        &self,
        request: Request<v1::SetRoleRequest>,
    ) -> Result<Response<v1::SetRoleReply>, Status> {
        self.check_meta_quorum()?;
        let reply = admin::users::set_role(&self.shared, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_users(
        &self,
        _request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersReply>, Status> {
        admin::users::list(&self.shared).await.map(Response::new).map_err(status)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        let passed_on = forward::is_passed_on(&request);
        let reply = ranges::transfer_leader(&self.shared, logged(request)?, passed_on).await;
        reply.map(Response::new).map_err(status)
    }
}
