//! The gRPC service for operators.

use std::fmt::Debug;
use std::time::Duration;

use latitude_recovery::StorePlan;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::admin_server::Admin;
use latitude_types::{Error, NodeId, RangeId, Reason};
use tonic::{Request, Response, Status};

use super::{Services, principal, status};
use crate::admin::{
    self, audit, deltas, explain, forward, keyspaces, merges, moves, nodes, origins, ranges,
    rebalancer,
};
use crate::auth::access_log;
use crate::cluster::status::node_statuses;
use crate::control::health::{store_copies, unequal_detours};
use crate::control::{bootstrap, upgrade};
use crate::kv::quorum;

/// Writes the arguments of a call that changes the cluster to the access log, and returns them.
fn logged<T: Debug>(request: Request<T>) -> Result<T, Status> {
    access_log::change(&principal(&request)?, request.get_ref());
    Ok(request.into_inner())
}

#[tonic::async_trait]
impl Admin for Services {
    async fn init(
        &self,
        request: Request<v1::InitRequest>,
    ) -> Result<Response<v1::InitReply>, Status> {
        let timeout = match request.into_inner().timeout_ms {
            0 => Duration::from_secs(30),
            ms => Duration::from_millis(u64::from(ms)),
        };
        bootstrap::init(&self.bootstrap, timeout).await.map(Response::new).map_err(status)
    }

    async fn status(
        &self,
        _request: Request<v1::StatusRequest>,
    ) -> Result<Response<v1::StatusReply>, Status> {
        let health = self.cluster_health(Duration::ZERO).await;
        let control = self.control.get().ok().map(|control| &**control);
        let kv = control.map(|control| &*control.kv);
        let mut reply = admin::status::status(&self.auth, &self.replicas, kv, health);
        reply.warnings.extend(store_copies(&self.replicas, control));
        reply.warnings.extend(control.and_then(unequal_detours));
        Ok(Response::new(reply))
    }

    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Result<Response<v1::ListEventsReply>, Status> {
        let forwarded = forward::is_forwarded(&request);
        let reply = admin::incident::events(&self.cluster, request.get_ref(), forwarded).await;
        reply.map(Response::new).map_err(status)
    }

    async fn history(
        &self,
        request: Request<v1::HistoryRequest>,
    ) -> Result<Response<v1::HistoryReply>, Status> {
        let forwarded = forward::is_forwarded(&request);
        let reply = admin::incident::history(&self.cluster, request.into_inner(), forwarded).await;
        Ok(Response::new(reply))
    }

    async fn diagnose(
        &self,
        request: Request<v1::DiagnoseRequest>,
    ) -> Result<Response<v1::DiagnoseReply>, Status> {
        let node = NodeId(request.get_ref().node);
        if let Some(node) = forward::other_node(&self.cluster, node).map_err(status)? {
            let reply = admin::incident::diagnose_other(&self.cluster, node).await;
            return reply.map(Response::new).map_err(status);
        }
        let own = self.status(Request::new(v1::StatusRequest {})).await?.into_inner();
        let process = self.host.settings.process.as_ref();
        Ok(Response::new(v1::DiagnoseReply {
            // Without a principal, hot keys are hidden.
            metrics: self.exporter.render(self, None, own.health.as_ref()),
            status: Some(own),
            config: process.map(|process| process.config()).unwrap_or_default(),
            settings: Some(admin::settings::current(&self.replicas)),
        }))
    }

    async fn configure(
        &self,
        request: Request<v1::ConfigureRequest>,
    ) -> Result<Response<v1::ConfigureReply>, Status> {
        let forwarded = forward::is_forwarded(&request);
        let reply = admin::settings::configure(&self.replicas, logged(request)?, forwarded).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_nodes(
        &self,
        _request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesReply>, Status> {
        let control = self.joined().await?;
        Ok(Response::new(v1::ListNodesReply { nodes: node_statuses(&control.cluster) }))
    }

    async fn list_deltas(
        &self,
        request: Request<v1::ListDeltasRequest>,
    ) -> Result<Response<v1::ListDeltasReply>, Status> {
        let control = self.joined().await?;
        let reply = deltas::list(&control.kv, &request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_transactions(
        &self,
        request: Request<v1::ListTransactionsRequest>,
    ) -> Result<Response<v1::ListTransactionsReply>, Status> {
        let control = self.joined().await?;
        let (principal, forwarded) = (principal(&request)?, forward::is_forwarded(&request));
        Ok(Response::new(admin::transactions::list(&control.kv, &principal, forwarded).await))
    }

    async fn list_origins(
        &self,
        request: Request<v1::ListOriginsRequest>,
    ) -> Result<Response<v1::ListOriginsReply>, Status> {
        let control = self.joined().await?;
        origins::list(&control.kv, &request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn set_origin(
        &self,
        request: Request<v1::SetOriginRequest>,
    ) -> Result<Response<v1::SetOriginReply>, Status> {
        let control = self.joined().await?;
        let forwarded = forward::is_forwarded(&request);
        let reply = origins::set(&control.kv, logged(request)?, forwarded).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_ranges(
        &self,
        request: Request<v1::ListRangesRequest>,
    ) -> Result<Response<v1::ListRangesReply>, Status> {
        let control = self.joined().await?;
        let forwarded = forward::is_forwarded(&request);
        let reply = ranges::list(&control.replicas, request.into_inner(), forwarded).await;
        reply.map(Response::new).map_err(status)
    }

    async fn create_keyspace(
        &self,
        request: Request<v1::CreateKeyspaceRequest>,
    ) -> Result<Response<v1::CreateKeyspaceReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let created =
            keyspaces::create_keyspace(&control.kv, logged(request)?).await.map_err(status)?;
        control.host.withhold_new_keyspace().await;
        Ok(Response::new(created))
    }

    async fn list_keyspaces(
        &self,
        request: Request<v1::ListKeyspacesRequest>,
    ) -> Result<Response<v1::ListKeyspacesReply>, Status> {
        let control = self.joined().await?;
        keyspaces::list_keyspaces(&control.kv, &principal(&request)?)
            .map(Response::new)
            .map_err(status)
    }

    async fn drop_keyspace(
        &self,
        request: Request<v1::DropKeyspaceRequest>,
    ) -> Result<Response<v1::DropKeyspaceReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        keyspaces::drop_keyspace(&control.kv, logged(request)?)
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn audit(
        &self,
        request: Request<v1::AuditRequest>,
    ) -> Result<Response<v1::AuditReply>, Status> {
        let control = self.joined().await?;
        audit::run(&control.replicas, request.into_inner()).await.map(Response::new).map_err(status)
    }

    async fn move_replica(
        &self,
        request: Request<v1::MoveReplicaRequest>,
    ) -> Result<Response<v1::MoveReplicaReply>, Status> {
        let control = self.joined().await?;
        let reply = moves::move_replica(control, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_moves(
        &self,
        request: Request<v1::ListMovesRequest>,
    ) -> Result<Response<v1::ListMovesReply>, Status> {
        let control = self.joined().await?;
        let forwarded = forward::is_forwarded(&request);
        moves::list(control, forwarded).await.map(Response::new).map_err(status)
    }

    async fn split_range(
        &self,
        request: Request<v1::SplitRangeRequest>,
    ) -> Result<Response<v1::SplitRangeReply>, Status> {
        let control = self.joined().await?;
        let forwarded = forward::is_forwarded(&request);
        let request = logged(request)?;
        let reply = ranges::split_range(&control.kv, &request, forwarded).await.map_err(status)?;
        if !forwarded {
            ranges::keep_start(&control.kv, RangeId(reply.right_range_id)).await.map_err(status)?;
        }
        Ok(Response::new(reply))
    }

    async fn merge_ranges(
        &self,
        request: Request<v1::MergeRangesRequest>,
    ) -> Result<Response<v1::MergeRangesReply>, Status> {
        let control = self.joined().await?;
        Box::pin(merges::merge(control, &logged(request)?)).await.map(Response::new).map_err(status)
    }

    async fn purge(
        &self,
        request: Request<v1::PurgeRequest>,
    ) -> Result<Response<v1::PurgeReply>, Status> {
        let control = self.joined().await?;
        let request =
            if request.get_ref().status_only { request.into_inner() } else { logged(request)? };
        Box::pin(admin::purges::purge(&control.kv, &request))
            .await
            .map(Response::new)
            .map_err(status)
    }

    async fn cancel_move(
        &self,
        request: Request<v1::CancelMoveRequest>,
    ) -> Result<Response<v1::CancelMoveReply>, Status> {
        let control = self.joined().await?;
        let reply = moves::cancel(&control.kv, &logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn plan(
        &self,
        request: Request<v1::PlanRequest>,
    ) -> Result<Response<v1::PlanReply>, Status> {
        let control = self.joined().await?;
        let reply = rebalancer::plan_moves(control, &request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn load(
        &self,
        request: Request<v1::LoadRequest>,
    ) -> Result<Response<v1::LoadReply>, Status> {
        let control = self.joined().await?;
        let reply =
            admin::load::report(&control.kv, &principal(&request)?, request.get_ref()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn explain_key(
        &self,
        request: Request<v1::ExplainKeyRequest>,
    ) -> Result<Response<v1::ExplainKeyReply>, Status> {
        let control = self.joined().await?;
        let reply = admin::explain_key::explain(&control.kv, request.get_ref()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn explain_range(
        &self,
        request: Request<v1::ExplainRangeRequest>,
    ) -> Result<Response<v1::ExplainRangeReply>, Status> {
        let control = self.joined().await?;
        let reply = explain::explain(control, RangeId(request.get_ref().range_id)).await;
        reply.map(Response::new).map_err(status)
    }

    async fn finish_upgrade(
        &self,
        request: Request<v1::FinishUpgradeRequest>,
    ) -> Result<Response<v1::FinishUpgradeReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        logged(request)?;
        let feature_level = upgrade::finish(&control.kv).await.map_err(status)?;
        Ok(Response::new(v1::FinishUpgradeReply { feature_level }))
    }

    async fn set_rebalancer(
        &self,
        request: Request<v1::SetRebalancerRequest>,
    ) -> Result<Response<v1::SetRebalancerReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let reply = rebalancer::set_rebalancer(&control.kv, &logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_node(
        &self,
        request: Request<v1::SetNodeRequest>,
    ) -> Result<Response<v1::SetNodeReply>, Status> {
        let control = self.joined().await?;
        let reply = nodes::set_node(control, &logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn alter_keyspace(
        &self,
        request: Request<v1::AlterKeyspaceRequest>,
    ) -> Result<Response<v1::AlterKeyspaceReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let reply = keyspaces::alter_keyspace(&control.kv, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_home(
        &self,
        request: Request<v1::SetHomeRequest>,
    ) -> Result<Response<v1::SetHomeReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let reply = keyspaces::homes::set(&control.kv, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_homes(
        &self,
        request: Request<v1::ListHomesRequest>,
    ) -> Result<Response<v1::ListHomesReply>, Status> {
        let control = self.joined().await?;
        let reply =
            keyspaces::homes::readiness::list(&control.kv, &request.get_ref().keyspace).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_user(
        &self,
        request: Request<v1::SetUserRequest>,
    ) -> Result<Response<v1::SetUserReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let mut redacted = request.get_ref().clone();
        redacted.password =
            redacted.password.map(|new| if new.is_empty() { new } else { "(hidden)".into() });
        redacted.new_token |= redacted.new_token_ttl_ms.is_some();
        // An operator may pass a token instead of its id by mistake.
        redacted.revoke_tokens.iter_mut().for_each(|id| id.truncate(id.floor_char_boundary(8)));
        access_log::change(&principal(&request)?, &redacted);
        let reply = admin::users::set_user(&self.auth, &control.kv, request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn set_role(
        &self,
        request: Request<v1::SetRoleRequest>,
    ) -> Result<Response<v1::SetRoleReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let reply = admin::users::set_role(&control.kv, logged(request)?).await;
        reply.map(Response::new).map_err(status)
    }

    async fn list_users(
        &self,
        request: Request<v1::ListUsersRequest>,
    ) -> Result<Response<v1::ListUsersReply>, Status> {
        let control = self.joined().await?;
        let confirms = forward::is_forwarded(&request);
        admin::users::list(&control.replicas, confirms).await.map(Response::new).map_err(status)
    }

    async fn export_keyspaces(
        &self,
        request: Request<v1::ExportKeyspacesRequest>,
    ) -> Result<Response<v1::ExportKeyspacesReply>, Status> {
        let control = self.joined().await?;
        if let Some(settings) = &request.get_ref().check {
            keyspaces::plan_keyspace(&control.kv, settings).await.map_err(status)?;
        }
        let (principal, cut) = (principal(&request)?, &request.get_ref().cut);
        let reply = admin::backup::export_keyspaces(&control.kv, &principal, cut).await;
        reply.map(Response::new).map_err(status)
    }

    async fn record_backup(
        &self,
        request: Request<v1::RecordBackupRequest>,
    ) -> Result<Response<v1::RecordBackupReply>, Status> {
        let (control, principal) = (self.joined().await?, principal(&request)?);
        let reply =
            admin::backup_records::record(&control.kv, &principal, request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn forget_backup(
        &self,
        request: Request<v1::ForgetBackupRequest>,
    ) -> Result<Response<v1::ForgetBackupReply>, Status> {
        let control = self.joined().await?;
        let reply = admin::backup_records::forget(&control.kv, &logged(request)?.place).await;
        reply.map(Response::new).map_err(status)
    }

    async fn export_users(
        &self,
        request: Request<v1::ExportUsersRequest>,
    ) -> Result<Response<v1::Accounts>, Status> {
        let control = self.joined().await?;
        logged(request)?;
        admin::backup::export_users(&control.replicas).await.map(Response::new).map_err(status)
    }

    async fn survey_store(
        &self,
        _request: Request<v1::SurveyStoreRequest>,
    ) -> Result<Response<v1::SurveyStoreReply>, Status> {
        let survey = self.recovery.survey().await.map_err(status)?;
        Ok(Response::new(v1::SurveyStoreReply { survey: survey.encode().into() }))
    }

    async fn apply_recovery(
        &self,
        request: Request<v1::ApplyRecoveryRequest>,
    ) -> Result<Response<v1::ApplyRecoveryReply>, Status> {
        let v1::ApplyRecoveryRequest { plan, check } = request.get_ref();
        let plan = StorePlan::decode(plan).map_err(|error| {
            status(Error::new(Reason::Malformed, format!("the plan cannot be read: {error}")))
        })?;
        if !check {
            access_log::change(&principal(&request)?, &plan.cluster);
        }
        self.recovery.apply(plan, *check).await.map_err(status)?;
        Ok(Response::new(v1::ApplyRecoveryReply {}))
    }

    async fn import_users(
        &self,
        request: Request<v1::Accounts>,
    ) -> Result<Response<v1::ImportUsersReply>, Status> {
        let control = self.joined().await?;
        quorum::check_meta(&control.cluster).map_err(status)?;
        let mut redacted = request.get_ref().clone();
        for account in &mut redacted.users {
            *account = v1::Account { user: account.user.take(), ..v1::Account::default() };
        }
        access_log::change(&principal(&request)?, &redacted);
        let reply = admin::backup::import_users(&control.kv, request.into_inner()).await;
        reply.map(Response::new).map_err(status)
    }

    async fn transfer_leader(
        &self,
        request: Request<v1::TransferLeaderRequest>,
    ) -> Result<Response<v1::TransferLeaderReply>, Status> {
        let control = self.joined().await?;
        let forwarded = forward::is_forwarded(&request);
        let reply = ranges::transfer_leader(&control.replicas, logged(request)?, forwarded).await;
        reply.map(Response::new).map_err(status)
    }
}
