//! Creates, changes, removes and lists users and roles.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use latitude_directory::{
    ANONYMOUS, Directory, ExpiringToken, RELEASE_0_7_LEVEL, ROOT, Right, Role, User, key,
};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::set_user_request::Change;
use latitude_rpc::{FromWire, ToWire};
use latitude_types::{Error, KEY_LEN_MAX, Level, NodeId, Rate};
use tokio::time::Instant;

use crate::admin::forward::{call_nodes, forwarded};
use crate::admin::invalid;
use crate::auth::Auth;
use crate::auth::login::{token_hash, token_id};
use crate::kv::request::ttl_of;
use crate::kv::{Kv, meta};
use crate::replica::Replicas;

const NAME_LEN_MAX: usize = 64;
const PASSWORD_LEN: RangeInclusive<usize> = 8..=256;
pub(super) const SUBJECT_LEN_MAX: usize = 256;
pub(super) const TOKENS_MAX: usize = 16;
/// The initial limits of the user `anonymous`.
const ANONYMOUS_OPERATIONS: Rate = Rate::per_second(100, 100);
const ANONYMOUS_BYTES: Rate = Rate::per_second(1 << 20, 1 << 20);

fn reserved_name(name: &str) -> Error {
    invalid(format!("{name:?} is reserved for node certificates: choose another name"))
}

/// Creates, changes or removes a user.
pub(crate) async fn set_user(
    auth: &Auth,
    kv: &Kv,
    request: v1::SetUserRequest,
) -> Result<v1::SetUserReply, Error> {
    let (change, name) = (request.change(), request.name.clone());
    check_name(&name)?;
    if name == ROOT {
        return Err(invalid(format!(
            "user {ROOT:?} cannot be changed: it has all rights, and logs in only with its certificate"
        )));
    }
    let directory = meta::newest(&kv.replicas, Instant::now()).await?;
    let known = directory.users().user(&name);
    let missing = || {
        invalid(format!(
            "there is no user {name:?}: create it with `latitude admin user create {name}`"
        ))
    };
    let mut user = match (change, known) {
        (Change::Unspecified, _) => return Err(invalid("the request specifies no change".into())),
        (Change::Create, Some(_)) => return Err(invalid(format!("user {name:?} already exists"))),
        (Change::Create, None) if name == kv.host.net.node_name() => {
            return Err(reserved_name(&name));
        }
        (Change::Create, None) => User {
            name: name.clone(),
            operations: (name == ANONYMOUS).then_some(ANONYMOUS_OPERATIONS),
            bytes: (name == ANONYMOUS).then_some(ANONYMOUS_BYTES),
            ..User::default()
        },
        (Change::Remove, None) => {
            return Err(absent(kv, format!("there is no user {name:?}")).await);
        }
        (_, None) => return Err(missing()),
        (_, Some(known)) => known.clone(),
    };
    if change == Change::Remove {
        meta::delete(kv, &key::user(&name)).await?;
        let unconfirmed_nodes = propagate(&kv.replicas).await;
        return Ok(v1::SetUserReply { unconfirmed_nodes, ..v1::SetUserReply::default() });
    }
    if change == Change::Alter && !request.roles.is_empty() {
        return Err(invalid("cannot alter the roles of a user: grant or revoke them".into()));
    }
    let token = set_credentials(auth, kv, &directory, &mut user, &request).await?;
    for (limit, wire) in
        [(&mut user.operations, request.operations), (&mut user.bytes, request.bytes)]
    {
        if let Some(wire) = wire {
            *limit = (wire.count > 0).then(|| wire.try_into()).transpose()?;
        }
    }
    for role in request.roles {
        if change == Change::Revoke {
            if !user.roles.remove(&role) {
                let message = format!("user {name:?} does not have the role {role:?}");
                return Err(absent(kv, message).await);
            }
        } else if directory.users().role(&role).is_some() {
            user.roles.insert(role);
        } else {
            return Err(invalid(format!(
                "there is no role {role:?}: create it with `latitude admin role create {role}`"
            )));
        }
    }
    write_user(kv, known, &user).await?;
    let user = Some(user_to_wire(&user));
    let unconfirmed_nodes = propagate(&kv.replicas).await;
    Ok(v1::SetUserReply { user, token: token.unwrap_or_default(), unconfirmed_nodes })
}

/// Changes a user's credentials. Returns the new token, if one was requested.
async fn set_credentials(
    auth: &Auth,
    kv: &Kv,
    directory: &Directory,
    user: &mut User,
    request: &v1::SetUserRequest,
) -> Result<Option<String>, Error> {
    let v1::SetUserRequest { name, password, revoke_tokens, cert_subject, .. } = request;
    let new_token = request.new_token || request.new_token_ttl_ms.is_some();
    if name == ANONYMOUS && (password.is_some() || new_token || cert_subject.is_some()) {
        return Err(invalid(format!(
            "user {ANONYMOUS:?} cannot have credentials: it is for clients that send none"
        )));
    }
    if let Some(subject) = cert_subject {
        if subject.len() > SUBJECT_LEN_MAX || subject == ROOT {
            return Err(invalid(format!(
                "a certificate subject must have at most {SUBJECT_LEN_MAX} bytes, and must not be {ROOT:?}"
            )));
        }
        if subject == auth.host.net.node_name() {
            return Err(reserved_name(subject));
        }
        user.cert_subject = Some(subject.clone()).filter(|subject| !subject.is_empty());
    }
    let subject = user.subject();
    if let Some(other) = directory.users().of_subject(subject).filter(|other| other.name != *name) {
        return Err(invalid(format!(
            "certificates of {subject:?} belong to user {:?}",
            other.name
        )));
    }
    match password.as_deref() {
        None => {}
        Some("") => user.password = None,
        Some(new) if PASSWORD_LEN.contains(&new.chars().count()) => {
            user.password = Some(auth.logins.hash(new.to_owned()).await?);
        }
        Some(_) => {
            let (least, most) = PASSWORD_LEN.into_inner();
            return Err(invalid(format!("a password must have {least} to {most} characters")));
        }
    }
    for id in revoke_tokens {
        if !user.all_tokens().any(|hash| token_id(hash) == *id) {
            // Omit the id from the error: it may be the token itself, by mistake.
            let message =
                format!("user {name:?} has no token with this id: see `latitude admin user list`");
            return Err(absent(kv, message).await);
        }
        user.tokens.retain(|hash| token_id(hash) != *id);
        user.expiring_tokens.retain(|token| token_id(&token.hash) != *id);
    }
    new_token.then(|| add_token(auth, directory, user, request.new_token_ttl_ms)).transpose()
}

/// Gives a user a new token, and removes its expired ones.
fn add_token(
    auth: &Auth,
    directory: &Directory,
    user: &mut User,
    ttl_ms: Option<u64>,
) -> Result<String, Error> {
    let (token, now_ms) = (auth.logins.new_token(), auth.host.clock.estimate().unix_ms());
    let hash = token_hash(&token);
    user.expiring_tokens.retain(|token| token.expires_at_ms > now_ms);
    match ttl_ms {
        None => user.tokens.push(hash),
        Some(ms) => {
            let limits = |_| format!("a token must expire in 1 ms to 3650 days, not in {ms} ms");
            ttl_of(ms).map_err(limits).map_err(invalid)?;
            check_tokens_can_expire(directory)?;
            user.expiring_tokens.push(ExpiringToken { hash, expires_at_ms: now_ms + ms });
        }
    }
    if user.all_tokens().count() > TOKENS_MAX {
        let name = &user.name;
        return Err(invalid(format!(
            "user {name:?} has reached the limit of {TOKENS_MAX} tokens: revoke one"
        )));
    }
    Ok(token)
}

/// A node of 0.6 cannot read the record of a user with such a token.
pub(super) fn check_tokens_can_expire(directory: &Directory) -> Result<(), Error> {
    if directory.enabled_level() >= RELEASE_0_7_LEVEL {
        return Ok(());
    }
    meta::check_founded(directory)?;
    Err(invalid(format!(
        "a token with an expiry needs feature level {RELEASE_0_7_LEVEL}: upgrade every node, and run `latitude admin \
         upgrade finish`"
    )))
}

/// Waits until all reachable nodes have loaded a change, so that it is enforced when the command returns. Returns the
/// nodes that have not confirmed it.
pub(super) async fn propagate(replicas: &Replicas) -> Vec<u32> {
    let cluster = &replicas.cluster;
    let nodes = cluster.other_nodes();
    let others = call_nodes(cluster, &nodes, |mut admin| async move {
        admin.list_users(forwarded(v1::ListUsersRequest {})).await
    });
    let (refreshed, (_, missing)) = futures::join!(refresh_durably(replicas, true), others);
    let own = cluster.node().ok().filter(|_| refreshed.is_err()).map(|node| node.0);
    own.into_iter().chain(missing.iter().map(|missing| missing.node)).collect()
}

/// The error for the removal of a user, role or token that does not exist. The operator may be repeating a removal that
/// some nodes had not confirmed.
async fn absent(kv: &Kv, message: String) -> Error {
    let unconfirmed = propagate(&kv.replicas).await;
    let nodes: Vec<_> = unconfirmed.iter().map(|id| NodeId(*id).to_string()).collect();
    invalid(match nodes.is_empty() {
        true => format!("{message} (confirmed by every node)"),
        false => format!("{message} (not confirmed by {})", nodes.join(", ")),
    })
}

/// Loads the latest users and syncs the store. Entries are applied without a sync, so a node that restarted
/// during a partition would otherwise not know that they were committed.
async fn refresh_durably(replicas: &Replicas, needs_quorum: bool) -> Result<(), Error> {
    if needs_quorum {
        meta::newest_with_quorum(replicas).await?;
    } else {
        replicas.refresh_catalog().await;
    }
    // A failed sync stops the node.
    let _ = replicas.host.committer.durable().await;
    Ok(())
}

/// Creates, replaces or removes a role.
pub(crate) async fn set_role(
    kv: &Kv,
    request: v1::SetRoleRequest,
) -> Result<v1::SetRoleReply, Error> {
    let wire = request.role.ok_or_else(|| invalid("the request specifies no role".into()))?;
    check_name(&wire.name)?;
    let directory = meta::newest(&kv.replicas, Instant::now()).await?;
    let known = directory.users().role(&wire.name);
    if request.remove {
        if known.is_none() {
            let message = format!("there is no role {:?}", wire.name);
            return Err(absent(kv, message).await);
        }
        // Delete the role first, so that its rights end immediately.
        meta::delete(kv, &key::role(&wire.name)).await?;
        revoke_from_all(kv, &directory, &wire.name).await?;
        return Ok(v1::SetRoleReply { unconfirmed_nodes: propagate(&kv.replicas).await });
    }
    if known.is_some() && !request.replace {
        return Err(invalid(format!(
            "role {:?} already exists: use --replace to change it for all its users",
            wire.name
        )));
    }
    let role = role_from_wire(wire)?;
    if known.is_none() {
        // An interrupted removal may have left a role of this name on some users.
        revoke_from_all(kv, &directory, &role.name).await?;
    }
    meta::replace(kv, known, &role).await?;
    Ok(v1::SetRoleReply { unconfirmed_nodes: propagate(&kv.replicas).await })
}

/// Revokes a role from every user that has it.
pub(super) async fn revoke_from_all(
    kv: &Kv,
    directory: &Directory,
    role: &str,
) -> Result<(), Error> {
    for user in directory.users().users().filter(|user| user.roles.contains(role)) {
        let mut changed = user.clone();
        changed.roles.remove(role);
        write_user(kv, Some(user), &changed).await?;
    }
    Ok(())
}

async fn write_user(kv: &Kv, known: Option<&User>, user: &User) -> Result<(), Error> {
    if known == Some(user) {
        return Ok(());
    }
    meta::replace(kv, known, user).await
}

/// Lists all users and roles. The list is current if the meta range is reachable. Otherwise a call that
/// `confirms` a change for [`propagate`] fails.
pub(crate) async fn list(replicas: &Replicas, confirms: bool) -> Result<v1::ListUsersReply, Error> {
    refresh_durably(replicas, confirms).await?;
    let directory = replicas.cluster.catalog.current();
    let users = directory.users();
    Ok(v1::ListUsersReply {
        users: users.users().map(user_to_wire).collect(),
        roles: users.roles().map(role_to_wire).collect(),
    })
}

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    if !name.is_empty() && name.len() <= NAME_LEN_MAX && name.chars().all(is_allowed) {
        return Ok(());
    }
    Err(invalid(format!(
        "invalid name {name:?}: use 1 to {NAME_LEN_MAX} letters, digits, `-`, `_`, `.` and `@`"
    )))
}

pub(super) fn user_to_wire(user: &User) -> v1::User {
    let expiry = |token: &ExpiringToken| v1::TokenExpiry {
        id: token_id(&token.hash),
        at_unix_ms: token.expires_at_ms,
    };
    v1::User {
        name: user.name.clone(),
        roles: user.roles.iter().cloned().collect(),
        has_password: user.password.is_some(),
        token_ids: user.all_tokens().map(token_id).collect(),
        token_expiries: user.expiring_tokens.iter().map(expiry).collect(),
        cert_subject: user.cert_subject.clone().unwrap_or_default(),
        operations: user.operations.map(Into::into),
        bytes: user.bytes.map(Into::into),
    }
}

pub(super) fn role_to_wire(role: &Role) -> v1::RoleGrant {
    v1::RoleGrant {
        name: role.name.clone(),
        rights: role.rights.iter().map(|right| right.name().to_owned()).collect(),
        keyspace: role.keyspace.clone().unwrap_or_default(),
        prefix: role.prefix.clone().into(),
        max_level: role.level_max.to_wire(),
    }
}

pub(super) fn role_from_wire(wire: v1::RoleGrant) -> Result<Role, Error> {
    let right = |name: &String| {
        let found = Right::ALL.into_iter().find(|right| right.name() == name);
        found.ok_or_else(|| {
            let names = Right::ALL.map(Right::name).join(", ");
            invalid(format!("unknown right {name:?}: the rights are {names}"))
        })
    };
    let rights = wire.rights.iter().map(right).collect::<Result<BTreeSet<_>, _>>()?;
    if rights.is_empty() {
        return Err(invalid("the role allows nothing: specify at least one right".into()));
    }
    let is_limited = !wire.keyspace.is_empty() || !wire.prefix.is_empty() || wire.max_level != 0;
    if is_limited && rights.iter().any(|right| matches!(right, Right::Monitor | Right::Admin)) {
        let message = "`monitor` and `admin` apply to the whole cluster: a role with a keyspace, a prefix or a \
         level can have only `read` and `write`";
        return Err(invalid(message.into()));
    }
    if wire.prefix.len() > KEY_LEN_MAX {
        return Err(invalid(format!(
            "the prefix is longer than the key limit of {KEY_LEN_MAX} bytes"
        )));
    }
    Ok(Role {
        name: wire.name,
        rights,
        keyspace: Some(wire.keyspace).filter(|name| !name.is_empty()),
        prefix: wire.prefix.to_vec(),
        level_max: Option::<Level>::from_wire(wire.max_level)?.unwrap_or(Level::Strict),
    })
}
