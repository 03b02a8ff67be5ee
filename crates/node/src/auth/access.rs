//! Authorization. Each call is checked against its access class, and each command against the user's roles.
//!
//! ```text
//!                       probes   known   data, monitor, admin     peers
//!   node, or no TLS     yes      yes     yes                      yes
//!   a user              yes      yes     as its roles say         no
//!   no user             yes      no      no                       no
//! ```
//!
//! A command is checked once, on the node that receives it from the client. Nodes trust forwarded commands.

pub(crate) mod bounds;
pub(crate) mod expiry;
mod principal;

use std::sync::Arc;
use std::time::Duration;

use latitude_directory::{Directory, Intent, Right};
use latitude_rpc::Credentials;
use latitude_types::{Error, Key, KeySpan, Level, Reason};

use self::principal::unauthenticated;
pub(crate) use self::principal::{Principal, Remote};
use super::Auth;
use crate::auth::access_log;
use crate::auth::quota::Quota;

/// The access class of a call: the permission that it requires.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Access {
    /// Nothing.
    Probe,
    /// A user.
    Known,
    /// A role for the data. Each command is checked.
    Data,
    /// The right to monitor.
    Monitor,
    /// The right to administer.
    Admin,
    /// The certificate of a node.
    Peer,
}

/// The path of the web console.
pub(crate) const CONSOLE: &str = "/console";

/// The access class of each call. A call that is not listed is for nodes only.
const CALLS: &[(&str, Access)] = &[
    ("/healthz", Access::Probe),
    ("/readyz", Access::Probe),
    ("/metrics", Access::Monitor),
    // The console gets its data through the other calls, with the credentials of its own request.
    (CONSOLE, Access::Probe),
    (latitude_http::OPENAPI_PATH, Access::Probe),
    (latitude_http::ROOT, Access::Data),
    ("/latitude.v1.Latitude/Hello", Access::Known),
    ("/latitude.v1.Latitude/Execute", Access::Data),
    ("/latitude.v1.Latitude/Batch", Access::Data),
    ("/latitude.v1.Latitude/Stream", Access::Data),
    ("/latitude.v1.Latitude/Watch", Access::Data),
    ("/latitude.v1.Latitude/Locate", Access::Data),
    ("/latitude.v1.Limiter/Take", Access::Data),
    ("/latitude.v1.Admin/ListKeyspaces", Access::Known),
    ("/latitude.v1.Admin/Status", Access::Monitor),
    ("/latitude.v1.Admin/ListNodes", Access::Monitor),
    ("/latitude.v1.Admin/ListRanges", Access::Monitor),
    ("/latitude.v1.Admin/ListHomes", Access::Monitor),
    ("/latitude.v1.Admin/ListDeltas", Access::Monitor),
    ("/latitude.v1.Admin/ListTransactions", Access::Monitor),
    ("/latitude.v1.Admin/ListOrigins", Access::Monitor),
    ("/latitude.v1.Admin/ListMoves", Access::Monitor),
    ("/latitude.v1.Admin/Plan", Access::Monitor),
    ("/latitude.v1.Admin/Load", Access::Monitor),
    ("/latitude.v1.Admin/ExplainRange", Access::Monitor),
    ("/latitude.v1.Admin/ExplainKey", Access::Monitor),
    ("/latitude.v1.Admin/ExportKeyspaces", Access::Monitor),
    ("/latitude.v1.Admin/ListEvents", Access::Monitor),
    ("/latitude.v1.Admin/History", Access::Monitor),
    ("/latitude.v1.Admin/Diagnose", Access::Admin),
    ("/latitude.v1.Admin/Configure", Access::Admin),
    // It also needs the right to read the keyspaces of the backup.
    ("/latitude.v1.Admin/RecordBackup", Access::Monitor),
    ("/latitude.v1.Admin/ForgetBackup", Access::Admin),
    ("/latitude.v1.Admin/Init", Access::Admin),
    ("/latitude.v1.Admin/SetOrigin", Access::Admin),
    ("/latitude.v1.Admin/CreateKeyspace", Access::Admin),
    ("/latitude.v1.Admin/AlterKeyspace", Access::Admin),
    ("/latitude.v1.Admin/SetHome", Access::Admin),
    ("/latitude.v1.Admin/DropKeyspace", Access::Admin),
    ("/latitude.v1.Admin/TransferLeader", Access::Admin),
    ("/latitude.v1.Admin/MoveReplica", Access::Admin),
    ("/latitude.v1.Admin/CancelMove", Access::Admin),
    ("/latitude.v1.Admin/SplitRange", Access::Admin),
    ("/latitude.v1.Admin/MergeRanges", Access::Admin),
    ("/latitude.v1.Admin/Purge", Access::Admin),
    ("/latitude.v1.Admin/SetRebalancer", Access::Admin),
    ("/latitude.v1.Admin/FinishUpgrade", Access::Admin),
    ("/latitude.v1.Admin/SetNode", Access::Admin),
    ("/latitude.v1.Admin/SetUser", Access::Admin),
    ("/latitude.v1.Admin/SetRole", Access::Admin),
    ("/latitude.v1.Admin/ListUsers", Access::Admin),
    ("/latitude.v1.Admin/ExportUsers", Access::Admin),
    ("/latitude.v1.Admin/ImportUsers", Access::Admin),
    ("/latitude.v1.Admin/Audit", Access::Admin),
    ("/latitude.v1.Admin/SurveyStore", Access::Admin),
    ("/latitude.v1.Admin/ApplyRecovery", Access::Admin),
];

impl Access {
    fn of(path: &str) -> Self {
        let path = if is_console(path) { CONSOLE } else { path };
        let known = CALLS.iter().find(|(of, _)| *of == path);
        match known {
            Some((_, access)) => *access,
            None if path.starts_with("/grpc.health.") || path.starts_with("/grpc.reflection.") => {
                Self::Probe
            }
            None => Self::Peer,
        }
    }
}

/// Authenticates the sender of a call and authorizes the call. Credentials override a client certificate.
pub(crate) async fn check(
    auth: &Arc<Auth>,
    remote: &Remote,
    path: &str,
    credentials: Option<&[u8]>,
) -> Result<Principal, Error> {
    let access = Access::of(path);
    let mut principal = Principal::of(remote, &auth.cluster.catalog.current());
    if access == Access::Probe {
        return Ok(principal);
    }
    let allowed = async {
        if let (Some(header), Some(_)) = (credentials, principal.user()) {
            let credentials = Credentials::from_header(header).ok_or_else(|| {
                unauthenticated(
                    "the header `authorization` is neither `Bearer TOKEN` nor `Basic BASE64`",
                )
            })?;
            principal = Principal::log_in(auth, remote, credentials).await?;
        }
        principal.confirm(auth)?;
        // Commands are counted one by one. `Hello` costs no more than a refusal, and clients probe nodes with it.
        let is_counted =
            path.ends_with("/Locate") || access != Access::Data && !path.ends_with("/Hello");
        if is_counted && let Some(quota) = Quota::of(&auth.cluster, &principal) {
            quota.admit_call(auth).await?;
        }
        check_access(&principal, access, &auth.cluster.catalog.current())
    }
    .await;
    allowed.inspect_err(|error| access_log::call(auth, &principal, path, Some(error)))?;
    Ok(principal)
}

/// The name of the call at a path. All routes on data of the HTTP API are one call, because their paths contain keys.
pub(crate) fn call_of(path: &str) -> &str {
    let is_data = latitude_http::owns(path) && path != latitude_http::OPENAPI_PATH;
    if is_data { latitude_http::ROOT } else { path }
}

/// Whether a path belongs to a call of this version. Only nodes learn which calls between nodes exist.
pub(crate) fn is_known_call(path: &str) -> bool {
    Access::of(path) != Access::Peer || path.starts_with("/latitude.peer.")
}

/// Whether a path is [`CONSOLE`] or below it.
pub(crate) fn is_console(path: &str) -> bool {
    path.strip_prefix(CONSOLE).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether a call needs the right to administer.
pub(crate) fn is_administration(path: &str) -> bool {
    Access::of(path) == Access::Admin
}

/// Checks that the principal has the right `admin`.
pub(crate) fn check_admin(principal: &Principal, directory: &Directory) -> Result<(), Error> {
    check_access(principal, Access::Admin, directory)
}

fn check_access(principal: &Principal, access: Access, directory: &Directory) -> Result<(), Error> {
    let Some(name) = principal.user() else { return Ok(()) };
    let (intent, right) = match access {
        Access::Probe | Access::Known | Access::Data => return Ok(()),
        Access::Monitor => (Intent::Monitor, "monitor"),
        Access::Admin => (Intent::Admin, "admin"),
        Access::Peer => return Err(denied(name, "may not make this call: it is for nodes only")),
    };
    match directory.users().allows(name, intent) {
        true => Ok(()),
        false => Err(denied(name, &format!("lacks the right `{right}`"))),
    }
}

/// Checks whether the principal may take tokens from an application's rate limit.
pub(crate) fn check_limit(
    principal: &Principal,
    keyspace: &str,
    span: &KeySpan,
    directory: &Directory,
) -> Result<(), Error> {
    let Some(name) = principal.user() else { return Ok(()) };
    let intent = Intent::Data { right: Right::Write, keyspace, span, level: Level::Eventual };
    match directory.users().allows(name, intent) {
        true => Ok(()),
        false => Err(denied(name, &format!("may not write this key of keyspace {keyspace:?}"))),
    }
}

/// A command on data, reduced to the facts that permissions and the access log need.
pub(crate) struct DataAccess<'a> {
    pub(crate) operation: &'static str,
    pub(crate) keyspace: &'a str,
    /// Returns the keys. A span is allocated, and a command without a user needs none.
    pub(crate) span: &'a dyn Fn() -> KeySpan,
    pub(crate) level: Level,
    pub(crate) rights: &'static [Right],
}

/// Checks whether a command may be served.
pub(crate) fn check_command(
    principal: &Principal,
    command: &DataAccess<'_>,
    directory: &Directory,
) -> Result<(), Error> {
    let Some(name) = principal.user() else { return Ok(()) };
    let DataAccess { keyspace, level, rights, .. } = *command;
    let span = (command.span)();
    let users = directory.users();
    let lacks = |right: &&Right| {
        !users.allows(name, Intent::Data { right: **right, keyspace, span: &span, level })
    };
    match rights.iter().find(lacks) {
        None => Ok(()),
        Some(right) => {
            let may = |level: &Level| {
                users.allows(
                    name,
                    Intent::Data { right: *right, keyspace, span: &span, level: *level },
                )
            };
            let why = match Level::ALL.into_iter().find(may) {
                Some(most) => format!(" at level {level}, only up to {most}"),
                None => ": its roles lack the right, or are for other prefixes".to_owned(),
            };
            let what = format!("may not {} these keys of keyspace {keyspace:?}{why}", right.name());
            Err(denied(name, &what))
        }
    }
}

/// Whether a key may be shown to the principal. Keys are data, so the right to monitor is not enough.
pub(crate) fn may_see(
    principal: &Principal,
    keyspace: &str,
    key: &[u8],
    directory: &Directory,
) -> bool {
    let Some(name) = principal.user() else { return true };
    let Ok(span) = &Key::new(key).map(|key| KeySpan::of_key(&key)) else { return false };
    let intent = Intent::Data { right: Right::Read, keyspace, span, level: Level::Eventual };
    directory.users().allows(name, intent)
}

/// Whether the size of a keyspace may be shown to the principal. Its changes reveal the length of each row, so the
/// right to read a prefix is not enough.
pub(crate) fn may_see_size(principal: &Principal, keyspace: &str, directory: &Directory) -> bool {
    let Some(name) = principal.user() else { return true };
    let span = &KeySpan::all();
    let read = Intent::Data { right: Right::Read, keyspace, span, level: Level::Eventual };
    [Intent::Monitor, read].into_iter().any(|intent| directory.users().allows(name, intent))
}

/// Checks whether the principal may list the ranges of a keyspace.
pub(crate) fn check_locate(
    principal: &Principal,
    keyspace: &str,
    directory: &Directory,
) -> Result<(), Error> {
    let Some(name) = principal.user() else { return Ok(()) };
    match directory.users().allows(name, Intent::Locate { keyspace }) {
        true => Ok(()),
        false => Err(denied(name, &format!("may neither read nor write keyspace {keyspace:?}"))),
    }
}

/// Whether the users are loaded. They arrive with the first directory after a start.
fn has_users(directory: &Directory) -> bool {
    directory.version() > 0
}

fn users_not_loaded() -> Error {
    let message = "the node has not loaded the users yet: retry, or try another node. A node with --recover \
                   loads none. In a new cluster, run `latitude init` with root's certificate in --cert";
    Error::new(Reason::NoLeader, message).retry_after(Duration::from_millis(100))
}

fn denied(name: &str, why: &str) -> Error {
    Error::new(Reason::PermissionDenied, format!("user {name:?} {why}"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use latitude_directory::{ANONYMOUS, Change, ROOT, RangeRecord, Role, User, key};
    use latitude_range::ValueType;
    use latitude_rpc::FILE_DESCRIPTOR_SET;
    use latitude_types::{Epoch, KeyspaceId, RangeId};
    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::principal::Proof;
    use super::*;

    /// The path of every call in the protobuf descriptors.
    fn calls() -> Vec<String> {
        let files = FileDescriptorSet::decode(FILE_DESCRIPTOR_SET).unwrap();
        let mut calls = Vec::new();
        for file in &files.file {
            for service in &file.service {
                let of = format!("/{}.{}", file.package(), service.name());
                calls.extend(service.method.iter().map(|method| format!("{of}/{}", method.name())));
            }
        }
        calls
    }

    fn client(name: &str) -> Principal {
        Principal::new(name, Proof::Certificate(name.into()), "".into())
    }

    /// A directory with one user for each right.
    fn directory() -> Directory {
        let mut rows = Vec::new();
        for right in Right::ALL {
            let name = right.name().to_owned();
            let role = Role {
                name: name.clone(),
                rights: BTreeSet::from([right]),
                keyspace: None,
                prefix: Vec::new(),
                level_max: Level::Strict,
            };
            rows.push((key::role(&name), role.encode()));
            let user = User {
                name: name.clone(),
                roles: BTreeSet::from([name.clone()]),
                ..User::default()
            };
            rows.push((key::user(&name), user.encode()));
        }
        let rows = rows.iter().map(|(key, value)| (key.as_bytes(), value.as_slice()));
        let meta = RangeRecord {
            id: RangeId::META,
            epoch: Epoch(1),
            keyspace: KeyspaceId::META,
            span: KeySpan::all(),
            voters: Vec::new(),
            learners: Vec::new(),
            value_type: ValueType::Register,
            value_len_max: 1,
            log_only: true,
            change: Change::default(),
        };
        Directory::from_rows(1, meta, rows).unwrap()
    }

    #[test]
    fn the_access_table_lists_exactly_the_calls_that_exist() {
        let calls = calls();
        assert!(calls.len() > 30, "{calls:?}");
        for call in &calls {
            let is_listed = CALLS.iter().any(|(path, _)| path == call);
            assert!(is_listed || call.starts_with("/latitude.peer."), "{call} is not in CALLS");
        }
        for (path, _) in CALLS.iter().filter(|(path, _)| path.starts_with("/latitude.")) {
            assert!(calls.iter().any(|call| call == path), "there is no {path}");
        }
    }

    #[test]
    fn only_calls_that_do_not_exist_are_unknown() {
        assert!(calls().iter().all(|call| is_known_call(call)));
        assert!(is_known_call("/metrics"));
        assert!(!is_known_call("/latitude.v1.Latitude/Teleport") && !is_known_call("/no/such"));
    }

    #[test]
    fn the_manual_lists_every_call_under_its_access_class() {
        let manual = include_str!("../../../../docs/operating/security.md");
        let rows = [
            (Access::Probe, "| nothing |"),
            (Access::Known, "| a user |"),
            (Access::Data, "| a role with"),
            (Access::Monitor, "| `monitor` or `admin` |"),
            (Access::Admin, "| `admin` |"),
        ];
        for (access, row) in rows {
            let row = manual.lines().find(|line| line.starts_with(row)).unwrap();
            let named: BTreeSet<&str> = row.split('`').skip(1).step_by(2).collect();
            for (path, _) in CALLS.iter().filter(|(_, of)| *of == access) {
                let name = if path.starts_with("/latitude.") {
                    path.rsplit('/').next().unwrap()
                } else {
                    path
                };
                assert!(named.contains(name), "{path} is not in the row {row}");
            }
        }
    }

    /// Every call with every kind of caller.
    #[test]
    fn each_caller_may_make_only_the_calls_of_its_access_classes() {
        let directory = directory();
        let without_user = |proof| Principal::new(ANONYMOUS, proof, "".into());
        let paths =
            calls().into_iter().chain(["/metrics", "/healthz", "/no/such"].map(str::to_owned));
        for path in paths {
            let access = Access::of(&path);
            let reason = |principal: &Principal| {
                let proved =
                    if access == Access::Probe { Ok(()) } else { principal.confirm_in(&directory) };
                proved
                    .and_then(|()| check_access(principal, access, &directory))
                    .err()
                    .map(|error| error.reason)
            };
            assert_eq!(reason(&Principal::node()), None, "{path}");
            assert_eq!(reason(&without_user(Proof::Open)), None, "{path}");
            let anonymous = (access != Access::Probe).then_some(Reason::Unauthenticated);
            assert_eq!(reason(&without_user(Proof::Nothing)), anonymous, "{path}");
            for (name, allowed) in [
                ("read", &[Access::Known, Access::Data][..]),
                ("write", &[Access::Known, Access::Data]),
                ("monitor", &[Access::Known, Access::Data, Access::Monitor]),
                ("admin", &[Access::Known, Access::Data, Access::Monitor, Access::Admin]),
                (ROOT, &[Access::Known, Access::Data, Access::Monitor, Access::Admin]),
                ("stranger", &[]),
            ] {
                let is_open = access == Access::Probe || allowed.contains(&access);
                let expected = (!is_open).then_some(Reason::PermissionDenied);
                assert_eq!(reason(&client(name)), expected, "{name}: {path}");
            }
        }
    }

    #[test]
    fn denials_are_retryable_until_the_users_are_loaded() {
        let unknown = Directory::default();
        assert!(client("ada").confirm_in(&unknown).unwrap_err().is_retryable());
        assert_eq!(client(ROOT).confirm_in(&unknown), Ok(()));
    }

    #[test]
    fn only_users_with_a_role_for_the_data_learn_where_it_is() {
        let directory = directory();
        let locate = |name: &str| {
            let principal = client(name);
            check_locate(&principal, "default", &directory).is_ok()
        };
        assert!(locate("read") && locate("write") && locate(ROOT));
        assert!(!locate("admin") && !locate("stranger") && !locate(""));
    }
}
