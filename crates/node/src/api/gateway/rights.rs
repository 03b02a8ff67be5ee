//! The rights that a request needs for each of its keys.

use latitude_directory::KeyspaceRecord;
use latitude_directory::Right::{self, Read, Write};
use latitude_range::Op;
use latitude_types::{Error, Key, KeySpan, Level};

use crate::auth::access::{self, DataAccess, Principal};
use crate::auth::{Auth, access_log};
use crate::kv::commit::request::Commit;
use crate::kv::consumers;
use crate::kv::lookup::CONSUMERS;
use crate::kv::request::{Operation, Request};

/// Like [`authorize`], in the keyspace of each condition and write.
pub(super) fn authorize_commit(
    auth: &Auth,
    principal: &Principal,
    commit: &Commit,
) -> Result<(), Error> {
    let (directory, level) = (auth.cluster.catalog.current(), commit.request.plan.level);
    let check_span = |keyspace: &str, span: &dyn Fn() -> KeySpan, rights: &'static [Right]| {
        let command = DataAccess { operation: "commit", keyspace, span, level, rights };
        let allowed = access::check_command(principal, &command, &directory);
        access_log::command(principal, &command, &allowed);
        allowed
    };
    let check = |keyspace: &str, key: &Key, rights: &'static [Right]| {
        check_span(keyspace, &|| KeySpan::of_key(key), rights)
    };
    for (keyspace, condition) in &commit.conditions {
        match condition.span() {
            Some(span) => check_span(&keyspace.name, &|| span.clone(), &[Read])?,
            None => check(&keyspace.name, &condition.key, &[Read])?,
        }
    }
    commit.writes.iter().try_for_each(|(keyspace, write)| {
        check(&keyspace.name, &write.key, rights_in_transaction(&write.op))
    })?;
    commit.writes.iter().try_for_each(|(keyspace, write)| {
        authorize_hold(auth, principal, keyspace, &write.key, &write.op)
    })
}

/// A transaction returns no sum, so a plain add to a counter reveals nothing. Bounds, reports, and the errors of an add to
/// a register do.
fn rights_in_transaction(op: &Op) -> &'static [Right] {
    if op.traits().reads_value() && !matches!(op, Op::Add { .. }) {
        &[Write, Read]
    } else {
        &[Write]
    }
}

/// Checks and logs the access to each key, up to the first denial.
pub(super) fn authorize(
    auth: &Auth,
    principal: &Principal,
    request: &Request,
    keyspace: &KeyspaceRecord,
) -> Result<(), Error> {
    authorize_keys(auth, principal, request, &keyspace.name)?;
    let check = |key: &Key, op: &Op| authorize_hold(auth, principal, keyspace, key, op);
    match &request.operation {
        Operation::Write { transaction: Some(transaction), .. } => {
            transaction.writes.iter().try_for_each(|write| check(&write.key, &write.op))
        }
        Operation::Write { key, op, .. } => check(key, op),
        Operation::Get { .. } | Operation::GetMany { .. } | Operation::Scan(_) => Ok(()),
    }
}

/// The state of a consumer makes nodes keep the deletions in its prefix, so its writer needs `read` there, at any level.
/// The right `admin` also suffices, because a restore writes the states of all consumers.
fn authorize_hold(
    auth: &Auth,
    principal: &Principal,
    keyspace: &KeyspaceRecord,
    key: &Key,
    op: &Op,
) -> Result<(), Error> {
    if !keyspace.log_only || keyspace.name != CONSUMERS {
        return Ok(());
    }
    let Some((followed, span)) = consumers::held_by(key, op) else { return Ok(()) };
    let directory = auth.cluster.catalog.current();
    let command = DataAccess {
        operation: "consume",
        keyspace: &followed,
        span: &|| span.clone(),
        level: Level::Eventual,
        rights: &[Read],
    };
    let allowed = access::check_admin(principal, &directory)
        .or_else(|_| access::check_command(principal, &command, &directory));
    access_log::command(principal, &command, &allowed);
    allowed
}

fn authorize_keys(
    auth: &Auth,
    principal: &Principal,
    request: &Request,
    keyspace: &str,
) -> Result<(), Error> {
    let directory = auth.cluster.catalog.current();
    let (operation, level) = (request.operation.name(), request.plan.level);
    let check = |span: &dyn Fn() -> KeySpan, rights: &'static [Right]| {
        let command = DataAccess { operation, keyspace, span, level, rights };
        let allowed = access::check_command(principal, &command, &directory);
        access_log::command(principal, &command, &allowed);
        allowed
    };
    let check_key = |key: &Key, rights: &'static [Right]| check(&|| KeySpan::of_key(key), rights);
    match &request.operation {
        Operation::Get { key } => check_key(key, &[Read]),
        Operation::GetMany { keys } => keys.iter().try_for_each(|key| check_key(key, &[Read])),
        Operation::Scan(scan) => check(&|| scan.span.clone(), &[Read]),
        Operation::Write { transaction: Some(transaction), .. } => {
            transaction.conditions.iter().try_for_each(|of| check_key(&of.key, &[Read]))?;
            let mut writes = transaction.writes.iter();
            writes.try_for_each(|write| check_key(&write.key, rights_in_transaction(&write.op)))
        }
        // It can take a key above the size limit.
        Operation::Write { key, op: Op::Load(_), .. } => {
            access::check_admin(principal, &directory)?;
            check_key(key, &[Write])
        }
        // The reply reveals the key's value.
        Operation::Write { key, op, .. } if op.traits().reads_value() => {
            check_key(key, &[Write, Read])
        }
        Operation::Write { key, .. } => check_key(key, &[Write]),
    }
}
