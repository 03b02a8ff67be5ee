//! Who did what: one log line for each call that changes the cluster, and for each call that a user was refused. With
//! `latitude_access=debug` in the log level, for every command on data too. Lines have no values.

use std::fmt::Debug;

use latitude_types::{Error, Reason};

use crate::access::Asker;
use crate::request::Request;

/// The part of the log. It begins like the others, so that levels count for it.
const TARGET: &str = "latitude_access";

/// Notes a call. Other nodes only pass on what was noted where it came in.
pub(crate) fn call(asker: &Asker, path: &str, changes: bool, allowed: &Result<(), Error>) {
    let (user, from) = (asker.name(), asker.from());
    match allowed {
        // Any client could fill the log with these.
        Err(error) if error.reason != Reason::PermissionDenied || asker.is_anonymous() => {
            tracing::debug!(target: TARGET, user, from, call = path, allowed = false, reason = %error.reason);
        }
        Err(error) => {
            tracing::info!(target: TARGET, user, from, call = path, allowed = false, reason = %error.reason);
        }
        Ok(()) if changes && !asker.is_node() => {
            tracing::info!(target: TARGET, user, from, call = path, allowed = true);
        }
        Ok(()) => {}
    }
}

/// Notes the arguments of a call that changes the cluster.
pub(crate) fn change(asker: &Asker, request: &impl Debug) {
    if !asker.is_node() {
        tracing::info!(target: TARGET, user = asker.name(), from = asker.from(), ?request);
    }
}

/// Notes a wrong password. Their rate is limited.
pub(crate) fn wrong_password(asker: &Asker) {
    // The name is the client's choice.
    let user = &asker.name()[..asker.name().floor_char_boundary(64)];
    tracing::info!(target: TARGET, user, from = asker.from(), allowed = false, reason = %Reason::Unauthenticated);
}

/// Notes a command on data.
pub(crate) fn command(
    asker: &Asker,
    request: &Request,
    keyspace: &str,
    allowed: &Result<(), Error>,
) {
    if !tracing::enabled!(target: TARGET, tracing::Level::DEBUG) {
        return;
    }
    let (user, from, span) = (asker.name(), asker.from(), request.span());
    let (operation, level, allowed) =
        (request.operation.name(), request.plan.level, allowed.is_ok());
    let start = span.start().escape_ascii();
    tracing::debug!(target: TARGET, user, from, keyspace, operation, %start, %level, allowed);
}
