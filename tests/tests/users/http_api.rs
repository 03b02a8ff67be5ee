//! The HTTP API has the credentials, rights, limits and access log of gRPC.

use std::fs;

use anyhow::{Result, ensure};
use latitude_tests::eventually;
use reqwest::Certificate;

use super::Secured;
use crate::http_api::Api;

#[tokio::test(flavor = "multi_thread")]
async fn http_requests_are_authenticated_authorized_limited_and_logged() -> Result<()> {
    let secured = Secured::start("http-users", &[]).await?;
    let ca = Certificate::from_pem(&fs::read(secured.certs.authority())?)?;
    let api = Api::new(&secured.fixture, 0, Some(ca))?;
    let token = format!("Bearer {}", secured.root("admin user create ada --role app --token", "")?);
    let ada = [("authorization", token.as_str()), ("x-forwarded-for", "192.0.2.1")];
    eventually("ada writes", async || api.expect(200, "PUT /kv/default/k v", &ada).await).await?;

    api.expect(200, "GET /openapi.json", &[]).await?;
    let anonymous = api.expect(401, "GET /kv/default/secret-key", &[]).await?;
    ensure!(!anonymous.header("www-authenticate").contains("Basic"), "{anonymous:?}");
    for line in [
        "PUT /kv/default/other v",
        "GET /kv/default?prefix=o",
        "GET /watch/default",
        r#"POST /get-many {"keys":["k","other"]}"#,
        r#"POST /commit {"writes":[{"key":"k","put":""},{"key":"other","put":""}]}"#,
    ] {
        api.expect(403, line, &ada).await?;
    }

    secured.root("admin user set ada --rate 1/s", "")?;
    let read = async || api.expect(429, "GET /kv/default/k", &ada).await;
    let limited = eventually("ada reaches her limit", read).await?;
    ensure!(limited.json()["reason"] == "RATE_LIMITED", "{limited:?}");
    for name in ["retry-after", "x-ratelimit-limit"] {
        ensure!(!limited.header(name).is_empty(), "{limited:?}");
    }
    eventually("the log has the denials, without keys", async || {
        let log = fs::read_to_string(secured.fixture.cluster().node(0).log())?;
        let has_denials = log.contains("UNAUTHENTICATED") && log.contains("PERMISSION_DENIED");
        ensure!(has_denials && !log.contains("secret-key"), "{log}");
        Ok(())
    })
    .await?;
    secured.fixture.passed();
    Ok(())
}
