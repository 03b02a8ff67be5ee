//! The logins of the SDKs in `sdk/`.

use anyhow::Result;
use latitude_tests::eventually;
use serde_json::json;

use crate::sdks::{Sdk, install_all};
use crate::users::Secured;

#[tokio::test(flavor = "multi_thread")]
async fn a_password_a_token_or_a_certificate_logs_in() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let it = Secured::start("sdk-logins", &[]).await?;
    let token =
        it.root("admin user create ada --role app --password --token", "correct/horse\n")?;
    let place = format!("{}?ca={}", it.address(0), it.certs.authority().display());
    let cert = format!("{place}&cert={}", it.certs.client("ada").0.display());
    let connect = |token: Option<&str>| json!({"op": "connect", "token": token});
    let logins = [
        (format!("ada:correct%2Fhorse@{place}"), None),
        (place.clone(), Some(&*token)),
        (cert, None),
    ];
    for (sdk, (url, token)) in
        Sdk::THIN.into_iter().flat_map(|sdk| logins.clone().map(|login| (sdk, login)))
    {
        let adapter = sdk.start(&format!("latitude://{url}"), None).await?;
        eventually("ada logs in", async || adapter.expect(connect(token), json!(null)).await)
            .await?;
        adapter.expect(json!({"op": "put", "args": ["k", "v"]}), json!({"applied": true})).await?;
        let denied = json!({"error": "PERMISSION_DENIED", "unknown": false});
        adapter.expect(json!({"op": "put", "args": ["other", "v"]}), denied).await?;
    }
    let refusals = [
        (format!("ada:wrong@{place}"), "UNAUTHENTICATED"),
        (place, "UNAUTHENTICATED"),
        (format!("ada:secret@{}", it.address(0)), "ARGUMENT_INVALID"),
    ];
    for (sdk, (url, reason)) in
        Sdk::THIN.into_iter().flat_map(|sdk| refusals.clone().map(|refusal| (sdk, refusal)))
    {
        let adapter = sdk.start(&format!("latitude://{url}"), None).await?;
        adapter.expect(connect(None), json!({"error": reason})).await?;
    }
    it.fixture.passed();
    Ok(())
}
