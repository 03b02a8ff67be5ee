//! Translates replies and errors into responses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{HeaderValue, StatusCode};
use latitude_rpc::pb::v1::{self, command::Operation, commit_result::Failed, reply};
use latitude_rpc::{FromWire, error_to_pb};
use latitude_types::{Error, Kind, Reason, WriteTime};
use serde_json::{Value as Json, json};

use crate::chunks::{self, Chunks};
use crate::etags::Etags;
use crate::json::{self, with, with_exact, with_version};
use crate::{SESSION, invalid};

const JSON: &str = "application/json";
const CONDITION_FAILED: &str = "CONDITION_FAILED";
const KEY_REUSED: &str = "another request has used this `Idempotency-Key`: to retry that request, send it whole \
                          and unchanged; for other writes, use a new key";
/// With these, a browser neither renders nor stores a response, and passes it to no page.
const BROWSER_HEADERS: [(&str, &str); 4] = [
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("content-security-policy", "sandbox; default-src 'none'; frame-ancestors 'none'"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// A complete response.
pub type Response = http::Response<Bytes>;

/// The response with the description of the API.
pub fn openapi() -> Response {
    new(StatusCode::OK, JSON, Bytes::from_static(include_bytes!("../openapi.json")))
}

/// The response to a request that has failed.
#[derive(Debug)]
pub struct Refusal(Box<Response>);

impl Refusal {
    /// Reports an error of HTTP itself, which has a status of its own.
    pub fn new(status: StatusCode, error: &Error) -> Self {
        Self(Box::new(with_json(status, &failure(&error_to_pb(error)).1)))
    }

    /// Returns the response.
    pub fn into_response(self) -> Response {
        *self.0
    }

    pub(crate) fn wrong_method(allowed: &str) -> Self {
        let error = invalid(format!("this path allows only {allowed}"));
        let mut refusal = Self::new(StatusCode::METHOD_NOT_ALLOWED, &error);
        set(&mut refusal.0, "allow", allowed);
        refusal
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self(Box::new(failed(&error_to_pb(&error))))
    }
}

/// The parts of a request that its response depends on.
#[derive(Debug)]
pub struct Format {
    shape: Shape,
    /// The key of each command, or all keys of a `GetMany`.
    keys: Vec<Bytes>,
    wants_receipts: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Shape {
    /// The `GET` of a key, with its `If-Match` and its `If-None-Match`.
    Value {
        required: Option<Etags>,
        cached: Option<Etags>,
    },
    /// The `PUT` of a key.
    Stored,
    Page(PageOptions),
    Batch,
    Object,
}

/// The options of a scan that its response depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PageOptions {
    pub(crate) keys_only: bool,
    pub(crate) snapshot: bool,
    pub(crate) report_marks: bool,
}

impl Format {
    pub(crate) fn new(shape: Shape, commands: &[v1::Command]) -> Self {
        let mut keys = Vec::new();
        for operation in commands.iter().filter_map(|command| command.operation.as_ref()) {
            match operation {
                Operation::GetMany(many) => keys.clone_from(&many.keys),
                other => keys.push(other.first_key().cloned().unwrap_or_default()),
            }
        }
        let wants_receipts =
            commands.iter().any(|command| command.receipt() != v1::ReceiptDetail::None);
        Self { shape, keys, wants_receipts }
    }

    /// Builds the response from one reply for each command. `token` covers all replies, and `has_registers` tells
    /// the type of the first command's keyspace. The body of a long list continues in the chunks.
    pub fn response(
        self,
        replies: Vec<v1::Reply>,
        token: &[u8],
        has_registers: bool,
    ) -> (Response, Option<Chunks>) {
        let (mut response, rest) = match self.shape {
            Shape::Batch => listed(replies.into_iter().enumerate().map(move |(index, reply)| {
                let (status, body) = self.result(&reply, index);
                with(with(body, "status", Some(status.as_u16())), "receipt", self.receipt(&reply))
            })),
            _ => self.single(decisive(replies), has_registers),
        };
        if !token.is_empty() {
            set(&mut response, SESSION, &STANDARD.encode(token));
        }
        (response, rest)
    }

    fn single(self, reply: v1::Reply, has_registers: bool) -> (Response, Option<Chunks>) {
        let receipt = self.receipt(&reply);
        let (mut response, rest) = match reply.result {
            Some(reply::Result::GetMany(many)) => {
                listed(self.keys.into_iter().zip(many.results).map(|(key, got)| {
                    // A causal or eventual read has no `changed`, and 0 would mean an absent key.
                    let is_known = got.changed != 0 || got.version.is_none();
                    let changed = is_known.then(|| json::timestamp(got.changed));
                    with(json::got(Some(&key), &got), "changed", changed)
                }))
            }
            _ => (self.whole(&reply, has_registers), None),
        };
        if let Some(receipt) = receipt {
            set(&mut response, "latitude-receipt", &receipt.to_string());
        }
        (response, rest)
    }

    fn whole(&self, reply: &v1::Reply, has_registers: bool) -> Response {
        if let (Shape::Page(options), Some(reply::Result::Scan(scanned))) =
            (&self.shape, &reply.result)
        {
            return page(scanned, *options);
        }
        if let (Shape::Value { required, cached }, Some(reply::Result::Get(got))) =
            (&self.shape, &reply.result)
            && let Some(version) = &got.version
        {
            let etag = WriteTime::from_wire(version).ok().filter(|_| got.value.is_some());
            if required.as_ref().is_some_and(|etags| !etags.matches(etag)) {
                let body = with_version(json!({}), Some(version));
                let body = with_error(
                    body,
                    CONDITION_FAILED,
                    "NOT_APPLIED",
                    "the key has no ETag of `If-Match`",
                );
                return with_json(StatusCode::PRECONDITION_FAILED, &body);
            }
            if got.value.is_some() {
                return register(got, cached.as_ref().is_some_and(|etags| etags.matches(etag)));
            }
        }
        let (status, body) = self.result(reply, 0);
        let mut response = with_json(status, &body);
        // In other types, a late write can change the value and keep the version.
        if let Some(version) = body["version"].as_str()
            && has_registers
            && self.shape == Shape::Stored
        {
            set(&mut response, "etag", &format!("\"{version}\""));
        }
        response
    }

    fn receipt(&self, reply: &v1::Reply) -> Option<Json> {
        reply.receipt.as_ref().filter(|_| self.wants_receipts).map(json::receipt)
    }

    /// The status and the body for the reply to the command at `index`.
    fn result(&self, reply: &v1::Reply, index: usize) -> (StatusCode, Json) {
        use reply::Result as Wire;
        let key = self.keys.get(index);
        let written = |version: &Option<v1::Version>| with_version(json!({}), version.as_ref());
        let body = match &reply.result {
            Some(Wire::Error(error)) => return failure(error),
            Some(Wire::Get(got)) => json::got(key, got),
            Some(Wire::GetPart(v1::GetPartResult { found, size, version, expiry })) => {
                let entry =
                    json::entry(key, None, found.as_ref(), version.as_ref(), expiry.as_ref());
                with(entry, "size", Some(*size))
            }
            Some(Wire::Write(write)) => written(&write.version),
            Some(Wire::CompareAndSet(cas)) => written(&cas.version),
            Some(Wire::CounterAdd(add)) => with_exact(written(&add.version), "sum", add.sum),
            Some(Wire::Edit(v1::EditResult { version, existed })) => {
                with(written(version), "existed", (!existed.is_empty()).then(|| existed.clone()))
            }
            // Under another name, so that a script which ignores the status cannot release the holder's lock.
            Some(Wire::Lock(lock)) if !lock.applied => {
                json!({ "holder_fence": lock.fence.to_string() })
            }
            Some(Wire::Lock(lock)) => {
                json!({ "fence": lock.fence.to_string(), "valid_ms": lock.valid_ms })
            }
            Some(Wire::Commit(commit)) => match commit.failed {
                Some(Failed::FailedCondition(index)) => json!({ "failed_condition": index }),
                Some(Failed::FailedBound(index)) => json!({ "failed_bound": index }),
                None => written(&commit.version),
            },
            Some(Wire::Touch(_)) => json!({}),
            Some(
                Wire::Scan(_)
                | Wire::GetMany(_)
                | Wire::Transact(_)
                | Wire::Join(_)
                | Wire::DeletePrefix(_),
            )
            | None => {
                let error = Error::unknown(Reason::Internal, "the reply does not fit the request");
                return failure(&error_to_pb(&error));
            }
        };
        match reply.result.as_ref().and_then(unmet) {
            Some((status, reason, message)) => {
                (status, with_error(body, reason, "NOT_APPLIED", message))
            }
            None => (StatusCode::OK, body),
        }
    }
}

/// The reply that stands for all alternatives of a conditional write. Its condition has failed only if all theirs have.
fn decisive(replies: Vec<v1::Reply>) -> v1::Reply {
    let rank = |reply: &v1::Reply| match &reply.result {
        Some(reply::Result::Error(error)) if error.outcome() != v1::Outcome::NotApplied => 1,
        Some(reply::Result::Error(_)) => 2,
        Some(result) if unmet(result).is_none() => 0,
        _ => 3,
    };
    replies.into_iter().min_by_key(rank).unwrap_or_default()
}

/// The status, reason and message for a result that gRPC reports without an error.
fn unmet(result: &reply::Result) -> Option<(StatusCode, &'static str, &'static str)> {
    use reply::Result as Wire;
    let failed = StatusCode::PRECONDITION_FAILED;
    match result {
        Wire::Get(v1::GetResult { version: None, .. })
        | Wire::Touch(v1::TouchResult { exists: false }) => {
            Some((StatusCode::NOT_FOUND, "KEY_ABSENT", "the key does not exist"))
        }
        Wire::CounterAdd(v1::CounterAddResult { applied: false, .. })
        | Wire::Commit(v1::CommitResult { failed: Some(Failed::FailedBound(_)), .. }) => {
            Some((failed, Reason::OutOfBounds.name(), "the sum would be out of bounds"))
        }
        Wire::CompareAndSet(v1::CompareAndSetResult { applied: false, .. })
        | Wire::Commit(v1::CommitResult { applied: false, .. }) => {
            Some((failed, CONDITION_FAILED, "the condition does not hold"))
        }
        Wire::Lock(v1::LockResult { applied: false, .. }) => {
            Some((failed, CONDITION_FAILED, "the lock has another holder, or has expired"))
        }
        _ => None,
    }
}

fn page(page: &v1::ScanResult, options: PageOptions) -> Response {
    let mark = |span: &v1::SpanMark| {
        let mut mark = json::object(&[("start", Some(&span.start)), ("end", span.end.as_ref())]);
        mark["mark"] = json::timestamp(span.mark).into();
        with(mark, "keyspace_id", Some(span.keyspace_id))
    };
    let marks = options.report_marks.then(|| page.marks.iter().map(mark).collect::<Json>());
    let mut response =
        with_json(StatusCode::OK, &with(json::page(page, options.keys_only), "marks", marks));
    set(&mut response, "latitude-snapshot", &page.snapshot.to_string());
    response
}

/// The bytes of a register, unless the client has them.
fn register(got: &v1::GetResult, is_cached: bool) -> Response {
    let version = json::version(got.version.as_ref()).unwrap_or_default();
    let (status, body) = match is_cached {
        true => (StatusCode::NOT_MODIFIED, Bytes::new()),
        false => (StatusCode::OK, got.value.clone().unwrap_or_default()),
    };
    let mut response = new(status, "application/octet-stream", body);
    // Without a name, the key would choose the extension of a downloaded file.
    set(&mut response, "content-disposition", "attachment; filename=\"value.bin\"");
    set(&mut response, "etag", &format!("\"{version}\""));
    if let Some(expiry) = &got.expiry {
        set(&mut response, "latitude-expires-at", &json::date(expiry.at_unix_ms));
    }
    response
}

pub(crate) fn failed(error: &v1::Error) -> Response {
    let (status, body) = failure(error);
    with_json(status, &body)
}

/// The status and the body for an error. Only 504 leaves the outcome of a write unknown.
pub(crate) fn failure(error: &v1::Error) -> (StatusCode, Json) {
    let is_known = error.outcome() == v1::Outcome::NotApplied;
    let reason = Reason::from_name(&error.reason).unwrap_or(Reason::Internal);
    let status = match (reason, reason.kind()) {
        _ if !is_known => StatusCode::GATEWAY_TIMEOUT,
        (Reason::ValueTooLarge | Reason::BatchTooLarge, _) => StatusCode::PAYLOAD_TOO_LARGE,
        (Reason::IdReused | Reason::IdBehind | Reason::IdExpired | Reason::IdFromFuture, _) => {
            StatusCode::UNPROCESSABLE_ENTITY
        }
        (Reason::Conflict, _) => StatusCode::CONFLICT,
        (Reason::NotInitialized, _) | (_, Kind::Redirect | Kind::Unavailable | Kind::Deadline) => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        (_, Kind::Invalid | Kind::NotFound | Kind::Precondition | Kind::Unimplemented) => {
            StatusCode::BAD_REQUEST
        }
        (_, Kind::Unauthenticated) => StatusCode::UNAUTHORIZED,
        (_, Kind::Forbidden) => StatusCode::FORBIDDEN,
        (_, Kind::Exhausted) => StatusCode::TOO_MANY_REQUESTS,
        (_, Kind::Internal) => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let outcome = if is_known { "NOT_APPLIED" } else { "UNKNOWN" };
    let message = if reason == Reason::IdReused { KEY_REUSED } else { &error.message };
    let body = with_error(json!({}), &error.reason, outcome, message);
    let body = with(body, "keyspace_full", error.keyspace_full.then_some(true));
    (status, with(body, "retry_after_ms", Some(error.retry_after_ms).filter(|ms| *ms > 0)))
}

fn with_error(mut body: Json, reason: &str, outcome: &str, message: &str) -> Json {
    body["reason"] = reason.into();
    body["outcome"] = outcome.into();
    body["message"] = message.into();
    body
}

fn listed(
    results: impl ExactSizeIterator<Item = Json> + Send + 'static,
) -> (Response, Option<Chunks>) {
    let (first, rest) = chunks::list(results);
    (new(StatusCode::OK, JSON, first), rest)
}

/// A JSON response. An error also gets its headers.
pub(crate) fn with_json(status: StatusCode, body: &Json) -> Response {
    let mut response = new(status, JSON, format!("{body}\n").into());
    if let Some(outcome) = body["outcome"].as_str() {
        set(&mut response, "latitude-outcome", outcome);
    }
    match status {
        // After a Basic challenge, a browser would keep the password and send it on its own.
        StatusCode::UNAUTHORIZED => {
            set(&mut response, "www-authenticate", "Bearer realm=\"latitude\"");
        }
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE => {
            let seconds = body["retry_after_ms"].as_u64().map_or(1, |ms| ms.div_ceil(1000));
            set(&mut response, "retry-after", &seconds.to_string());
        }
        _ => {}
    }
    response
}

/// Every response begins here.
pub(crate) fn new(status: StatusCode, media_type: &'static str, body: Bytes) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    for (name, value) in BROWSER_HEADERS.into_iter().chain([("content-type", media_type)]) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

pub(crate) fn set(response: &mut Response, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_str(value) {
        response.headers_mut().insert(name, value);
    }
}
