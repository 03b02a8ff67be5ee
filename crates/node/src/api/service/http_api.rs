//! Serves the HTTP API. [`latitude_http`] translates, and the commands and watches take the path of those of gRPC.

mod body;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{StatusCode, Version};
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use futures::future::join_all;
use latitude_http::{Call, Format, OPENAPI_PATH, ROOT, RecentKeys, Refusal};
use latitude_range::ValueType;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Reason};
use parking_lot::Mutex;
use rand::RngExt;

use self::body::Bodies;
use super::data::{execute, reserve_reply};
use super::{Services, watch};
use crate::api::connections::Connection;
use crate::api::host_names::HostNames;
use crate::auth::access::Principal;
use crate::auth::access_log;
use crate::host::frames::fit_batch;

/// The most log writes with an idempotency key that a node accepts in ten minutes.
const KEYED_WRITES_MAX: u64 = 200_000;
/// A small node accepts one for this many bytes of its memory. Each takes about 1 KB on each replica.
const MEMORY_PER_KEYED_WRITE: u64 = 20 << 10;

struct HttpApi {
    services: Arc<Services>,
    names: HostNames,
    bodies: Bodies,
    keys: Mutex<RecentKeys>,
}

/// Adds the API to the other routes.
pub(super) fn add(routes: Router, services: &Arc<Services>) -> Router {
    let keyed_writes = services.host.config.limits.memory_bytes / MEMORY_PER_KEYED_WRITE;
    let api = Arc::new(HttpApi {
        services: Arc::clone(services),
        names: HostNames::new(&services.host),
        bodies: Bodies::new(services.connections.budget()),
        keys: Mutex::new(RecentKeys::new(keyed_writes.min(KEYED_WRITES_MAX) as usize)),
    });
    let handler = any(move |request: Request| async move {
        api.serve(request).await.unwrap_or_else(|refusal| refusal.into_response().map(Body::from))
    });
    [ROOT.to_owned(), format!("{ROOT}/"), format!("{ROOT}/{{*rest}}")]
        .iter()
        .fold(routes, |routes, path| routes.route(path, handler.clone()))
}

impl HttpApi {
    async fn serve(&self, request: Request) -> Result<Response, Refusal> {
        let (head, body) = request.into_parts();
        let sender = head.extensions.get::<Connection>().zip(head.extensions.get::<Principal>());
        let (connection, principal) =
            sender.ok_or_else(|| Error::new(Reason::Internal, "the request has no connection"))?;
        self.check_sender(&head, principal)?;
        if head.version < Version::HTTP_2 {
            connection.expect_no_pings();
        }
        // A client without credentials gets no memory for a body.
        let body = if head.uri.path() == OPENAPI_PATH { Body::empty() } else { body };
        let (body, _held) = self.bodies.read(body).await?;
        // Boxed, so that a request allocates only the future of its own kind.
        let response = match Call::parse(&head, body, principal.name())? {
            Call::Commands(commands, format) => {
                Box::pin(self.run(connection, principal, commands, &format)).await?
            }
            Call::NewKey(join) => Box::pin(self.new_key(connection, principal, *join)).await?,
            Call::OpenApi => latitude_http::openapi(),
            Call::Watch(request) => {
                let opened = watch::open_events(&self.services, connection, principal, *request);
                return Ok(Box::pin(opened)
                    .await
                    .inspect_err(|error| self.log(principal, error))?);
            }
        };
        Ok(response.map(Body::from))
    }

    fn check_sender(&self, head: &Parts, principal: &Principal) -> Result<(), Refusal> {
        latitude_http::check_head(head)?;
        if principal.is_open() && !self.services.host.config.http_api {
            latitude_http::check_local(head, principal.from())
                .inspect_err(|error| self.log(principal, error))?;
        }
        if !self.names.allow(head) {
            let message = "without TLS, the HTTP API refuses this host name: use an IP address, or add \
                           the name to the node's --http-host";
            let error = Error::new(Reason::PermissionDenied, message);
            self.log(principal, &error);
            return Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, &error));
        }
        Ok(())
    }

    fn log(&self, principal: &Principal, error: &Error) {
        access_log::call(&self.services.auth, principal, ROOT, Some(error));
    }

    /// Executes one command, or a batch.
    async fn run(
        &self,
        connection: &Connection,
        principal: &Principal,
        mut commands: Vec<v1::Command>,
        format: &Format,
    ) -> Result<latitude_http::Response, Error> {
        let Services { host, cluster, gateway, .. } = &*self.services;
        let unsent = connection.unsent();
        // Commands of a batch do not wait for the reply budget: they would wait for each other.
        let mut reserved = match &mut commands[..] {
            [command] => Some(reserve_reply(host, unsent, command).await?),
            _ => None,
        };
        let new_key = match commands.iter().any(|command| command.id.is_some()) {
            true => self.keys.lock().admit(&commands, host.clock.estimate())?,
            false => None,
        };
        let (keyspace, sent_token) = (commands[0].keyspace.clone(), commands[0].token.clone());
        let running = commands.into_iter().map(|command| {
            execute(gateway, principal, command, reserved.take().unwrap_or_else(|| unsent.hold(0)))
        });
        let (replies, _held): (Vec<_>, Vec<_>) = join_all(running).await.into_iter().unzip();
        let replies = fit_batch(replies);
        if let Some(id) = new_key {
            self.keys.lock().settle(id, &replies);
        }
        let token = self.joined_token(&replies).unwrap_or(sent_token);
        let directory = cluster.catalog.current();
        let has_registers = directory
            .keyspace(&keyspace, None)
            .is_ok_and(|record| record.value_type == ValueType::Register);
        let mut response = format.response(&replies, &token, has_registers);
        let held = Arc::new(unsent.hold(response.body().len()));
        response.extensions_mut().insert(held);
        Ok(response)
    }

    fn joined_token(&self, replies: &[v1::Reply]) -> Option<Bytes> {
        let tokens = replies.iter().map(|reply| &reply.token).filter(|token| !token.is_empty());
        tokens.cloned().reduce(|all, token| self.services.gateway.join_tokens(&all, &token))
    }

    async fn new_key(
        &self,
        connection: &Connection,
        principal: &Principal,
        join: v1::Command,
    ) -> Result<latitude_http::Response, Error> {
        let Services { host, cluster, gateway, .. } = &*self.services;
        if cluster.peers.is_unsynced() {
            let message = "this node's clock differs from those of most nodes: try another node";
            return Err(Error::new(Reason::ClockUnsynced, message));
        }
        let (joined, _) = execute(gateway, principal, join, connection.unsent().hold(0)).await;
        Ok(latitude_http::issue_key(&joined, host.random.lock().random()))
    }
}
