//! A cluster, a user and a keyspace in one string.

use std::env;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use latitude_rpc::Credentials;
use latitude_tls::Tls;
use latitude_types::{Error, Level, Reason, Result};
use percent_encoding::percent_decode_str;

use crate::client::Client;
use crate::keyspace::Keyspace;

const PORT_DEFAULT: u16 = 7400;

/// `latitude://[USER[:PASSWORD]@]HOST[:PORT][,HOST[:PORT]…][/KEYSPACE][?NAME=VALUE&…]`, with the parameters `level`,
/// `region`, `ca`, `cert` and `key`.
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
    /// The user.
    pub user: Option<String>,
    /// Its password.
    pub password: Option<String>,
    /// Some nodes, as `host:port`.
    pub seeds: Vec<String>,
    /// The keyspace.
    pub keyspace: Option<String>,
    /// The level of requests.
    pub level: Option<Level>,
    /// The client's region.
    pub region: Option<String>,
    /// The file of the certificate authority.
    pub ca: Option<String>,
    /// The file of the client's certificate.
    pub cert: Option<String>,
    /// The file of its key, unless that is the one beside it that ends in `.key`.
    pub key: Option<String>,
}

impl Url {
    /// The keyspace, on a new client. What the URL leaves out comes from `LATITUDE_CA`, `LATITUDE_CERT`, `LATITUDE_KEY`,
    /// and from `LATITUDE_PASSWORD` if it names a user, else from `LATITUDE_TOKEN`.
    ///
    /// # Errors
    /// If a file cannot be used, or the user has no password.
    pub fn open(&self) -> Result<Keyspace> {
        let or_env = |given: &Option<String>, name| {
            given.clone().or_else(|| env::var(name).ok().filter(|value| !value.is_empty()))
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
                return Err(invalid("`cert` needs `ca`, the authority of the nodes"));
            }
            None => {}
        }
        if let Some(user) = self.user.clone() {
            let password = or_env(&self.password, "LATITUDE_PASSWORD");
            let password = password
                .ok_or_else(|| invalid("its user has no password: set LATITUDE_PASSWORD"))?;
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

/// Errors quote nothing of the text: any part of a malformed URL may be a part of its password.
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
                _ => return Err(invalid("its parameters are level, region, ca, cert and key")),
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

/// Without the password.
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
    seed.ok_or_else(|| invalid("write its nodes as HOST or HOST:PORT, with commas between them"))
}

/// `None` if it is empty.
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
