//! The admin API of the fake cluster. It records each call and fails on demand.

use bytes::Bytes;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_server::Admin;
use tonic::{Request, Response, Status};

use super::{Cluster, NODES, address};

/// The admin service of one node.
pub(crate) struct FakeAdmin {
    pub(crate) node: u32,
    pub(crate) cluster: Cluster,
}

impl FakeAdmin {
    fn record(&self, call: &'static str) -> Result<(), Status> {
        let mut state = self.cluster.state.lock().unwrap();
        state.admin_calls.push((self.node, call));
        match state.admin_failures.get(&self.node) {
            Some(failure) => Err(failure.clone()),
            None => Ok(()),
        }
    }

    fn nodes(&self) -> Vec<v1::NodeStatus> {
        let status = |node| v1::NodeStatus { node, address: address(node), ..Default::default() };
        NODES.map(status).to_vec()
    }
}

#[tonic::async_trait]
impl Admin for FakeAdmin {
    async fn init(
        &self,
        request: Request<v1::InitRequest>,
    ) -> Result<Response<v1::InitReply>, Status> {
        self.record("init")?;
        assert!(request.into_inner().timeout_ms > 0);
        let cluster_id = Bytes::from(vec![9; 16]);
        Ok(Response::new(v1::InitReply { cluster_id, nodes: self.nodes(), created: true }))
    }

    async fn status(
        &self,
        _: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        self.record("status")?;
        Ok(Response::new(v1::StatusReply { node: self.node, ..Default::default() }))
    }

    async fn list_events(
        &self,
        _: Request<v1::ListEventsRequest>,
    ) -> Result<Response<v1::ListEventsReply>, Status> {
        Err(Status::unimplemented("list_events"))
    }

    async fn history(
        &self,
        _: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        Err(Status::unimplemented("history"))
    }

    async fn diagnose(
        &self,
        _: Request<v1::DiagnoseRequest>,
    ) -> Result<Response<v1::DiagnoseReply>, Status> {
        Err(Status::unimplemented("diagnose"))
    }

    async fn configure(
        &self,
        _: Request<v1::ConfigureRequest>,
    ) -> Result<Response<v1::ConfigureReply>, Status> {
        Err(Status::unimplemented("configure"))
    }

    async fn list_nodes(
        &self,
        _: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesReply>, Status> {
        self.record("list_nodes")?;
        Ok(Response::new(v1::ListNodesReply { nodes: self.nodes() }))
    }

    async fn list_ranges(
        &self,
        request: Request<v1::ListRangesRequest>,
    ) -> Result<Response<v1::ListRangesReply>, Status> {
        self.record("list_ranges")?;
        let keyspace = request.into_inner().keyspace;
        let range = v1::RangeStatus { range_id: 7, keyspace, ..Default::default() };
        Ok(Response::new(v1::ListRangesReply { ranges: vec![range] }))
    }

    async fn list_transactions(
        &self,
        _: Request<v1::ListTransactionsRequest>,
    ) -> Result<Response<v1::ListTransactionsReply>, Status> {
        self.record("list_transactions")?;
        Ok(Response::new(v1::ListTransactionsReply::default()))
    }

    async fn list_deltas(
        &self,
        _: Request<v1::ListDeltasRequest>,
    ) -> Result<Response<v1::ListDeltasReply>, Status> {
        self.record("list_deltas")?;
        Ok(Response::new(v1::ListDeltasReply::default()))
    }

    async fn create_keyspace(
        &self,
        request: Request<v1::CreateKeyspaceRequest>,
    ) -> Result<Response<v1::CreateKeyspaceReply>, Status> {
        self.record("create_keyspace")?;
        let name = request.into_inner().name;
        let keyspace = v1::KeyspaceStatus { keyspace_id: 16, name, ..Default::default() };
        Ok(Response::new(v1::CreateKeyspaceReply { keyspace: Some(keyspace) }))
    }

    async fn list_keyspaces(
        &self,
        _: Request<v1::ListKeyspacesRequest>,
    ) -> Result<Response<v1::ListKeyspacesReply>, Status> {
        self.record("list_keyspaces")?;
        Ok(Response::new(v1::ListKeyspacesReply::default()))
    }

    async fn drop_keyspace(
        &self,
        _: Request<v1::DropKeyspaceRequest>,
    ) -> Result<Response<v1::DropKeyspaceReply>, Status> {
        self.record("drop_keyspace")?;
        Ok(Response::new(v1::DropKeyspaceReply { keyspace_id: 16 }))
    }

    async fn set_user(
        &self,
        _: Request<v1::SetUserRequest>,
    ) -> Result<Response<v1::SetUserReply>, Status> {
        self.record("set_user")?;
        Ok(Response::new(v1::SetUserReply::default()))
    }

    async fn set_role(
        &self,
        _: Request<v1::SetRoleRequest>,
    ) -> Result<Response<v1::SetRoleReply>, Status> {
        self.record("set_role")?;
        Ok(Response::new(v1::SetRoleReply::default()))
    }

    async fn list_users(
        &self,
        _: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersReply>, Status> {
        self.record("list_users")?;
        Ok(Response::new(v1::ListUsersReply::default()))
    }

    async fn record_backup(
        &self,
        _: Request<v1::RecordBackupRequest>,
    ) -> Result<Response<v1::RecordBackupReply>, Status> {
        self.record("record_backup")?;
        Ok(Response::new(v1::RecordBackupReply::default()))
    }

    async fn forget_backup(
        &self,
        _: Request<v1::ForgetBackupRequest>,
    ) -> Result<Response<v1::ForgetBackupReply>, Status> {
        self.record("forget_backup")?;
        Ok(Response::new(v1::ForgetBackupReply::default()))
    }

    async fn export_keyspaces(
        &self,
        _: Request<v1::ExportKeyspacesRequest>,
    ) -> Result<Response<v1::ExportKeyspacesReply>, Status> {
        self.record("export_keyspaces")?;
        Ok(Response::new(v1::ExportKeyspacesReply::default()))
    }

    async fn export_users(
        &self,
        _: Request<v1::ExportUsersRequest>,
    ) -> Result<Response<v1::Accounts>, Status> {
        self.record("export_users")?;
        Ok(Response::new(v1::Accounts::default()))
    }

    async fn survey_store(
        &self,
        _: Request<v1::SurveyStoreRequest>,
    ) -> Result<Response<v1::SurveyStoreReply>, Status> {
        self.record("survey_store")?;
        Ok(Response::new(v1::SurveyStoreReply::default()))
    }

    async fn apply_recovery(
        &self,
        _: Request<v1::ApplyRecoveryRequest>,
    ) -> Result<Response<v1::ApplyRecoveryReply>, Status> {
        self.record("apply_recovery")?;
        Ok(Response::new(v1::ApplyRecoveryReply {}))
    }

    async fn import_users(
        &self,
        _: Request<v1::Accounts>,
    ) -> Result<Response<v1::ImportUsersReply>, Status> {
        self.record("import_users")?;
        Ok(Response::new(v1::ImportUsersReply::default()))
    }

    async fn audit(
        &self,
        request: Request<v1::AuditRequest>,
    ) -> Result<Response<v1::AuditReply>, Status> {
        self.record("audit")?;
        let v1::AuditRequest { range_id, timeout_ms } = request.into_inner();
        assert!(timeout_ms > 0);
        Ok(Response::new(v1::AuditReply { range_id, ..Default::default() }))
    }

    async fn list_origins(
        &self,
        _: Request<v1::ListOriginsRequest>,
    ) -> Result<Response<v1::ListOriginsReply>, Status> {
        self.record("list_origins")?;
        Ok(Response::new(v1::ListOriginsReply::default()))
    }

    async fn set_origin(
        &self,
        _: Request<v1::SetOriginRequest>,
    ) -> Result<Response<v1::SetOriginReply>, Status> {
        self.record("set_origin")?;
        Ok(Response::new(v1::SetOriginReply { origin: Some(v1::OriginStatus::default()) }))
    }

    async fn list_moves(
        &self,
        _: Request<v1::ListMovesRequest>,
    ) -> Result<Response<v1::ListMovesReply>, Status> {
        self.record("list_moves")?;
        Ok(Response::new(v1::ListMovesReply::default()))
    }

    async fn merge_ranges(
        &self,
        _: Request<v1::MergeRangesRequest>,
    ) -> Result<Response<v1::MergeRangesReply>, Status> {
        self.record("merge_ranges")?;
        Ok(Response::new(v1::MergeRangesReply::default()))
    }

    async fn purge(
        &self,
        _: Request<v1::PurgeRequest>,
    ) -> Result<Response<v1::PurgeReply>, Status> {
        self.record("purge")?;
        Ok(Response::new(v1::PurgeReply::default()))
    }

    async fn split_range(
        &self,
        _: Request<v1::SplitRangeRequest>,
    ) -> Result<Response<v1::SplitRangeReply>, Status> {
        self.record("split_range")?;
        Ok(Response::new(v1::SplitRangeReply::default()))
    }

    async fn cancel_move(
        &self,
        _: Request<v1::CancelMoveRequest>,
    ) -> Result<Response<v1::CancelMoveReply>, Status> {
        self.record("cancel_move")?;
        Ok(Response::new(v1::CancelMoveReply {}))
    }

    async fn plan(&self, _: Request<v1::PlanRequest>) -> Result<Response<v1::PlanReply>, Status> {
        self.record("plan")?;
        Ok(Response::new(v1::PlanReply::default()))
    }

    async fn load(&self, _: Request<v1::LoadRequest>) -> Result<Response<v1::LoadReply>, Status> {
        self.record("load")?;
        Ok(Response::new(v1::LoadReply::default()))
    }

    async fn explain_key(
        &self,
        _: Request<v1::ExplainKeyRequest>,
    ) -> Result<Response<v1::ExplainKeyReply>, Status> {
        self.record("explain_key")?;
        Ok(Response::new(v1::ExplainKeyReply::default()))
    }

    async fn explain_range(
        &self,
        _: Request<v1::ExplainRangeRequest>,
    ) -> Result<Response<v1::ExplainRangeReply>, Status> {
        self.record("explain_range")?;
        Ok(Response::new(v1::ExplainRangeReply::default()))
    }

    async fn set_home(
        &self,
        _: Request<v1::SetHomeRequest>,
    ) -> Result<Response<v1::SetHomeReply>, Status> {
        self.record("set_home")?;
        Ok(Response::new(v1::SetHomeReply::default()))
    }

    async fn list_homes(
        &self,
        _: Request<v1::ListHomesRequest>,
    ) -> Result<Response<v1::ListHomesReply>, Status> {
        self.record("list_homes")?;
        Ok(Response::new(v1::ListHomesReply::default()))
    }

    async fn finish_upgrade(
        &self,
        _: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeReply>, Status> {
        self.record("finish_upgrade")?;
        Ok(Response::new(v1::FinishUpgradeReply::default()))
    }

    async fn set_rebalancer(
        &self,
        _: Request<v1::SetRebalancerRequest>,
    ) -> Result<Response<v1::SetRebalancerReply>, Status> {
        self.record("set_rebalancer")?;
        Ok(Response::new(v1::SetRebalancerReply {}))
    }

    async fn set_node(
        &self,
        request: Request<v1::SetNodeRequest>,
    ) -> Result<Response<v1::SetNodeReply>, Status> {
        self.record("set_node")?;
        let v1::SetNodeRequest { node, wanted } = request.into_inner();
        let node = v1::NodeStatus { node, state: wanted, ..Default::default() };
        Ok(Response::new(v1::SetNodeReply { node: Some(node) }))
    }

    async fn alter_keyspace(
        &self,
        request: Request<v1::AlterKeyspaceRequest>,
    ) -> Result<Response<v1::AlterKeyspaceReply>, Status> {
        self.record("alter_keyspace")?;
        let name = request.into_inner().name;
        let keyspace = v1::KeyspaceStatus { keyspace_id: 16, name, ..Default::default() };
        Ok(Response::new(v1::AlterKeyspaceReply { keyspace: Some(keyspace) }))
    }

    async fn move_replica(
        &self,
        _: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::MoveReplicaReply>, Status> {
        self.record("move_replica")?;
        Ok(Response::new(v1::MoveReplicaReply { done: true, ..Default::default() }))
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        self.record("transfer_leader")?;
        self.cluster.set_leader(request.into_inner().to_node);
        Ok(Response::new(v1::TransferLeaderReply {}))
    }
}
