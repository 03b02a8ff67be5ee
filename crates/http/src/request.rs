//! The routes, and the translation of a request into commands.

use bytes::Bytes;
use http::request::Parts;
use http::{Method, StatusCode};
use latitude_rpc::pb::v1::{self, command::Operation, condition::Expected};
use latitude_rpc::{COMMANDS_MAX, ToWire};
use latitude_types::{Error, Level, Reason, Result};

use crate::etags::Etags;
use crate::fields::{Fields, from_base64, unescape};
use crate::response::{PageOptions, Shape};
use crate::{
    Format, IDEMPOTENCY_KEY, OPENAPI_PATH, Refusal, SESSION, events, ids, invalid, operation,
};

/// The length of the fields of a `traceparent` that the node reads.
const TRACEPARENT_LEN: usize = 55;
/// Each ETag in the `If-Match` of a write costs one write.
const ETAGS_MAX: usize = 8;
const LEVELS: &str = "strict, sequential, causal or eventual";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    Key,
    Scan,
    Watch,
    GetMany,
    Batch,
    Commit,
    Ids,
    OpenApi,
}

/// Each route with its path and its methods, as in `openapi.json`. The first match wins.
pub(crate) const ROUTES: [(Route, &str, &str); 8] = [
    (Route::Key, "/v1/kv/{keyspace}/{key}", "GET, HEAD, PUT, POST, DELETE"),
    (Route::Scan, "/v1/kv/{keyspace}", "GET"),
    (Route::Watch, "/v1/watch/{keyspace}", "GET, POST"),
    (Route::GetMany, "/v1/get-many", "POST"),
    (Route::Batch, "/v1/batch", "POST"),
    (Route::Commit, "/v1/commit", "POST"),
    (Route::Ids, "/v1/ids", "POST"),
    (Route::OpenApi, OPENAPI_PATH, "GET"),
];

/// The work that a request needs from the node.
#[derive(Debug)]
pub enum Call {
    /// Independent commands, and the format of their replies.
    Commands(Vec<v1::Command>, Format),
    /// A `Join`, whose reply has the clock for [`issue_key`](crate::issue_key).
    NewKey(Box<v1::Command>),
    /// A watch.
    Watch(Box<v1::WatchRequest>),
    /// The description of the API.
    OpenApi,
}

impl Call {
    /// Translates the request of a user.
    ///
    /// # Errors
    /// If any part of it is unknown or malformed.
    pub fn parse(head: &Parts, body: Bytes, user: &str) -> Result<Self, Refusal> {
        let mut request = Request::new(head, body)?;
        let mut call = request.call()?;
        request.query.finish()?;
        if let Self::Commands(commands, _) = &mut call
            && let Some(key) = header(head, IDEMPOTENCY_KEY)?
        {
            ids::assign(commands, key, user)?;
        }
        Ok(call)
    }
}

struct Request<'a> {
    head: &'a Parts,
    route: Route,
    /// Both are empty if the route has none.
    keyspace: String,
    key: Bytes,
    query: Fields,
    body: Bytes,
}

impl<'a> Request<'a> {
    fn new(head: &'a Parts, body: Bytes) -> Result<Self, Refusal> {
        let query = head.uri.query().unwrap_or_default();
        let has_key = query.split('&').any(|pair| pair.starts_with("key_base64="));
        let found = ROUTES.iter().find_map(|(route, pattern, methods)| {
            Some((*route, *methods, match_path(pattern, head.uri.path(), has_key)?))
        });
        // Not 404, which a client would take for an absent key.
        let (route, methods, (keyspace, key)) = found.ok_or_else(|| {
            invalid(format!("unknown path: use {}", ROUTES.map(|(_, path, _)| path).join(", ")))
        })?;
        if !methods.split(", ").any(|method| method == head.method.as_str()) {
            return Err(Refusal::wrong_method(methods));
        }
        check_whole(head)?;
        check_content(head, &body)?;
        let (mut query, mut key) = (Fields::of_query(query)?, Bytes::from(unescape(key)?));
        if has_key && route == Route::Key {
            if !matches!(&key[..], b"" | b"-") {
                return Err(invalid("with `key_base64`, omit the key in the path").into());
            }
            key = query.required_bytes("key")?;
        }
        let keyspace = String::from_utf8_lossy(&unescape(keyspace)?).into_owned();
        Ok(Self { head, route, keyspace, key, query, body })
    }

    fn call(&mut self) -> Result<Call> {
        let alternatives = self.precondition()?;
        let (command, shape) = match self.route {
            Route::Key if matches!(self.head.method, Method::PUT | Method::DELETE) => {
                return self.put_or_delete(alternatives);
            }
            Route::Key => self.on_key()?,
            Route::Scan => {
                let page = PageOptions {
                    keys_only: self.query.is_set("keys_only")?,
                    snapshot: self.query.is_set("snapshot")?,
                    report_marks: self.query.is_set("marks")?,
                };
                let operation = Some(operation::scan(&mut self.query, page)?);
                (v1::Command { operation, ..self.options()? }, Shape::Page(page))
            }
            Route::GetMany | Route::Commit => (self.on_keys()?, Shape::Object),
            Route::Batch => return self.batch(),
            Route::Watch => return self.watch(),
            Route::Ids => {
                self.json()?.finish()?;
                let operation = Some(Operation::Join(v1::Join { tokens: Vec::new() }));
                let join = v1::Command { operation, token: self.token()?, ..Default::default() };
                return Ok(Call::NewKey(Box::new(join)));
            }
            Route::OpenApi => return Ok(Call::OpenApi),
        };
        let commands = vec![command];
        let format = Format::new(shape, &commands);
        Ok(Call::Commands(commands, format))
    }

    /// One write for each alternative. At most one of them applies, because it gives the key a new version.
    fn put_or_delete(&mut self, alternatives: Vec<Option<Expected>>) -> Result<Call> {
        let options = self.options()?;
        let value = (self.head.method == Method::PUT).then(|| self.body.clone());
        let mut commands = Vec::new();
        for expected in alternatives {
            let (query, key, value) = (&mut self.query, self.key.clone(), value.clone());
            let operation = Some(match expected {
                Some(Expected::Exists(true)) => operation::if_exists(query, key, value)?,
                _ => operation::put_or_delete(query, key, value, expected)?,
            });
            commands.push(v1::Command { operation, ..options.clone() });
        }
        let shape = if value.is_some() { Shape::Stored } else { Shape::Object };
        let format = Format::new(shape, &commands);
        Ok(Call::Commands(commands, format))
    }

    fn on_key(&mut self) -> Result<(v1::Command, Shape)> {
        let (mut command, key) = (self.options()?, self.key.clone());
        let (operation, shape) = match self.head.method {
            Method::POST => {
                let mut body = self.json()?;
                command.ttl_ms = body.duration_ms("ttl")?.or(command.ttl_ms);
                (operation::on_key(&mut body, key, command.ttl_ms)?, Shape::Object)
            }
            _ => {
                let cached = header(self.head, "if-none-match")?.map(Etags::parse);
                let required = header(self.head, "if-match")?.map(Etags::parse);
                (Operation::Get(v1::Get { key }), Shape::Value { required, cached })
            }
        };
        command.operation = Some(operation);
        Ok((command, shape))
    }

    fn on_keys(&mut self) -> Result<v1::Command> {
        let mut body = self.json()?;
        let keyspace = body.text("keyspace")?.unwrap_or_default();
        let operation = Some(match self.route {
            Route::Commit => operation::commit(&mut body)?,
            _ => Operation::GetMany(v1::GetMany { keys: body.names("keys")?.unwrap_or_default() }),
        });
        body.finish()?;
        Ok(v1::Command { keyspace, operation, ..self.options()? })
    }

    fn batch(&mut self) -> Result<Call> {
        let (options, mut body) = (self.options()?, self.json()?);
        let commands = body.objects("operations", |item| {
            let keyspace = item.text("keyspace")?.unwrap_or_default();
            let key = item.required_bytes("key")?;
            let ttl_ms = item.duration_ms("ttl")?.or(options.ttl_ms);
            let operation = Some(operation::on_key(item, key, ttl_ms)?);
            Ok(v1::Command { keyspace, ttl_ms, operation, ..options.clone() })
        })?;
        body.finish()?;
        if commands.is_empty() {
            return Err(invalid("the batch has no `operations`"));
        }
        if commands.len() > COMMANDS_MAX {
            let message = format!("the batch has more than {COMMANDS_MAX} operations: split it");
            return Err(Error::new(Reason::BatchTooLarge, message));
        }
        let format = Format::new(Shape::Batch, &commands);
        Ok(Call::Commands(commands, format))
    }

    fn watch(&mut self) -> Result<Call> {
        let (start, end) = operation::span(&mut self.query)?;
        let since_ms = self.query.duration_ms("since")?;
        if since_ms == Some(0) {
            return Err(invalid("`since` must be at least 1ms"));
        }
        let mut watch = v1::WatchRequest {
            every_change: self.query.is_set("every_change")? || since_ms.is_some(),
            since_ms: since_ms.unwrap_or(0),
            keyspace: self.keyspace.clone(),
            start,
            end,
            level: self.query.parsed("level", LEVELS, level)?.unwrap_or(0),
            initial: self.query.is_set("initial")?,
            barrier: self.query.is_set("barrier")?,
            token: self.token()?,
            ..v1::WatchRequest::default()
        };
        let mut body = self.json()?;
        let posted = body.text("position")?;
        body.finish()?;
        // A library that reconnects repeats the body, and adds the header.
        let last = header(self.head, "last-event-id")?.filter(|id| !id.is_empty());
        if let Some(id) = last.or(posted.as_deref()) {
            events::resume(&mut watch, id)?;
        }
        Ok(Call::Watch(Box::new(watch)))
    }

    /// A command without an operation.
    fn options(&mut self) -> Result<v1::Command> {
        let (token, query) = (self.token()?, &mut self.query);
        let trace = header(self.head, "traceparent").ok().flatten().unwrap_or_default();
        let capped = |ms: u64| u32::try_from(ms).unwrap_or(u32::MAX);
        let timeout_ms = query.duration_ms("timeout")?;
        if timeout_ms == Some(0) {
            return Err(invalid("`timeout` must be at least 1ms"));
        }
        let receipt = query.parsed("receipt", "none, short or full", |text| match text {
            "none" => Some(v1::ReceiptDetail::None),
            "short" => Some(v1::ReceiptDetail::Short),
            "full" => Some(v1::ReceiptDetail::Full),
            _ => None,
        })?;
        let accept = query.list("accept", LEVELS, |json| {
            json.as_str()?.split(',').map(level).collect::<Option<Vec<_>>>()
        })?;
        // Each command of a batch gets a copy. The node rejects a list that is longer than the number of levels.
        let accept = accept.into_iter().flatten().flatten().take(Level::ALL.len() + 1).collect();
        Ok(v1::Command {
            keyspace: self.keyspace.clone(),
            token,
            traceparent: trace.chars().take(TRACEPARENT_LEN).collect(),
            accept,
            receipt: receipt.unwrap_or_default().into(),
            level: query.parsed("level", LEVELS, level)?.unwrap_or(0),
            ttl_ms: query.duration_ms("ttl")?,
            timeout_ms: timeout_ms.map_or(0, capped),
            max_staleness_ms: query.duration_ms("max_staleness")?.map(capped),
            ack_replicas: query.count("ack_replicas")?,
            ..v1::Command::default()
        })
    }

    fn token(&self) -> Result<Bytes> {
        from_base64(header(self.head, SESSION)?.unwrap_or_default()).ok_or_else(|| {
            Error::new(Reason::TokenInvalid, "`Latitude-Session` is not base64: pass it unchanged")
        })
    }

    fn json(&self) -> Result<Fields> {
        Fields::of_body(if self.body.is_empty() { b"{}".as_slice() } else { &self.body[..] })
    }

    /// The conditions of a write, one of which must hold. A condition that would have no effect is an error.
    fn precondition(&self) -> Result<Vec<Option<Expected>>> {
        let is_write = matches!(self.head.method, Method::PUT | Method::DELETE);
        let is_read = self.head.method.is_safe();
        let required = header(self.head, "if-match")?.map(Etags::parse);
        match (required, header(self.head, "if-none-match")?) {
            (None, None) => Ok(vec![None]),
            (required, _) if is_read && (required.is_none() || self.route == Route::Key) => {
                Ok(vec![None])
            }
            (None, Some("*")) if is_write => Ok(vec![Some(Expected::Exists(false))]),
            (Some(Etags::Any), None) if is_write => Ok(vec![Some(Expected::Exists(true))]),
            (Some(Etags::Versions(versions)), None) if is_write => {
                if !(1..=ETAGS_MAX).contains(&versions.len()) {
                    return Err(invalid(format!(
                        "`If-Match` must be `*`, one ETag such as \"7.0@n1#0\", or a list of up to {ETAGS_MAX}"
                    )));
                }
                Ok(versions
                    .iter()
                    .map(|version| Some(Expected::Version(version.to_wire())))
                    .collect())
            }
            _ => Err(invalid(
                "only GET, PUT and DELETE of a key take a condition, and a write takes either `If-Match` or \
                 `If-None-Match: *`",
            )),
        }
    }
}

/// Returns the keyspace and the key in a path, both still escaped. With `has_key`, the path may omit the key.
fn match_path<'a>(pattern: &str, path: &'a str, has_key: bool) -> Option<(&'a str, &'a str)> {
    let Some((before, after)) = pattern.split_once("{keyspace}") else {
        return (pattern == path).then_some(("", ""));
    };
    let rest = path.strip_prefix(before)?;
    let parts = match rest.split_once('/') {
        Some(parts) => (!after.is_empty()).then_some(parts),
        None => (after.is_empty() || has_key).then_some((rest, "")),
    };
    parts.filter(|(keyspace, _)| !keyspace.is_empty())
}

/// Refuses a body that is only a part of the value, or that is still encoded.
fn check_whole(head: &Parts) -> Result<()> {
    if head.headers.contains_key("content-range") {
        return Err(invalid("`Content-Range` is not supported: send the whole value"));
    }
    // The HTTP library removes the last coding, which must be `chunked`, and ignores the others.
    let codings = header(head, "transfer-encoding")?.unwrap_or_default();
    if codings.rsplit(',').skip(1).any(|coding| !coding.trim().eq_ignore_ascii_case("identity")) {
        return Err(invalid("`Transfer-Encoding` must be `chunked` alone"));
    }
    Ok(())
}

fn check_content(head: &Parts, body: &[u8]) -> Result<(), Refusal> {
    let media_type = header(head, "content-type")?.and_then(|text| text.split(';').next());
    let is_json =
        media_type.is_some_and(|name| name.trim().eq_ignore_ascii_case("application/json"));
    let message = match head.method {
        _ if head.headers.contains_key("content-encoding") => "`Content-Encoding` is not supported",
        // A form cannot send this type, and a script needs a preflight for it.
        Method::POST if !is_json => {
            "a POST needs `Content-Type: application/json`: to store raw bytes, use PUT"
        }
        Method::GET | Method::DELETE if !body.is_empty() => "only PUT and POST take a body",
        _ => return Ok(()),
    };
    Err(Refusal::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, &invalid(message)))
}

fn header<'a>(head: &'a Parts, name: &str) -> Result<Option<&'a str>> {
    let mut values = head.headers.get_all(name).into_iter().map(|value| value.to_str());
    match (values.next().transpose(), values.next()) {
        (Ok(value), None) => Ok(value),
        _ => Err(invalid(format!("the header `{name}` must be ASCII, and be given once"))),
    }
}

fn level(name: &str) -> Option<i32> {
    name.parse::<Level>().ok().map(|level| level.to_wire())
}
