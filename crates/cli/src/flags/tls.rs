//! The flags for TLS and authentication.

use std::env;
use std::path::PathBuf;

use clap::Args;
use latitude_client::{Builder, Client, Credentials, Tls};

use crate::failure::Failure;
use crate::password;

/// Certificates and credentials, for nodes that use TLS.
#[derive(Args, Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct TlsArgs {
    /// Connect with TLS, and verify nodes against this CA certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "LATITUDE_CA",
        help_heading = "Connection",
        global = true
    )]
    pub ca: Option<PathBuf>,
    /// Authenticate with this client certificate
    #[arg(
        long,
        value_name = "FILE",
        env = "LATITUDE_CERT",
        help_heading = "Connection",
        global = true
    )]
    pub cert: Option<PathBuf>,
    /// The private key of --cert [default: the certificate's path with the extension .key]
    #[arg(
        id = "cert_key",
        long = "key",
        visible_alias = "tls-key",
        value_name = "FILE",
        env = "LATITUDE_KEY",
        help_heading = "Connection",
        global = true
    )]
    pub key: Option<PathBuf>,
    /// Log in as this user, with the password from LATITUDE_PASSWORD or a prompt. A password overrides a
    /// token in LATITUDE_TOKEN
    #[arg(
        long,
        value_name = "USER",
        env = "LATITUDE_USER",
        help_heading = "Connection",
        global = true
    )]
    pub user: Option<String>,
    /// The password of --user. Hidden, since other users of the machine see the arguments of a process
    #[arg(long, env = "LATITUDE_PASSWORD", hide = true, global = true)]
    pub login_password: Option<String>,
}

impl TlsArgs {
    /// Returns a client builder with the certificates and credentials.
    ///
    /// # Errors
    /// If a file cannot be used, or a file or the password is missing.
    pub(crate) fn client(&self) -> Result<Builder, Failure> {
        let builder = self.encrypted()?;
        let given = |text: Option<String>| {
            // `$(cat FILE)` keeps the carriage return of a Windows line ending.
            text.map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                .filter(|text| !text.is_empty())
        };
        let credentials = match (given(self.user.clone()), given(env::var("LATITUDE_TOKEN").ok())) {
            (None, None) => return Ok(builder),
            _ if self.ca.is_none() => {
                let message = "--user and LATITUDE_TOKEN need --ca: passwords and tokens are sent only over TLS";
                return Err(Failure::Usage(message.to_string()));
            }
            (Some(user), _) => {
                let password =
                    given(self.login_password.clone()).map_or_else(|| password::of(&user), Ok)?;
                Credentials::Password { user, password }
            }
            (None, Some(token)) => Credentials::Token(token),
        };
        Ok(builder.credentials(credentials))
    }

    /// The files that these flags make a client read.
    pub(crate) fn files(&self) -> impl Iterator<Item = PathBuf> {
        [self.ca.clone(), self.cert.clone(), self.key_file()].into_iter().flatten()
    }

    fn key_file(&self) -> Option<PathBuf> {
        self.key.clone().or_else(|| Some(self.cert.as_ref()?.with_extension("key")))
    }

    fn encrypted(&self) -> Result<Builder, Failure> {
        let own = self.cert.clone().zip(self.key_file());
        match &self.ca {
            Some(ca) => {
                let tls =
                    Tls::client(ca, own).map_err(|error| Failure::Usage(error.to_string()))?;
                Ok(Client::builder().tls(tls))
            }
            None if own.is_some() => {
                let message = "--cert needs --ca, the certificate authority of the nodes";
                Err(Failure::Usage(message.to_string()))
            }
            None => Ok(Client::builder()),
        }
    }
}
