//! Passwords and tokens in the header `authorization` (RFC 7617, RFC 6750).

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// The credentials of a client that does not authenticate with a certificate.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user's name and password.
    Password {
        /// The user name.
        user: String,
        /// The password.
        password: String,
    },
    /// A login token that the cluster has issued for a user. It is unrelated to session tokens.
    Token(String),
}

impl Credentials {
    /// Returns the value of the `authorization` header.
    pub fn to_header(&self) -> String {
        match self {
            Self::Password { user, password } => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            // A token that was read from a file ends in a line break.
            Self::Token(token) => format!("Bearer {}", token.trim()),
        }
    }

    /// Parses the value of an `authorization` header. Returns `None` unless it is valid `Basic` or `Bearer`.
    pub fn from_header(header: &[u8]) -> Option<Self> {
        let (scheme, value) = str::from_utf8(header).ok()?.split_once(' ')?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return Some(Self::Token(value.trim().into()));
        }
        let pair = String::from_utf8(STANDARD.decode(value.trim()).ok()?).ok()?;
        let (user, password) =
            pair.split_once(':').filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        Some(Self::Password { user: user.into(), password: password.into() })
    }
}

/// Omits the secret.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => write!(f, "Password({user:?})"),
            Self::Token(_) => f.write_str("Token"),
        }
    }
}
