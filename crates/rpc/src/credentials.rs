//! Passwords and tokens in the header `authorization` (RFC 7617, RFC 6750).

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// How a client without a certificate proves its user.
#[derive(Clone, PartialEq, Eq)]
pub enum Credentials {
    /// A user's name and password.
    Password {
        /// The name.
        user: String,
        /// The password.
        password: String,
    },
    /// A token that the cluster has made for a user.
    Token(String),
}

impl Credentials {
    /// The value of the header.
    pub fn to_header(&self) -> String {
        match self {
            Self::Password { user, password } => {
                format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))
            }
            // A token that was read from a file ends in a line break.
            Self::Token(token) => format!("Bearer {}", token.trim()),
        }
    }

    /// From the value of the header; `None` if it has another form.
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

/// Without the secret.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Password { user, .. } => write!(f, "Password({user:?})"),
            Self::Token(_) => f.write_str("Token"),
        }
    }
}
