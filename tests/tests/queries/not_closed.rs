//! The flag of a causal result that may lack a cause, without a full receipt.

use anyhow::{Result, ensure};
use latitude_tests::Fixture;
use latitude_tests::cli::Cli;

use crate::http_api::Api;

/// `bank/a` and `bank/z` are in different ranges.
pub(super) async fn http_and_commands_show_the_flag(fixture: &Fixture) -> Result<()> {
    let cli = Cli::new(&[fixture.cluster().node(0).address()], fixture.dir());
    let api = Api::new(fixture, 1, None)?;
    for (prefix, level, rows, not_closed) in [
        ("bank/", "causal", 2, true),
        ("bank/a", "causal", 1, false),
        ("bank/", "strict", 2, false),
    ] {
        for query in ["limit=9", "sum="] {
            let request = format!("GET /kv/rows?prefix={prefix}&level={level}&{query}");
            let reply = api.expect(200, &request, &[]).await?;
            let is_flagged = reply.header("latitude-receipt").contains(r#""not_closed":true"#);
            ensure!(is_flagged == not_closed, "{request}: {reply:?}");
        }
        for command in ["export", "scan --receipt short"] {
            let line = format!("{command} --prefix {prefix} --level {level} -k rows");
            let (out, err) = cli.exits(0, &line).await?;
            ensure!(out.lines().count() == rows, "{line}: {out}");
            ensure!(err.matches("not closed").count() == usize::from(not_closed), "{line}: {err}");
        }
        let count = format!("count {prefix} --level {level} --receipt short -k rows --output json");
        let (_, receipt) = cli.exits(0, &count).await?;
        ensure!(receipt.contains(r#""not_closed":true"#) == not_closed, "{count}: {receipt}");
    }
    Ok(())
}
