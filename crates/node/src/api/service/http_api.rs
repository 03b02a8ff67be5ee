//! Serves the HTTP API. [`latitude_http`] translates, and the commands and watches take the path of those of gRPC.

mod body;
pub(super) mod encoding;
mod shed_writes;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use axum::routing::any;
use bytes::Bytes;
use futures::{StreamExt, stream};
use latitude_directory::RELEASE_0_7_LEVEL;
use latitude_http::{Call, Chunks, Format, OPENAPI_PATH, ROOT, RecentKeys, Refusal};
use latitude_range::ValueType;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Reason};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::Instant;

use self::body::Bodies;
use super::data::{execute, reserve_reply};
use super::{Services, batch, watch};
use crate::api::backpressure::{Held, Unsent};
use crate::api::connections::Connection;
use crate::api::host_names::HostNames;
use crate::auth::access::Principal;
use crate::auth::access_log;
use crate::host::Host;
use crate::kv::request::timeout_of;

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
        // A client without credentials gets no memory for a body.
        let body = if head.uri.path() == OPENAPI_PATH { Body::empty() } else { body };
        let (body, _held) = self.bodies.read(body, head.version).await?;
        // Boxed, so that a request allocates only the future of its own kind.
        let response = match Call::parse(&head, body, principal.name())? {
            Call::Commands(commands, format) => {
                return Ok(Box::pin(self.run(connection, principal, commands, format)).await?);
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
        format: Format,
    ) -> Result<Response, Error> {
        let Services { host, cluster, gateway, .. } = &*self.services;
        let unsent = connection.unsent();
        let reserved = match &mut commands[..] {
            [command] => Some(reserve_reply(host, unsent, command).await?),
            _ => None,
        };
        let new_key = match commands.iter().any(|command| command.id.is_some()) {
            true => self.keys.lock().admit(&commands, host.clock.estimate())?,
            false => None,
        };
        let (keyspace, sent_token) = (commands[0].keyspace.clone(), commands[0].token.clone());
        let (replies, held) = match reserved {
            Some(reserved) => {
                let (reply, held) = execute(gateway, principal, commands.remove(0), reserved).await;
                (vec![reply], held)
            }
            None => self.run_batch(principal, unsent, commands).await,
        };
        if let Some(id) = new_key {
            self.keys.lock().settle(id, &replies);
        }
        let token = self.joined_token(&replies).unwrap_or(sent_token);
        let (keyspace, has_registers) = match cluster.catalog.current().keyspace(&keyspace, None) {
            Ok(record) => (record.id, record.value_type == ValueType::Register),
            Err(_) => (KeyspaceId::DEFAULT, false),
        };
        let is_large = encoding::is_large(&replies);
        let encode = move || format.response(replies, &token, has_registers);
        let (mut response, rest) = match is_large {
            true => encoding::in_turn(host, keyspace, encode).await,
            false => encode(),
        };
        let encoded = Arc::new(unsent.hold(response.body().len()));
        response.extensions_mut().insert(encoded);
        Ok(match rest {
            Some(rest) => response.map(|first| streamed(host, keyspace, first, rest, held)),
            // A body of known length would get `Content-Length: 0`, which a cache could copy to its stored value.
            None if response.status() == StatusCode::NOT_MODIFIED => {
                response.map(|_| Body::from_stream(stream::empty::<Result<Bytes, Infallible>>()))
            }
            None => response.map(Body::from),
        })
    }

    async fn run_batch(
        &self,
        principal: &Principal,
        unsent: &Arc<Unsent>,
        commands: Vec<v1::Command>,
    ) -> (Vec<v1::Reply>, Held) {
        let (Services { host, gateway, .. }, arrived) = (&*self.services, Instant::now());
        let run = |commands| batch::execute(gateway, principal, unsent, commands, arrived);
        if commands.iter().all(|command| command.id.is_none()) {
            return run(commands).await;
        }
        let (mut replies, held) = run(commands.clone()).await;
        // The last write gets the other half of the timeout.
        let give_up = arrived + timeout_of(&commands[0], host.config.limits.default_timeout) / 2;
        let random: u16 = host.random.lock().random();
        let run_writes = |writes| async move { run(writes).await.0 };
        shed_writes::repeat(&commands, &mut replies, give_up, random.into(), run_writes).await;
        latitude_http::keep_rows_whole(&commands, &mut replies);
        (replies, held)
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
        // The write may be forwarded to a replica whose clock is ahead, and an HTTP client cannot replace its birth.
        if let Some(time) = cluster.peers.time_of_fastest() {
            host.clock.merge(time).await?;
        }
        let (joined, _) = execute(gateway, principal, join, connection.unsent().hold(0)).await;
        let has_ids_by_row = cluster.catalog.current().enabled_level() >= RELEASE_0_7_LEVEL;
        Ok(latitude_http::issue_key(&joined, host.random.lock().random(), has_ids_by_row))
    }
}

/// A body that keeps its replies in the budget until it has encoded the last one.
fn streamed(
    host: &Arc<Host>,
    keyspace: KeyspaceId,
    first: Bytes,
    rest: Chunks,
    replies: Held,
) -> Body {
    let rest = stream::unfold((Arc::clone(host), rest), move |(host, mut rest)| async move {
        let (chunk, rest) = encoding::in_turn(&host, keyspace, move || (rest.next(), rest)).await;
        Some((chunk?, (host, rest)))
    });
    Body::from_stream(stream::iter([first]).chain(rest).map(move |chunk| {
        let _held = &replies;
        Ok::<_, Infallible>(chunk)
    }))
}
