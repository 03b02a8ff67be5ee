//! Users, roles and permission checks.
//!
//! ```text
//!   user ─▶ roles ─▶ each: rights, limited to a keyspace, a key prefix and a maximum level
//! ```
//!
//! A request is allowed only if one of the user's roles allows it. A user without a record has no rights. The
//! exception is [`ROOT`], which has all rights and creates the first user.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{KeySpan, Level, Rate};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::record::RecordError;

/// The superuser. It has no record.
pub const ROOT: &str = "root";

/// The user of unauthenticated clients. They are rejected unless this user has a record.
pub const ANONYMOUS: &str = "anonymous";

const VERSION: u8 = 1;
/// A user, followed by its expiring tokens. It needs feature level 10.
const VERSION_WITH_EXPIRIES: u8 = 2;

/// A permission that a role can grant.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Right {
    /// Read keys.
    Read,
    /// Write keys.
    Write,
    /// View the cluster's status, nodes, ranges and metrics.
    Monitor,
    /// Change keyspaces, nodes, ranges and users. Includes [`Right::Monitor`].
    Admin,
}

impl Right {
    /// All rights.
    pub const ALL: [Self; 4] = [Self::Read, Self::Write, Self::Monitor, Self::Admin];

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Monitor => "monitor",
            Self::Admin => "admin",
        }
    }
}

/// A named set of rights, and the data that they apply to.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// The rights that it grants.
    pub rights: BTreeSet<Right>,
    /// The keyspace that it reads and writes. `None`: all.
    pub keyspace: Option<String>,
    /// It applies only to keys with this prefix.
    pub prefix: Vec<u8>,
    /// The strongest level that requests may use.
    pub level_max: Level,
}

/// The SHA-256 of a token.
pub type TokenHash = [u8; 32];

/// A token with an expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExpiringToken {
    /// Its hash.
    pub hash: TokenHash,
    /// The time from which it is rejected, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

/// A user.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// Its name.
    pub name: String,
    /// The names of its roles.
    pub roles: BTreeSet<String>,
    /// The common name of its certificates, if that is not its name.
    pub cert_subject: Option<String>,
    /// The Argon2id hash of its password, as a PHC string.
    pub password: Option<String>,
    /// The hashes of its tokens that do not expire.
    pub tokens: Vec<TokenHash>,
    /// Its other tokens, the newest last.
    #[serde(skip)]
    pub expiring_tokens: Vec<ExpiringToken>,
    /// Its cluster-wide rate limit for operations.
    pub operations: Option<Rate>,
    /// Its cluster-wide rate limit for bytes read and written.
    pub bytes: Option<Rate>,
}

impl User {
    /// The common name of its certificates.
    pub fn subject(&self) -> &str {
        self.cert_subject.as_deref().unwrap_or(&self.name)
    }

    /// The hashes of all its tokens, also of expired ones. Those that do not expire are last.
    pub fn all_tokens(&self) -> impl Iterator<Item = &TokenHash> {
        self.expiring_tokens.iter().map(|token| &token.hash).chain(&self.tokens)
    }
}

/// The action that a request needs permission for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent<'a> {
    /// Locate the ranges of a keyspace.
    Locate {
        /// The keyspace.
        keyspace: &'a str,
    },
    /// Read or write keys.
    Data {
        /// [`Right::Read`] or [`Right::Write`].
        right: Right,
        /// The keyspace.
        keyspace: &'a str,
        /// The keys.
        span: &'a KeySpan,
        /// The level.
        level: Level,
    },
    /// View the state of the cluster.
    Monitor,
    /// Change the cluster.
    Admin,
}

impl Role {
    /// Whether the role allows the action.
    pub fn allows(&self, intent: Intent<'_>) -> bool {
        let has = |right| self.rights.contains(&right);
        let is_for = |keyspace: &str| self.keyspace.as_deref().is_none_or(|own| own == keyspace);
        match intent {
            Intent::Locate { keyspace } => {
                (has(Right::Read) || has(Right::Write)) && is_for(keyspace)
            }
            Intent::Data { right, keyspace, span, level } => {
                // Weaker levels compare greater.
                has(right)
                    && is_for(keyspace)
                    && level >= self.level_max
                    && is_below(span, &self.prefix)
            }
            Intent::Monitor => has(Right::Monitor) || has(Right::Admin),
            Intent::Admin => has(Right::Admin),
        }
    }
}

/// Whether every key of a span begins with `prefix`.
fn is_below(span: &KeySpan, prefix: &[u8]) -> bool {
    if prefix.is_empty() {
        return true;
    }
    let ends = span
        .end()
        .is_some_and(|end| end.starts_with(prefix) || Some(end) == successor(prefix).as_deref());
    span.start().starts_with(prefix) && ends
}

/// The lowest key above all keys that start with `prefix`, if there is one.
fn successor(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    let mut next = prefix[..=last].to_vec();
    next[last] += 1;
    Some(next)
}

/// All users and roles.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Users {
    users: BTreeMap<String, User>,
    /// The names of users, by their tokens and by the subjects of their certificates.
    tokens: BTreeMap<TokenHash, String>,
    subjects: BTreeMap<String, Vec<String>>,
    pub(crate) roles: BTreeMap<String, Role>,
}

impl Users {
    pub(crate) fn add(&mut self, user: User) {
        self.tokens.extend(user.all_tokens().map(|token| (*token, user.name.clone())));
        self.subjects.entry(user.subject().to_owned()).or_default().push(user.name.clone());
        self.users.insert(user.name.clone(), user);
    }

    /// The user that has this token.
    pub fn of_token(&self, token: &TokenHash) -> Option<&User> {
        self.users.get(self.tokens.get(token)?)
    }

    /// The user of a certificate with this common name. Concurrent changes can give two users the same
    /// subject. The certificate then authenticates neither.
    pub fn of_subject(&self, subject: &str) -> Option<&User> {
        let [name] = &self.subjects.get(subject)?[..] else { return None };
        self.users.get(name)
    }

    /// Whether a user may perform the action. An unknown user has no rights.
    pub fn allows(&self, user: &str, intent: Intent<'_>) -> bool {
        if user == ROOT {
            return true;
        }
        if user == ANONYMOUS && intent == Intent::Admin {
            return false;
        }
        self.roles_of(user).any(|role| role.allows(intent))
    }

    /// The roles of a user.
    pub fn roles_of(&self, user: &str) -> impl Iterator<Item = &Role> {
        let names = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        names.filter_map(|role| self.roles.get(role))
    }

    /// The keyspaces that some user may use without being allowed to read all their keys. `None` stands for every
    /// keyspace.
    pub(crate) fn partly_hidden_keyspaces(&self) -> BTreeSet<Option<&str>> {
        let mut found = BTreeSet::new();
        for user in self.users.values() {
            let roles = || user.roles.iter().filter_map(|role| self.roles.get(role));
            let reads_all = |keyspace: Option<&str>| {
                roles().any(|role| {
                    role.rights.contains(&Right::Read)
                        && role.prefix.is_empty()
                        && role.keyspace.as_deref().is_none_or(|own| Some(own) == keyspace)
                })
            };
            let used = roles()
                .filter(|role| {
                    role.rights.iter().any(|of| matches!(of, Right::Read | Right::Write))
                })
                .map(|role| role.keyspace.as_deref());
            found.extend(used.filter(|keyspace| !reads_all(*keyspace)));
        }
        found
    }

    /// A user.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.users.get(name)
    }

    /// A role.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.get(name)
    }

    /// All users, by name.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values()
    }

    /// All roles, by name.
    pub fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.values()
    }
}

impl User {
    /// Encodes the record as a value of the meta range, in the lowest version that can represent it.
    pub fn encode(&self) -> Vec<u8> {
        match self.expiring_tokens.is_empty() {
            true => encode(VERSION, self),
            false => encode(VERSION_WITH_EXPIRIES, &(self, &self.expiring_tokens)),
        }
    }

    /// Decodes a value of the meta range.
    ///
    /// # Errors
    /// If a later version wrote it, or it is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        if bytes.first() == Some(&VERSION) {
            return decode("a user", VERSION, bytes);
        }
        let (user, expiring_tokens) = decode::<(Self, _)>("a user", VERSION_WITH_EXPIRIES, bytes)?;
        Ok(Self { expiring_tokens, ..user })
    }
}

impl Role {
    /// Encodes the record as a value of the meta range.
    pub fn encode(&self) -> Vec<u8> {
        encode(VERSION, self)
    }

    /// Decodes a value of the meta range.
    ///
    /// # Errors
    /// If a later version wrote it, or it is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        decode("a role", VERSION, bytes)
    }
}

fn encode(version: u8, record: &impl Serialize) -> Vec<u8> {
    postcard::serialize_with_flavor(record, vec![version]).expect("our records serialize")
}

fn decode<T: DeserializeOwned>(
    what: &'static str,
    version: u8,
    bytes: &[u8],
) -> Result<T, RecordError> {
    let fail = |message: String| RecordError { what, message };
    let unknown = || fail(format!("this build of Latitude supports versions up to {version}"));
    let rest = bytes.strip_prefix(&[version]).ok_or_else(unknown)?;
    postcard::from_bytes(rest).map_err(|error| fail(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn users() -> Users {
        let role =
            |name: &str, rights: &[Right], keyspace: Option<&str>, prefix: &[u8], level_max| {
                let role = Role {
                    name: name.into(),
                    rights: rights.iter().copied().collect(),
                    keyspace: keyspace.map(Into::into),
                    prefix: prefix.to_vec(),
                    level_max,
                };
                (role.name.clone(), role)
            };
        let user = |name: &str, roles: &[&str]| {
            let roles = roles.iter().map(|role| (*role).to_owned()).collect();
            (name.to_owned(), User { name: name.into(), roles, ..User::default() })
        };
        Users {
            users: BTreeMap::from([
                user("ada", &["app", "gone"]),
                user("grace", &["watch"]),
                user("boss", &["all"]),
            ]),
            roles: BTreeMap::from([
                role("app", &[Right::Read, Right::Write], Some("orders"), b"eu/", Level::Causal),
                role("watch", &[Right::Monitor], None, b"", Level::Strict),
                role("all", &[Right::Admin], None, b"", Level::Strict),
            ]),
            ..Users::default()
        }
    }

    fn span(start: &[u8], end: Option<&[u8]>) -> KeySpan {
        KeySpan::new(start, end).unwrap()
    }

    #[test]
    fn a_role_is_for_its_keyspace_its_prefix_and_its_levels() {
        let users = users();
        let may = |keyspace, span: &KeySpan, level| {
            users.allows("ada", Intent::Data { right: Right::Write, keyspace, span, level })
        };
        let inside = span(b"eu/1", Some(b"eu/1\0"));
        assert!(may("orders", &inside, Level::Causal) && may("orders", &inside, Level::Eventual));
        assert!(
            !may("orders", &inside, Level::Strict) && !may("orders", &inside, Level::Sequential)
        );
        assert!(!may("users", &inside, Level::Causal));
        for (start, end, fits) in [
            (&b"eu/"[..], Some(&b"eu0"[..]), true),
            (b"eu/a", Some(b"eu/b"), true),
            (b"eu/", Some(b"eu1"), false),
            (b"eu/", None, false),
            (b"eu", Some(b"eu/z"), false),
            (b"", None, false),
            (b"eu/", Some(b"eu/\xff\xff"), true),
        ] {
            assert_eq!(may("orders", &span(start, end), Level::Causal), fits, "{start:?} {end:?}");
        }
        assert!(users.allows("ada", Intent::Locate { keyspace: "orders" }));
        assert!(!users.allows("ada", Intent::Locate { keyspace: "users" }));
    }

    #[test]
    fn administration_includes_monitoring_and_no_data() {
        let users = users();
        let all = span(b"", None);
        let read =
            Intent::Data { right: Right::Read, keyspace: "k", span: &all, level: Level::Eventual };
        assert!(users.allows("boss", Intent::Admin) && users.allows("boss", Intent::Monitor));
        assert!(!users.allows("boss", read));
        assert!(users.allows("grace", Intent::Monitor) && !users.allows("grace", Intent::Admin));
        assert!(!users.allows("ada", Intent::Monitor));
    }

    #[test]
    fn unknown_users_may_do_nothing_and_root_everything() {
        let users = Users::default();
        assert!(!users.allows("eve", Intent::Monitor) && !users.allows("", Intent::Monitor));
        assert!(users.allows(ROOT, Intent::Admin));
    }

    #[test]
    fn no_role_lets_anonymous_clients_administer() {
        let mut users = users();
        users.add(User { name: ANONYMOUS.into(), roles: ["all".into()].into(), ..User::default() });
        assert!(
            users.allows(ANONYMOUS, Intent::Monitor) && !users.allows(ANONYMOUS, Intent::Admin)
        );
    }

    #[test]
    fn a_subject_proves_one_user_or_none() {
        let mut users = Users::default();
        users.add(User {
            name: "ada".into(),
            cert_subject: Some("shop".into()),
            ..User::default()
        });
        assert_eq!(users.of_subject("shop").unwrap().name, "ada");
        assert_eq!(users.of_subject("ada"), None);
        users.add(User { name: "shop".into(), ..User::default() });
        assert_eq!(users.of_subject("shop"), None);
    }

    #[test]
    fn only_a_user_with_an_expiring_token_is_stored_as_version_2() {
        let mut user = User { name: "ada".into(), tokens: vec![[7; 32]], ..User::default() };
        let fields = format!("0361646100000001{}0000", "07".repeat(32));
        assert_eq!(hex::encode(user.encode()), format!("01{fields}"));
        assert_eq!(User::decode(&user.encode()), Ok(user.clone()));
        user.expiring_tokens.push(ExpiringToken { hash: [8; 32], expires_at_ms: 300 });
        assert_eq!(hex::encode(user.encode()), format!("02{fields}01{}ac02", "08".repeat(32)));
        assert_eq!(User::decode(&user.encode()), Ok(user));
    }

    #[test]
    fn the_greatest_prefixes_have_no_successor() {
        assert_eq!(successor(b"a\xff"), Some(b"b".to_vec()));
        assert_eq!(successor(b"\xff\xff"), None);
    }
}
