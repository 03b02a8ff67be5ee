//! Sends a batch as a signed POST request.

use std::path::Path;
use std::time::SystemTime;

use aws_lc_rs::hmac;
use latitude_client::{Batch, HandlerError};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Client, Url, redirect};

use super::address::Allowed;
use super::headers::retry_after;
use crate::failure::Failure;
use crate::input;

const SECRET_LEN_MAX: usize = 4096;
/// The statuses that blame the events.
const REJECTED: [u16; 3] = [400, 413, 422];

pub(super) struct Webhook {
    client: Client,
    url: Url,
    headers: HeaderMap,
    secret: Option<hmac::Key>,
}

/// Checks every address of every lookup, so that a change of the name's addresses cannot bypass the rules.
impl Resolve for Allowed {
    fn resolve(&self, name: Name) -> Resolving {
        let allowed = *self;
        Box::pin(async move {
            let addresses: Vec<_> = tokio::net::lookup_host((name.as_str(), 0)).await?.collect();
            addresses.iter().try_for_each(|address| allowed.check(address.ip()))?;
            Ok(Box::new(addresses.into_iter()) as Addrs)
        })
    }
}

impl Webhook {
    pub(super) fn new(
        url: &str,
        allow_http: bool,
        secret_file: Option<&Path>,
        headers: HeaderMap,
    ) -> Result<Self, Failure> {
        // The URL may contain a secret, so errors do not repeat it.
        let invalid = |why: String| Failure::Usage(format!("--post cannot be used: {why}"));
        let url = Url::parse(url).map_err(|error| {
            invalid(format!("it is not a URL ({error}): begin it with https://"))
        })?;
        let allowed = Allowed::of(url.scheme(), allow_http).map_err(invalid)?;
        // An address in the URL is not looked up.
        if let Ok(address) = url.host_str().unwrap_or_default().trim_matches(['[', ']']).parse() {
            allowed.check(address).map_err(invalid)?;
        }
        // A proxy would look up the name itself, and a redirect could lead anywhere.
        let mut client =
            Client::builder().no_proxy().redirect(redirect::Policy::none()).dns_resolver(allowed);
        if url.scheme() == "http" {
            // The machine may have no certificates.
            client = client.tls_certs_only([]);
        }
        let client = client.build().map_err(|error| invalid(with_causes(error)))?;
        Ok(Self { client, url, headers, secret: secret_file.map(read_secret).transpose()? })
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "the receiver compares this time with its own clock"
    )]
    pub(super) async fn post(
        &self,
        consumer: &str,
        body: String,
        batch: &Batch,
    ) -> Result<(), HandlerError> {
        let mut request = self.client.post(self.url.clone());
        request = request.headers(self.headers.clone()).header("latitude-consumer", consumer);
        if let Some(secret) = &self.secret {
            let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            request = request.header("latitude-signature", signature(secret, now.as_secs(), &body));
        }
        let response = request.body(body).send().await;
        let response = response.map_err(|error| HandlerError::Failed(with_causes(error)))?;
        let requested = response.headers().get(RETRY_AFTER);
        if let Some(pause) = requested.and_then(|value| retry_after(value, SystemTime::now())) {
            batch.retry_after(pause);
        }
        let status = response.status();
        match status.as_u16() {
            200..300 => Ok(()),
            code if REJECTED.contains(&code) => {
                Err(HandlerError::Rejected(format!("HTTP {status}")))
            }
            _ => Err(HandlerError::Failed(format!("HTTP {status}"))),
        }
    }
}

fn read_secret(path: &Path) -> Result<hmac::Key, Failure> {
    let unusable = |why: String| {
        Failure::Usage(format!("the secret in {} cannot be used: {why}", path.display()))
    };
    let secret =
        input::text_file(path, SECRET_LEN_MAX).map_err(|error| unusable(error.to_string()))?;
    match secret.trim() {
        "" => Err(unusable("the file is empty".into())),
        secret => Ok(hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes())),
    }
}

fn signature(secret: &hmac::Key, unix_seconds: u64, body: &str) -> String {
    let tag = hmac::sign(secret, format!("{unix_seconds}.{body}").as_bytes());
    format!("t={unix_seconds},v1={}", hex::encode(tag))
}

fn with_causes(error: reqwest::Error) -> String {
    format!("{:#}", anyhow::Error::new(error.without_url()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_covers_the_time_and_the_body() {
        // printf '7.{}\n' | openssl dgst -sha256 -hmac key
        let expected = "t=7,v1=babaaa977f697f8b12bf47355cfdb7d384610c50256838137dcbfcef03fb50b4";
        assert_eq!(signature(&hmac::Key::new(hmac::HMAC_SHA256, b"key"), 7, "{}\n"), expected);
    }
}
