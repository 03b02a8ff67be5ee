//! The user behind a call, and whether its credentials are still valid.

use std::sync::Arc;

use latitude_directory::{ANONYMOUS, Directory, ROOT, TokenHash};
use latitude_rpc::Credentials;
use latitude_rpc::net::Identity;
use latitude_types::{Error, Reason};

use super::{expiry, has_users, users_not_loaded};
use crate::auth::Auth;
use crate::auth::login::{Attempt, Remembered, token_hash, wrong_password};

/// The other end of a connection, in any protocol.
pub(crate) struct Remote {
    /// The identity that the TLS handshake proved.
    identity: Identity,
    address: Arc<str>,
    /// The password that was last accepted on the connection.
    password: Remembered,
}

impl Remote {
    pub(crate) fn new(identity: Identity, address: Arc<str>) -> Self {
        Self { identity, address, password: Remembered::default() }
    }
}

/// The sender of a call. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Principal(Arc<Inner>);

struct Inner {
    name: String,
    proof: Proof,
    from: Arc<str>,
}

/// How a caller was authenticated.
#[derive(PartialEq, Eq)]
pub(super) enum Proof {
    /// The connection has no TLS: everything is allowed.
    Open,
    Node,
    Nothing,
    /// The common name.
    Certificate(Arc<str>),
    /// The password's hash at the time of the login.
    Password(String),
    Token(TokenHash),
}

impl Principal {
    pub(super) fn new(name: &str, proof: Proof, from: Arc<str>) -> Self {
        Self(Arc::new(Inner { name: name.to_owned(), proof, from }))
    }

    /// A node of the cluster.
    pub(crate) fn node() -> Self {
        Self::new("node", Proof::Node, "".into())
    }

    /// The principal that a connection's certificate proves.
    pub(crate) fn of(remote: &Remote, directory: &Directory) -> Self {
        let (name, proof) = match &remote.identity {
            Identity::Unproven => ("-", Proof::Open),
            Identity::Node => ("node", Proof::Node),
            Identity::Anonymous => (ANONYMOUS, Proof::Nothing),
            Identity::Client(subject) => {
                let user = directory.users().of_subject(subject);
                (
                    user.map_or(&**subject, |user| &user.name),
                    Proof::Certificate(Arc::clone(subject)),
                )
            }
        };
        Self::new(name, proof, Arc::clone(&remote.address))
    }

    /// Authenticates a user by token or password.
    pub(crate) async fn log_in(
        auth: &Auth,
        remote: &Remote,
        credentials: Credentials,
    ) -> Result<Self, Error> {
        let (directory, from) = (auth.cluster.catalog.current(), Arc::clone(&remote.address));
        if !has_users(&directory) {
            return Err(users_not_loaded());
        }
        match credentials {
            Credentials::Token(token) => {
                let hash = token_hash(&token);
                let user = directory.users().of_token(&hash);
                let user = user.ok_or_else(|| {
                    unauthenticated("the token is wrong, has expired, or was revoked")
                })?;
                Ok(Self::new(&user.name, Proof::Token(hash), from))
            }
            Credentials::Password { user, password } => {
                let hash = directory.users().user(&user).and_then(|user| user.password.clone());
                let proof = Proof::Password(hash.clone().unwrap_or_default());
                let principal = Self::new(&user, proof, Arc::clone(&from));
                if auth
                    .logins
                    .check(Attempt { from, user, password, hash }, &remote.password)
                    .await?
                {
                    return Ok(principal);
                }
                Err(wrong_password())
            }
        }
    }

    /// Checks that the credentials are still valid. Runs for each command, because a user can change while a
    /// stream is open.
    pub(crate) fn confirm(&self, auth: &Auth) -> Result<(), Error> {
        if self.user().is_none_or(|name| name == ROOT) {
            return Ok(());
        }
        let directory = auth.cluster.catalog.current();
        self.confirm_in(&directory)?;
        self.check_token_expiry(auth, &directory)?;
        expiry::check(auth)
    }

    /// HAZARD: a node whose clock is slow, and that hears no other node, accepts the token for that much longer.
    fn check_token_expiry(&self, auth: &Auth, directory: &Directory) -> Result<(), Error> {
        let Proof::Token(hash) = &self.0.proof else { return Ok(()) };
        let name = self.name();
        let mut tokens =
            directory.users().user(name).into_iter().flat_map(|user| &user.expiring_tokens);
        match tokens.find(|token| token.hash == *hash) {
            Some(token) if token.expires_at_ms <= auth.host.clock.estimate().unix_ms() => {
                Err(unauthenticated(&format!(
                    "this token of user {name:?} has expired: an operator can create another with `latitude admin \
                     user set {name} --token --expires DURATION`"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn confirm_in(&self, directory: &Directory) -> Result<(), Error> {
        let Some(name) = self.user().filter(|name| *name != ROOT) else { return Ok(()) };
        let users = directory.users();
        let why = match (&self.0.proof, users.user(name)) {
            _ if !has_users(directory) => return Err(users_not_loaded()),
            (Proof::Nothing, None) => {
                "the node requires authentication: give a certificate, a password or a token, as with --cert, --user or \
                 LATITUDE_TOKEN"
                    .to_owned()
            }
            (Proof::Certificate(subject), _)
                if users.of_subject(subject).is_none_or(|of| of.name != name) =>
            {
                let message = format!(
                    "the certificate of {subject:?} belongs to no user: an operator can create one with `latitude admin \
                     user create`"
                );
                return Err(Error::new(Reason::PermissionDenied, message));
            }
            (_, None) => format!("user {name:?} was dropped"),
            (Proof::Password(hash), Some(user)) if user.password.as_ref() != Some(hash) => {
                format!("the password of user {name:?} has changed")
            }
            (Proof::Token(hash), Some(user)) if !user.all_tokens().any(|own| own == hash) => {
                format!("this token of user {name:?} was revoked")
            }
            _ => return Ok(()),
        };
        Err(unauthenticated(&why))
    }

    /// The remote address.
    pub(crate) fn from(&self) -> &str {
        &self.0.from
    }

    /// The remote address, which the principals of one connection share.
    pub(crate) fn address(&self) -> &Arc<str> {
        &self.0.from
    }

    /// The user name. `None` for nodes, and without TLS.
    pub(crate) fn user(&self) -> Option<&str> {
        (!matches!(self.0.proof, Proof::Open | Proof::Node)).then_some(&self.0.name)
    }

    /// The name for the access log.
    pub(crate) fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn is_node(&self) -> bool {
        self.0.proof == Proof::Node
    }

    /// Whether the connection has no TLS.
    pub(crate) fn is_open(&self) -> bool {
        self.0.proof == Proof::Open
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.0.proof == Proof::Nothing
    }
}

pub(super) fn unauthenticated(why: &str) -> Error {
    Error::new(Reason::Unauthenticated, why)
}
