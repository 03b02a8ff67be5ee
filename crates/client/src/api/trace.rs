//! The spans of requests and transactions, by OpenTelemetry's conventions for database clients.
//!
//! Spans have the level `DEBUG`, so that a program that only logs does not pay for them. They contain no error
//! message, because a message can quote a key. Numbers are `i64`, because OpenTelemetry has no unsigned type.

use latitude_rpc::FromWire;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Level, NodeId};
use parking_lot::Mutex;
use tracing::field::Empty;
use tracing::level_filters::LevelFilter;
use tracing::{Span, debug_span};

use crate::api::client::Inner;
use crate::api::keyspace::Keyspace;
use crate::api::run::Call;
use crate::net::link::Link;
use crate::net::routes::Route;

const TARGET: &str = "latitude::calls";
/// The conventions' `error.type` for an error of the application.
pub(crate) const OTHER_ERROR: &str = "_OTHER";

impl Inner {
    /// A traced command has more bytes, so a log level would change the course of a simulation.
    #[inline]
    pub(crate) fn may_trace(&self) -> bool {
        LevelFilter::current() >= LevelFilter::DEBUG && !self.is_simulated
    }
}

/// The span of one request. An exporter keeps every value of a field, so the fields are recorded once, on drop.
pub(crate) struct CallTrace {
    pub(crate) span: Span,
    facts: Mutex<Facts>,
}

#[derive(Default)]
struct Facts {
    level_asked: Option<Level>,
    attempts: i64,
    /// The destination of the last attempt.
    destination: Option<(Option<NodeId>, String)>,
    receipt: Option<v1::Receipt>,
    has_ended: bool,
}

impl CallTrace {
    /// `None` if no subscriber wants the span.
    #[cold]
    pub(crate) fn of_call(call: &Call<'_>) -> Option<Box<Self>> {
        let operation = || (call.operation)(&Route::placeholder(NodeId(0))).traits().name;
        Self::start(&operation, call.keyspace.full_name(), call.keyspace.options().level)
    }

    /// The span of a call to the rate limiter, which has no level.
    pub(crate) fn of_take(handle: &Keyspace) -> Option<Box<Self>> {
        handle
            .client()
            .inner
            .may_trace()
            .then(|| Self::start(&|| "take", handle.full_name(), None))?
    }

    fn start(
        operation: &dyn Fn() -> &'static str,
        keyspace: &str,
        level_asked: Option<Level>,
    ) -> Option<Box<Self>> {
        let span = debug_span!(
            target: TARGET,
            "request",
            otel.name = format!("{} {keyspace}", operation()),
            otel.kind = "client",
            otel.status_code = Empty,
            db.system.name = "latitude",
            db.namespace = keyspace,
            db.operation.name = operation(),
            db.response.status_code = Empty,
            "error.type" = Empty,
            server.address = Empty,
            server.port = Empty,
            network.peer.address = Empty,
            network.peer.port = Empty,
            latitude.level.asked = Empty,
            latitude.level.given = Empty,
            latitude.node = Empty,
            latitude.region = Empty,
            latitude.retries = Empty,
            latitude.stage.queue_us = Empty,
            latitude.stage.forward_us = Empty,
            latitude.stage.dependency_us = Empty,
            latitude.stage.quorum_us = Empty,
            latitude.stage.sync_us = Empty,
            latitude.stage.apply_us = Empty,
            latitude.stage.disk_us = Empty,
            latitude.stage.other_us = Empty,
        );
        let facts = Facts { level_asked, ..Facts::default() };
        (!span.is_disabled()).then(|| Box::new(Self { span, facts: Mutex::new(facts) }))
    }

    pub(crate) fn on_attempt(&self, link: &Link, default_level: Option<Level>) {
        let mut facts = self.facts.lock();
        facts.attempts += 1;
        facts.level_asked = facts.level_asked.or(default_level);
        facts.destination = Some((link.node(), link.address().to_owned()));
    }

    pub(crate) fn on_receipt(&self, receipt: &v1::Receipt) {
        self.facts.lock().receipt = Some(receipt.clone());
    }

    pub(crate) fn end(&self, error: Option<&Error>) {
        self.facts.lock().has_ended = true;
        if let Some(error) = error {
            record_failure(&self.span, error.reason.name());
        }
    }
}

impl Drop for CallTrace {
    fn drop(&mut self) {
        let (span, facts) = (&self.span, self.facts.get_mut());
        if !facts.has_ended {
            span.record("otel.status_code", "error").record("error.type", "CANCELLED");
        }
        span.record("latitude.retries", (facts.attempts - 1).max(0));
        let (mut node, address) = facts.destination.take().unwrap_or_default();
        if let Some((host, port)) = address.rsplit_once(':') {
            let (host, port) = (host.trim_matches(['[', ']']), port.parse::<i64>().ok());
            span.record("server.address", host).record("server.port", port);
            span.record("network.peer.address", host).record("network.peer.port", port);
        }
        if let Some(receipt) = facts.receipt.take() {
            let level = |wire: i32| Option::<Level>::from_wire(wire).ok().flatten();
            facts.level_asked = facts.level_asked.or(level(receipt.level_asked));
            node = Some(NodeId(receipt.node));
            span.record("latitude.level.given", level(receipt.level_given).map(Level::name));
            span.record("latitude.region", receipt.region.as_str());
            for (name, us) in receipt.stages.iter().flat_map(|stages| stages.spent()) {
                span.record(format!("latitude.stage.{name}_us").as_str(), i64::try_from(us).ok());
            }
        }
        span.record("latitude.level.asked", facts.level_asked.map(Level::name));
        span.record("latitude.node", node.map(|node| i64::from(node.0)));
    }
}

/// The span of `transaction` or `read`, which has a child for each run of the function.
pub(crate) struct FunctionTrace {
    operation: &'static str,
    span: Span,
    runs: i64,
}

impl FunctionTrace {
    pub(crate) fn start(operation: &'static str, handle: &Keyspace) -> Self {
        let span = match handle.client().inner.may_trace() {
            false => Span::none(),
            true => debug_span!(
                target: TARGET,
                "function",
                otel.name = operation,
                otel.status_code = Empty,
                db.system.name = "latitude",
                db.operation.name = operation,
                db.response.status_code = Empty,
                "error.type" = Empty,
                latitude.retries = Empty,
            ),
        };
        Self { operation, span, runs: 0 }
    }

    pub(crate) fn next_run(&mut self) -> Span {
        if self.span.is_disabled() {
            return Span::none();
        }
        self.runs += 1;
        let name = format!("{} run", self.operation);
        debug_span!(target: TARGET, parent: &self.span, "run", otel.name = name, latitude.run = self.runs)
    }

    /// Records the result, and flattens it. The inner error is that of the function, and `reason` names it.
    pub(crate) fn end<T, E: From<Error>>(
        self,
        result: Result<Result<T, E>, Error>,
        reason: fn(&E) -> &'static str,
    ) -> Result<T, E> {
        // `tracing-opentelemetry` ends a span at its last exit.
        let _entered = self.span.enter();
        self.span.record("latitude.retries", (self.runs - 1).max(0));
        match &result {
            Ok(Ok(_)) => {}
            Ok(Err(error)) => record_failure(&self.span, reason(error)),
            Err(error) => record_failure(&self.span, error.reason.name()),
        }
        result?
    }
}

fn record_failure(span: &Span, reason: &str) {
    span.record("otel.status_code", "error").record("error.type", reason);
    span.record("db.response.status_code", (reason != OTHER_ERROR).then_some(reason));
}
