//! Connection URLs.

use std::collections::BTreeSet;
use std::env;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use latitude_rpc::Credentials;
use latitude_tls::Tls;
use latitude_types::{Error, Level, Reason, Result};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;

use crate::api::client::Client;
use crate::api::keyspace::Keyspace;

const PORT_DEFAULT: u16 = 7400;

/// The addresses of the test fixtures that this process is running.
pub(crate) static FIXTURES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// A connection URL: the seeds, the user, the keyspace and options in one string.
///
/// ```text
/// latitude://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…][/KEYSPACE][?NAME=VALUE&…]
/// ```
///
/// The parameters are `level`, `region`, `ca`, `cert` and `key`. The default port is 7400. Reserved
/// characters must be percent-encoded.
///
/// ```no_run
/// # async fn example() -> latitude_client::Result<()> {
/// let url: latitude_client::Url = "latitude://ada@eu1,us1/orders?level=causal&ca=certs/ca.crt".parse()?;
/// url.open()?.put("eu/1", "hello").await?;
/// # Ok(()) }
/// ```
#[derive(Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Url {
    /// The user name.
    pub user: Option<String>,
    /// The user's password.
    pub password: Option<String>,
    /// The seed nodes, as `host:port`.
    pub seeds: Vec<String>,
    /// The keyspace. If `None`, [`Url::open`] uses `default`.
    pub keyspace: Option<String>,
    /// The consistency level of requests.
    pub level: Option<Level>,
    /// The client's region.
    pub region: Option<String>,
    /// The path of the CA certificate.
    pub ca: Option<String>,
    /// The path of the client certificate.
    pub cert: Option<String>,
    /// The path of the client's private key. The default is the path of `cert` with the extension `.key`.
    pub key: Option<String>,
}

impl Url {
    /// Creates a client and returns a handle to the URL's keyspace.
    ///
    /// Settings that the URL omits come from the environment variables `LATITUDE_CA`, `LATITUDE_CERT` and
    /// `LATITUDE_KEY`. If the URL has a user but no password, it uses `LATITUDE_PASSWORD`. If it has no user,
    /// it uses `LATITUDE_TOKEN`. The URL of a running [fixture](crate::testing) uses none of these variables.
    ///
    /// # Errors
    /// [`Reason::ArgumentInvalid`] if a certificate or key cannot be loaded, `cert` is set without `ca`, or
    /// the user has no password.
    pub fn open(&self) -> Result<Keyspace> {
        let uses_env =
            self.seeds.is_empty() || !self.seeds.iter().all(|seed| FIXTURES.lock().contains(seed));
        let or_env = |given: &Option<String>, name| {
            given
                .clone()
                .or_else(|| env::var(name).ok().filter(|value| uses_env && !value.is_empty()))
        };
        let mut builder =
            Client::builder().seeds(&self.seeds).region(self.region.clone().unwrap_or_default());
        let own = or_env(&self.cert, "LATITUDE_CERT").map(PathBuf::from).map(|cert| {
            let key = or_env(&self.key, "LATITUDE_KEY")
                .map_or_else(|| cert.with_extension("key"), Into::into);
            (cert, key)
        });
        match or_env(&self.ca, "LATITUDE_CA") {
            Some(ca) => builder = builder.tls(Tls::client(ca, own).map_err(invalid)?),
            None if own.is_some() => {
                return Err(invalid("`cert` needs `ca`, the CA certificate of the cluster"));
            }
            None => {}
        }
        if let Some(user) = self.user.clone() {
            let password = or_env(&self.password, "LATITUDE_PASSWORD");
            let password = password
                .ok_or_else(|| invalid("the user has no password: set LATITUDE_PASSWORD"))?;
            builder = builder.credentials(Credentials::Password { user, password });
        } else if let Some(token) = or_env(&None, "LATITUDE_TOKEN") {
            builder = builder.credentials(Credentials::Token(token));
        }
        let keyspace = builder.build().keyspace(self.keyspace.as_deref().unwrap_or("default"));
        Ok(match self.level {
            Some(level) => keyspace.with_level(level),
            None => keyspace,
        })
    }
}

/// Errors never quote the input, because any part of a malformed URL may belong to the password.
impl FromStr for Url {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let rest = text.trim().strip_prefix("latitude://");
        let rest = rest.ok_or_else(|| {
            invalid("write it like latitude://ada@eu1:7400,us1:7400/orders?level=causal")
        })?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, keyspace) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = login.split_once(':').unwrap_or((login, ""));
        if keyspace.contains('@') || user.is_empty() && !password.is_empty() {
            return Err(invalid(
                "write USER:PASSWORD@ before the hosts, with %2F for `/` and %3F for `?`",
            ));
        }
        let mut url = Self {
            user: decode(user)?,
            password: decode(password)?,
            seeds: hosts.split(',').map(seed).collect::<Result<_>>()?,
            keyspace: decode(keyspace.trim_end_matches('/'))?,
            ..Self::default()
        };
        let mut level = None;
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let field = match name {
                "level" => &mut level,
                "region" => &mut url.region,
                "ca" => &mut url.ca,
                "cert" => &mut url.cert,
                "key" => &mut url.key,
                _ => {
                    return Err(invalid(
                        "the valid parameters are level, region, ca, cert and key",
                    ));
                }
            };
            if field.is_some() || value.is_empty() {
                return Err(invalid(format!("`{name}` needs exactly one value")));
            }
            *field = decode(value)?;
        }
        let level = level.map(|name| name.parse()).transpose();
        url.level =
            level.map_err(|_| invalid("the levels are strict, sequential, causal and eventual"))?;
        Ok(url)
    }
}

/// Omits the password.
impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Url")
            .field("user", &self.user)
            .field("seeds", &self.seeds)
            .finish_non_exhaustive()
    }
}

fn seed(text: &str) -> Result<String> {
    let (host, port) = match text.rsplit_once(':').filter(|_| !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()),
        None => (text, Some(PORT_DEFAULT)),
    };
    let is_host = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ip) => ip.parse::<std::net::Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        }
    };
    let seed = port.filter(|_| is_host).map(|port| format!("{host}:{port}"));
    seed.ok_or_else(|| invalid("write the nodes as HOST or HOST:PORT, separated by commas"))
}

/// Percent-decodes a part. Returns `None` if it is empty.
fn decode(part: &str) -> Result<Option<String>> {
    let text =
        percent_decode_str(part).decode_utf8().map_err(|_| invalid("a part is not UTF-8"))?;
    Ok((!text.is_empty()).then(|| text.into_owned()))
}

fn invalid(why: impl fmt::Display) -> Error {
    Error::new(Reason::ArgumentInvalid, format!("the URL cannot be used: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_part_is_read() {
        let url: Url =
            "latitude://a@b.c:p%2F:@w@eu1,us1:1,[::1],[::2]:2/orders?level=causal&ca=/a%20b"
                .parse()
                .unwrap();
        let expected = Url {
            user: Some("a@b.c".into()),
            password: Some("p/:@w".into()),
            seeds: ["eu1:7400", "us1:1", "[::1]:7400", "[::2]:2"].map(Into::into).into(),
            keyspace: Some("orders".into()),
            level: Some(Level::Causal),
            ca: Some("/a b".into()),
            ..Url::default()
        };
        assert_eq!(url, expected);
    }

    #[test]
    fn a_malformed_url_is_refused_without_showing_its_password() {
        for rest in [
            "",
            "a:secret@",
            ":secret@h",
            "a:secret/@h",
            "a:1/secret@h",
            "a:1?secret@h",
            "h,",
            "h:99999",
            "::1",
            "h?level=secret",
            "h?level",
            "h?ca=a&ca=b",
            "h/%ff",
        ] {
            let error = format!("latitude://{rest}").parse::<Url>().unwrap_err();
            assert!(!error.message.contains("secret"), "{error}");
        }
    }
}
