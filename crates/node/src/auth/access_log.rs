//! The access log: denials, bulk reads and deletions, and the arguments and outcome of each call that changes the
//! cluster. The log level `latitude_access=debug` adds every command on data. Stored values are never logged.

use std::fmt::{Debug, Write};

use latitude_types::{Error, Reason};

use super::Auth;
use crate::auth::access::{self, DataAccess, Principal};
use crate::auth::bulk_log::Line;

/// The log target. It logs at info unless the log filter names it.
const TARGET: &str = "latitude_access";

/// Logs the outcome of a call. A forwarded call is logged by the node that first received it.
pub(crate) fn call(auth: &Auth, principal: &Principal, call: &str, error: Option<&Error>) {
    let (user, from) = (principal.name(), principal.from());
    let reason = error.map(|error| error.reason);
    let allowed = !matches!(
        reason,
        Some(Reason::PermissionDenied | Reason::Unauthenticated | Reason::RateLimited)
    );
    let outcome = reason.map_or("OK", Reason::name);
    // Any client could flood the log with other denials, so those are logged once a minute for each user and
    // reason.
    let is_always = access::is_administration(call)
        && !principal.is_node()
        && !principal.is_anonymous()
        && reason != Some(Reason::RateLimited);
    let why = error.map(|error| error.message.as_str());
    if is_always || !allowed && auth.refusals.should_log((user.to_owned(), outcome)) {
        tracing::info!(target: TARGET, user, from, call, allowed, outcome, why);
    } else if !allowed {
        tracing::debug!(target: TARGET, user, from, call, allowed, outcome, why);
    }
}

/// Logs the arguments of a call that changes the cluster.
pub(crate) fn change(principal: &Principal, request: &impl Debug) {
    if !principal.is_node() {
        tracing::info!(target: TARGET, user = principal.name(), from = principal.from(), ?request);
    }
}

/// Logs a wrong password. Failed logins are rate-limited, so this needs no throttle.
pub(crate) fn wrong_password(user: &str, from: &str) {
    // The client chooses the name, so truncate it.
    let user = &user[..user.floor_char_boundary(64)];
    tracing::info!(target: TARGET, user, from, allowed = false, outcome = Reason::Unauthenticated.name());
}

/// Logs a command on data.
pub(crate) fn command(
    principal: &Principal,
    command: &DataAccess<'_>,
    allowed: &Result<(), Error>,
) {
    if !tracing::enabled!(target: TARGET, tracing::Level::DEBUG) {
        return;
    }
    let (user, from, span) = (principal.name(), principal.from(), (command.span)());
    let DataAccess { operation, keyspace, level, .. } = *command;
    let allowed = allowed.is_ok();
    let start = key_text(span.start());
    tracing::debug!(target: TARGET, user, from, keyspace, operation, start, consistency = %level, allowed);
}

/// Logs a bulk read or deletion.
pub(super) fn bulk(line: &Line) {
    tracing::info!(
        target: TARGET,
        user = line.user.as_str(),
        from = line.from.as_str(),
        keyspace = line.keyspace.as_str(),
        operation = line.operation.name(),
        start = key_text(line.span.start()),
        end = line.span.end().map(key_text),
        read = line.read,
        deleted = line.deleted,
        took_ms = line.took.as_millis() as u64,
        summary = line.is_summary.then_some(true),
        outcome = line.outcome(),
    );
}

/// A key as text that cannot end a line or control a terminal. Such bytes, and `%`, are written as in a URL.
fn key_text(key: &[u8]) -> String {
    let mut text = String::new();
    let escape = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            let _ = write!(text, "%{byte:02X}");
        }
    };
    for chunk in key.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter.is_alphanumeric() || letter.is_ascii_punctuation() || letter == ' ' {
                true if letter != '%' => text.push(letter),
                _ => escape(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        escape(&mut text, chunk.invalid());
    }
    text
}
