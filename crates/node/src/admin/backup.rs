//! The calls that backups and restores need besides watches and writes.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use latitude_directory::{
    ANONYMOUS, Directory, ExpiringToken, KeyspaceRecord, ROOT, User, is_restore_keyspace,
};
use latitude_placement::SPLIT_RANGES_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeySpan, KeyspaceId, Rate, Reason};
use tokio::time::Instant;

use super::backup_records::may_save;
use super::invalid;
use super::keyspaces::{homes, keyspace_status};
use super::users::{
    SUBJECT_LEN_MAX, TOKENS_MAX, check_name, check_tokens_can_expire, propagate, revoke_from_all,
    role_from_wire, role_to_wire, user_to_wire,
};
use crate::auth::access::Principal;
use crate::cluster::Cluster;
use crate::kv::deadlines::Wait;
use crate::kv::read::cut::whole;
use crate::kv::{Kv, meta};
use crate::replica::Replicas;

/// The start of every password hash that a node creates. The parameters bound the time and memory of a login.
const HASH_PREFIX: &str = "$argon2id$v=19$m=19456,t=2,p=1$";
const HASH_LEN_MAX: usize = 256;
/// How long the leaders may take to agree on the moment of a backup.
const CUT_TIMEOUT: Wait = Wait { fixed: Duration::from_secs(5), round_trips: 12 };

pub(crate) async fn export_keyspaces(
    kv: &Kv,
    principal: &Principal,
    cut: &[u32],
) -> Result<v1::ExportKeyspacesReply, Error> {
    let until = Instant::now() + CUT_TIMEOUT.duration(&kv.cluster.peers);
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    let wanted: BTreeSet<_> = cut.iter().copied().map(KeyspaceId).collect();
    let cut: Vec<_> =
        directory.keyspaces().map(|record| record.id).filter(|id| wanted.contains(id)).collect();
    // A cut pauses writers, so it needs the same right as a read that takes one.
    if !may_save(principal, &directory, &cut) {
        let message = "the moment of a backup needs the right `read` on all keys of its keyspaces";
        return Err(Error::new(Reason::PermissionDenied, message));
    }
    let time = whole::of_keyspaces(kv, &cut.into_iter().collect(), until).await?;
    let exported = |record: &KeyspaceRecord| v1::ExportedKeyspace {
        keyspace_id: record.id.0,
        settings: Some(settings(&directory, record)),
    };
    let keyspaces = directory.keyspaces().map(|record| exported(record)).collect();
    Ok(v1::ExportKeyspacesReply { keyspaces, cut_time: time.unwrap_or_default().0 })
}

/// The request that creates a keyspace like this one.
pub(super) fn settings(
    directory: &Directory,
    record: &KeyspaceRecord,
) -> v1::CreateKeyspaceRequest {
    let status = keyspace_status(directory, record);
    let all = KeySpan::all();
    let ranges: Vec<_> = directory.ranges_in(record.id, &all).collect();
    let step = ranges.len().div_ceil(SPLIT_RANGES_MAX).max(1);
    let bounds = ranges.iter().step_by(step).skip(1);
    v1::CreateKeyspaceRequest {
        name: status.name,
        r#type: status.r#type,
        ranges: 0,
        split_at: bounds.map(|range| Bytes::copy_from_slice(range.span.start())).collect(),
        place: status.place,
        log_only: status.log_only,
        default_level: status.default_level,
        value_len_max: status.value_len_max,
        learners: status.learners,
        prefer: status.prefer,
        follow_readers: Some(status.follow_readers),
        default_ttl_ms: status.default_ttl_ms,
        group_separator: status.group_separator,
        keep_deletes_ms: status.keep_deletes_ms,
        keep_changes_ms: status.keep_changes_ms,
        compress: record.options.uncompressed.then_some(false),
        max_size_bytes: status.max_size_bytes,
        homes: directory.homes(record.id).iter().map(homes::to_wire).collect(),
    }
}

pub(crate) async fn export_users(replicas: &Replicas) -> Result<v1::Accounts, Error> {
    Ok(accounts(&*meta::newest_with_quorum(replicas).await?))
}

pub(super) fn accounts(directory: &Directory) -> v1::Accounts {
    let expiring = |token: &ExpiringToken| v1::ExpiringToken {
        hash: Bytes::copy_from_slice(&token.hash),
        expires_at_unix_ms: token.expires_at_ms,
    };
    let account = |user: &User| v1::Account {
        user: Some(user_to_wire(user)),
        password_hash: user.password.clone().unwrap_or_default(),
        token_hashes: user.tokens.iter().map(|hash| Bytes::copy_from_slice(hash)).collect(),
        expiring_tokens: user.expiring_tokens.iter().map(expiring).collect(),
    };
    let users = directory.users();
    v1::Accounts {
        roles: users.roles().map(role_to_wire).collect(),
        users: users.users().map(account).collect(),
    }
}

/// Creates the roles and users that do not exist. It checks all of them before it writes one.
pub(crate) async fn import_users(
    kv: &Kv,
    accounts: v1::Accounts,
) -> Result<v1::ImportUsersReply, Error> {
    let directory = meta::newest_with_quorum(&kv.replicas).await?;
    let mut roles = Vec::new();
    for mut wire in accounts.roles {
        check_name(&wire.name)?;
        // An exported role without a limit has this level, which a request for `admin` or `monitor` must not name.
        if wire.max_level() == v1::Level::Strict {
            wire.set_max_level(v1::Level::Unspecified);
        }
        let role = role_from_wire(wire)?;
        match directory.users().role(&role.name) {
            None => roles.push(role),
            Some(known) if *known == role => {}
            Some(_) => {
                let name = role.name;
                return Err(invalid(format!("role {name:?} exists with other rights: drop it")));
            }
        }
    }
    let (mut users, mut kept) = (Vec::<User>::new(), Vec::new());
    for account in accounts.users {
        let mut user = user_from_wire(account, kv.host.net.node_name())?;
        // A role that is created later under such a name must not grant anything to this user.
        user.roles.retain(|name| {
            directory.users().role(name).is_some() || roles.iter().any(|role| role.name == *name)
        });
        match directory.users().user(&user.name) {
            None => {
                check_subject(&directory, &users, &user)?;
                if !user.expiring_tokens.is_empty() {
                    check_tokens_can_expire(&directory)?;
                }
                users.push(user);
            }
            Some(known) if *known == user => {}
            Some(_) => kept.push(user.name),
        }
    }
    for role in &roles {
        revoke_from_all(kv, &directory, &role.name).await?;
        meta::replace(kv, None, role).await?;
    }
    for user in &users {
        meta::replace(kv, None, user).await?;
    }
    propagate(&kv.replicas).await;
    Ok(v1::ImportUsersReply { kept })
}

fn check_subject(directory: &Directory, new: &[User], user: &User) -> Result<(), Error> {
    let subject = user.subject();
    let known = directory.users().of_subject(subject);
    match known.or_else(|| new.iter().find(|other| other.subject() == subject)) {
        Some(other) => Err(invalid(format!(
            "user {:?} cannot be created: certificates of {subject:?} belong to user {:?}",
            user.name, other.name
        ))),
        None => Ok(()),
    }
}

/// Applies the same limits as `SetUser`. `node_name` is the subject of node certificates.
fn user_from_wire(account: v1::Account, node_name: &str) -> Result<User, Error> {
    let v1::Account { user, password_hash, token_hashes, expiring_tokens } = account;
    let v1::User { name, roles, cert_subject, operations, bytes, .. } = user.unwrap_or_default();
    check_name(&name)?;
    let refused = |why: &str| invalid(format!("user {name:?} cannot be created: {why}"));
    let tokens = token_hashes.iter().map(|hash| hash[..].try_into().ok());
    let expiring = expiring_tokens.iter().map(|token| {
        let hash = token.hash[..].try_into().ok()?;
        Some(ExpiringToken { hash, expires_at_ms: token.expires_at_unix_ms })
    });
    let token_count = token_hashes.len() + expiring_tokens.len();
    let all = tokens.collect::<Option<Vec<_>>>().zip(expiring.collect::<Option<Vec<_>>>());
    let all = all.filter(|_| token_count <= TOKENS_MAX);
    let (tokens, expiring_tokens) = all.ok_or_else(|| refused("its tokens are invalid"))?;
    let password = Some(password_hash).filter(|hash| !hash.is_empty());
    let cert_subject = Some(cert_subject).filter(|subject| !subject.is_empty());
    let is_valid = |hash: &String| hash.starts_with(HASH_PREFIX) && hash.len() <= HASH_LEN_MAX;
    if !password.as_ref().is_none_or(is_valid) {
        return Err(refused("its password hash has an unknown form"));
    }
    if cert_subject.as_ref().is_some_and(|subject| subject.len() > SUBJECT_LEN_MAX) {
        return Err(refused("its certificate subject is too long"));
    }
    if cert_subject.iter().chain([&name]).any(|name| name == ROOT || name == node_name) {
        return Err(refused("its name or its certificate subject is reserved"));
    }
    if name == ANONYMOUS && (password.is_some() || cert_subject.is_some() || token_count > 0) {
        return Err(refused("it cannot have credentials"));
    }
    let operations = operations.map(Rate::try_from).transpose()?;
    let bytes = bytes.map(Rate::try_from).transpose()?;
    let roles = roles.into_iter().collect();
    Ok(User { name, roles, cert_subject, password, tokens, expiring_tokens, operations, bytes })
}

/// One warning for each restore that is running or was interrupted.
pub(super) fn unfinished_restores(cluster: &Cluster) -> Vec<String> {
    let directory = cluster.catalog.current();
    let names = directory.keyspaces().map(|keyspace| &keyspace.name);
    let warning = |name| {
        format!(
            "a restore is running or was interrupted, so its keyspaces may be incomplete: run the same \
             `latitude restore` again, or give it up by dropping the keyspace {name}"
        )
    };
    names.filter(|name| is_restore_keyspace(name)).map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::adapters::SystemSecrets;
    use crate::host::ports::Secrets;

    fn account(name: &str, subject: &str, password_hash: &str, token_len: usize) -> v1::Account {
        let user =
            v1::User { name: name.into(), cert_subject: subject.into(), ..Default::default() };
        let token_hashes = vec![vec![7; token_len].into()];
        v1::Account {
            user: Some(user),
            password_hash: password_hash.into(),
            token_hashes,
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn the_hash_of_a_new_password_can_be_imported() {
        let hash = SystemSecrets.hash("correct horse".into()).await.unwrap();
        let user = user_from_wire(account("ada", "", &hash, 32), "node").unwrap();
        assert_eq!((user.password, user.tokens), (Some(hash), vec![[7; 32]]));
    }

    #[test]
    fn an_expiring_token_in_a_backup_keeps_its_stored_bytes() {
        let stored =
            [&b"\x0a\x05\x0a\x03ada\x22\x25\x0a\x20"[..], &[8; 32], b"\x10\xac\x02"].concat();
        let account = <v1::Account as prost::Message>::decode(&stored[..]).unwrap();
        let user = user_from_wire(account, "node").unwrap();
        let token = ExpiringToken { hash: [8; 32], expires_at_ms: 300 };
        assert_eq!((user.tokens, user.expiring_tokens), (vec![], vec![token]));
    }

    #[test]
    fn an_account_that_set_user_could_not_create_is_refused() {
        let costly = "$argon2id$v=19$m=4000000000,t=2,p=1$c2FsdHNhbHQ$aGFzaA";
        for (account, why) in [
            (account("ada", "", costly, 32), "password hash"),
            (account("ada", "", "", 31), "tokens"),
            (account("root", "", "", 32), "reserved"),
            (account("ada", "node", "", 32), "reserved"),
            (account("ada", &"s".repeat(257), "", 32), "too long"),
            (account("anonymous", "", "", 32), "credentials"),
            (v1::Account::default(), "invalid name"),
        ] {
            let error = user_from_wire(account, "node").unwrap_err();
            assert!(error.message.contains(why), "{error}");
        }
    }
}
