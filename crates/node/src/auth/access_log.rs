//! Who did what: the arguments and the outcome of each call that changes the cluster, and refusals. With
//! `latitude_access=debug` in the log level, every command on data too. Lines have no values.

use std::fmt::Debug;

use latitude_types::{Error, Reason};

use super::Auth;
use crate::auth::access::{self, DataAccess, Principal};

/// The part of the log. It begins like the others, so that levels count for it.
const TARGET: &str = "latitude_access";

/// Notes the end of a call. Other nodes only pass on what was noted where it came in.
pub(crate) fn call(auth: &Auth, principal: &Principal, call: &str, error: Option<&Error>) {
    let (user, from) = (principal.name(), principal.from());
    let reason = error.map(|error| error.reason);
    let allowed = !matches!(
        reason,
        Some(Reason::PermissionDenied | Reason::Unauthenticated | Reason::RateLimited)
    );
    let outcome = reason.map_or("OK", Reason::name);
    // Any client could fill the log with other refusals, so those are noted once a minute for each user and reason.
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

/// Notes the arguments of a call that changes the cluster.
pub(crate) fn change(principal: &Principal, request: &impl Debug) {
    if !principal.is_node() {
        tracing::info!(target: TARGET, user = principal.name(), from = principal.from(), ?request);
    }
}

/// Notes a wrong password. Their rate is limited.
pub(crate) fn wrong_password(principal: &Principal) {
    // The name is the client's choice.
    let user = &principal.name()[..principal.name().floor_char_boundary(64)];
    tracing::info!(target: TARGET, user, from = principal.from(), allowed = false, outcome = Reason::Unauthenticated.name());
}

/// Notes a command on data.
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
    let start = span.start().escape_ascii();
    tracing::debug!(target: TARGET, user, from, keyspace, operation, %start, consistency = %level, allowed);
}
