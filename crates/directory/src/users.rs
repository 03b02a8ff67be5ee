//! Users and roles: who may do what.
//!
//! ```text
//!   user ─▶ roles ─▶ each: rights, within a keyspace, below a prefix, up to a level
//! ```
//!
//! A user may do what one of its roles allows, and nothing else. Names without a record may do nothing, except
//! [`ROOT`], who may do everything: it makes the first user.

use std::collections::{BTreeMap, BTreeSet};

use latitude_types::{KeySpan, Level, Rate};
use serde::{Deserialize, Serialize};

use crate::record::RecordError;

/// The user that may do everything, and has no record.
pub const ROOT: &str = "root";

/// The user of clients that prove nothing. They are refused unless it has a record.
pub const ANONYMOUS: &str = "anonymous";

const VERSION: u8 = 1;

/// Something that a role allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Right {
    /// To read keys.
    Read,
    /// To write keys.
    Write,
    /// To see how the cluster is: its status, nodes and ranges, and its metrics.
    Monitor,
    /// To change the cluster: keyspaces, nodes, ranges, users. Includes [`Right::Monitor`].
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

/// A role: rights, and the data that they are for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// What it allows.
    pub rights: BTreeSet<Right>,
    /// The keyspace that it reads and writes. `None`: all.
    pub keyspace: Option<String>,
    /// Only keys that begin like this.
    pub prefix: Vec<u8>,
    /// The strongest level that its requests may ask for.
    pub level_max: Level,
}

/// The SHA-256 of a token.
pub type TokenHash = [u8; 32];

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
    /// Its tokens.
    pub tokens: Vec<TokenHash>,
    /// The limit of its operations, over all nodes.
    pub operations: Option<Rate>,
    /// The limit of the bytes that it writes and reads, over all nodes.
    pub bytes: Option<Rate>,
}

impl User {
    /// The common name of its certificates.
    pub fn subject(&self) -> &str {
        self.cert_subject.as_deref().unwrap_or(&self.name)
    }
}

/// What a request wants to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Intent<'a> {
    /// To learn where the ranges of a keyspace are.
    Locate {
        /// The keyspace.
        keyspace: &'a str,
    },
    /// To read or write keys.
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
    /// To see how the cluster is.
    Monitor,
    /// To change the cluster.
    Admin,
}

impl Role {
    /// Whether it allows this.
    pub fn allows(&self, intent: Intent<'_>) -> bool {
        let has = |right| self.rights.contains(&right);
        let is_for = |keyspace: &str| self.keyspace.as_deref().is_none_or(|own| own == keyspace);
        match intent {
            Intent::Locate { keyspace } => {
                (has(Right::Read) || has(Right::Write)) && is_for(keyspace)
            }
            Intent::Data { right, keyspace, span, level } => {
                // Weaker levels are greater.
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

/// The least key above all that begin with `prefix`. `None`: there is none.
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
        self.tokens.extend(user.tokens.iter().map(|token| (*token, user.name.clone())));
        self.subjects.entry(user.subject().to_owned()).or_default().push(user.name.clone());
        self.users.insert(user.name.clone(), user);
    }

    /// The user that has this token.
    pub fn of_token(&self, token: &TokenHash) -> Option<&User> {
        self.users.get(self.tokens.get(token)?)
    }

    /// The user of a certificate with this common name. Concurrent changes can give two users one subject: the
    /// certificate then proves neither.
    pub fn of_subject(&self, subject: &str) -> Option<&User> {
        let [name] = &self.subjects.get(subject)?[..] else { return None };
        self.users.get(name)
    }

    /// Whether a user may do this. An unknown user may do nothing.
    pub fn allows(&self, user: &str, intent: Intent<'_>) -> bool {
        if user == ROOT {
            return true;
        }
        if user == ANONYMOUS && intent == Intent::Admin {
            return false;
        }
        let roles = self.users.get(user).into_iter().flat_map(|user| &user.roles);
        roles.filter_map(|role| self.roles.get(role)).any(|role| role.allows(intent))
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

macro_rules! record {
    ($name:ident, $what:literal) => {
        impl $name {
            /// As a value of the meta range.
            pub fn encode(&self) -> Vec<u8> {
                postcard::to_extend(self, vec![VERSION]).expect("our records serialize")
            }

            /// From a value of the meta range.
            ///
            /// # Errors
            /// If a later version wrote it, or it is damaged.
            pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
                let fail = |message: String| RecordError { what: $what, message };
                match bytes {
                    [VERSION, rest @ ..] => {
                        postcard::from_bytes(rest).map_err(|error| fail(error.to_string()))
                    }
                    _ => Err(fail(format!("this Latitude knows version {VERSION}"))),
                }
            }
        }
    };
}

record!(User, "a user");
record!(Role, "a role");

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
    fn the_greatest_prefixes_have_no_successor() {
        assert_eq!(successor(b"a\xff"), Some(b"b".to_vec()));
        assert_eq!(successor(b"\xff\xff"), None);
    }
}
