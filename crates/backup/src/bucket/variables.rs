//! Reads and checks the `AWS_` variables. The library would panic at some mistakes, and blame the server for others.
//!
//! No error quotes a value, because it may be a secret.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, Ipv6Addr};

use object_store::ClientConfigKey as ClientKey;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

const TRUE: [&str; 5] = ["1", "true", "on", "yes", "y"];
const FALSE: [&str; 5] = ["0", "false", "off", "no", "n"];

/// The settings from the environment of this process.
pub(crate) fn from_environment() -> Result<AmazonS3Builder, String> {
    let variables = std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    });
    parse(&variables.collect())
}

fn parse(variables: &BTreeMap<String, String>) -> Result<AmazonS3Builder, String> {
    let (mut builder, mut plain_endpoint, mut allows_http) = (AmazonS3Builder::new(), None, false);
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        let Ok(key) = name.to_ascii_lowercase().parse::<Key>() else { continue };
        // A Secret that was made with `echo` ends in a newline.
        let value = value.trim();
        if matches!(key, Key::Endpoint | Key::S3Endpoint) {
            // The last name has precedence. An empty one is an error: ignoring it would send the data to AWS.
            plain_endpoint = value.starts_with("http://").then_some(name);
        } else if value.is_empty() {
            continue;
        }
        if let Some(expected) = mistake(key, value) {
            return Err(format!("{name} must be {expected}"));
        }
        allows_http |= key == Key::Client(ClientKey::AllowHttp) && is_among(TRUE, value);
        builder = builder.with_config(key, value);
    }
    if let Some(name) = plain_endpoint.filter(|_| !allows_http) {
        return Err(format!("{name} has no TLS: use https://, or set AWS_ALLOW_HTTP=true"));
    }
    match [Key::AccessKeyId, Key::SecretAccessKey]
        .map(|key| builder.get_config_value(&key).is_some())
    {
        [true, false] => Err("AWS_SECRET_ACCESS_KEY is not set".into()),
        [false, true] => Err("AWS_ACCESS_KEY_ID is not set".into()),
        _ => Ok(builder),
    }
}

/// The expected form of a value that does not have it.
fn mistake(key: Key, value: &str) -> Option<&'static str> {
    let (is_valid, expected) = match key {
        Key::Endpoint | Key::S3Endpoint => {
            (is_url(value), "a URL like https://HOST or https://HOST:PORT")
        }
        Key::Region | Key::DefaultRegion => (is_word(value, "-_."), "a name like eu-west-1"),
        Key::AccessKeyId | Key::Token => (
            value.chars().all(|letter| letter.is_ascii_graphic())
                && !value.starts_with(['"', '\'']),
            "one word in ASCII, without quotes",
        ),
        Key::VirtualHostedStyleRequest
        | Key::UnsignedPayload
        | Key::DisableBulkDelete
        | Key::Client(ClientKey::AllowHttp | ClientKey::AllowInvalidCertificates) => {
            (is_among(TRUE, value) || is_among(FALSE, value), "true or false")
        }
        _ => return None,
    };
    (!is_valid).then_some(expected)
}

fn is_among(words: [&str; 5], value: &str) -> bool {
    words.iter().any(|word| word.eq_ignore_ascii_case(value))
}

fn is_word(text: &str, signs: &str) -> bool {
    text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
}

fn is_url(text: &str) -> bool {
    let Some(("http" | "https", rest)) = text.split_once("://") else { return false };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let with_port = authority
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok() && is_word(port, ""));
    let host = with_port.map_or(authority, |(host, _)| host);
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None if host.rsplit('.').next().is_some_and(|label| label.parse::<u64>().is_ok()) => {
            host.parse::<Ipv4Addr>().is_ok()
        }
        None => !host.is_empty() && is_word(host, "-_."),
    };
    is_host && is_word(path, "-_./~%:")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(name: &str, value: &str) -> Result<AmazonS3Builder, String> {
        let valid = [
            ("AWS_ENDPOINT", "http://127.0.0.1:1"),
            ("AWS_ALLOW_HTTP", "True"),
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
        ];
        let variables = valid.into_iter().chain([(name, value)]);
        parse(&variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    #[test]
    fn white_space_and_empty_values_are_ignored() {
        let read = |name, value, key| with(name, value).unwrap().get_config_value(&key);
        assert_eq!(read("AWS_SECRET_ACCESS_KEY", "a/b\r\n", Key::SecretAccessKey).unwrap(), "a/b");
        assert_eq!(read("AWS_SESSION_TOKEN", "", Key::Token), None);
        for url in ["https://localhost/s3/", "http://[::1]", "http://[::1]:9"] {
            assert_eq!(read("AWS_ENDPOINT", url, Key::Endpoint).unwrap(), url);
        }
    }

    #[test]
    fn an_error_names_its_variable() {
        for (name, value) in [
            ("AWS_ENDPOINT", ""),
            ("AWS_ENDPOINT", "127.0.0.1:1"),
            ("AWS_ENDPOINT_URL", "http://localhost:99999"),
            ("AWS_ENDPOINT_URL_S3", "http://127.0.0.999"),
            ("AWS_ALLOW_HTTP", "false"),
            ("AWS_ALLOW_HTTP", "ture"),
            ("AWS_REGION", "EU (Ireland)"),
            ("AWS_ACCESS_KEY_ID", "'id'"),
            ("AWS_SESSION_TOKEN", "two\nlines"),
            ("AWS_SECRET_ACCESS_KEY", ""),
        ] {
            let error = with(name, value).unwrap_err();
            assert!(error.contains(name), "{name}: {error}");
        }
    }
}
