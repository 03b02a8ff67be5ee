//! Transactions on any keys in every SDK, on one node.
//!
//! Each argument of `commit` has a keyspace, conditions, writes and optionally the TTL of the keyspace's handle. Each
//! argument of `transaction` or `read` is a step of its function, with a keyspace, a key and a value:
//!
//! - `get`, `get_json` and `counter` add a value to the function's result, and `get_many` the number of its results.
//!   `scan` has options as its value, and adds its rows as `key=value key=value`.
//! - `put`, `put_json`, `delete` and `add` write, and the sum must not become negative. `append` reads and writes.
//!   `put_later` puts from the second run on.
//! - `interfere` writes outside the transaction in the first run, and `disturb` in every run.
//! - `throw` fails with `INTERNAL`. `try_get` reads, and ignores the value or the error.
//! - `nest` and `nest_repeatable` put in a nested transaction.

use anyhow::{Result, ensure};
use futures::future::{join_all, try_join_all};
use latitude_tests::fixture::{RunDir, turn};
use latitude_tests::single::Single;
use serde_json::{Value, json};
use tokio::process::Command;

use super::{Adapter, Sdk, all_passed, install, install_all, url};

#[tokio::test(flavor = "multi_thread")]
async fn transactions_span_keyspaces() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let (_turn, dir) = (turn().await, RunDir::new("sdk-transactions")?);
    let node = Single::start(&dir.path().join("store"), Single::free_address()?, &[])?;
    node.serves().await?;
    let url = url(&[node.address()]);
    all_passed(join_all(Sdk::ALL.map(|sdk| check(sdk, &url))).await)?;
    run_guide(include_str!("../../../docs/guide/transactions.md"), &url).await?;
    drop(node);
    dir.discard();
    Ok(())
}

/// Makes the calls of a script, and compares their results. `$` makes a name unique to the SDK.
pub(super) async fn run_script(sdk: Sdk, adapter: &Adapter, script: &str) -> Result<()> {
    let steps = script.replace('$', &sdk.own(""));
    let mut failures = Vec::new();
    for (call, expected) in serde_json::from_str::<Vec<(Value, Value)>>(&steps)? {
        let result = adapter.expect(call, expected).await;
        failures.extend(result.err().map(|error| format!("{error:#}")));
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

async fn check(sdk: Sdk, url: &str) -> Result<()> {
    let adapter = sdk.connect(url).await?;
    run_script(sdk, &adapter, include_str!("transactions.json")).await?;
    let (orders, stock) = (sdk.own("orders"), sdk.own("stock"));
    reads_count_towards_the_limit(&adapter, &orders).await?;
    scans_within_an_earlier_one_do_not_count(&adapter, &orders).await?;
    concurrent_functions_lose_no_update(&adapter, &orders, &stock).await
}

async fn reads_count_towards_the_limit(adapter: &Adapter, orders: &str) -> Result<()> {
    let too_large = json!({"error": "BATCH_TOO_LARGE", "unknown": false});
    for (writes, result) in [(1024, too_large), (1023, json!([null]))] {
        let mut steps = vec![json!(["get", orders, "many/0"])];
        steps.extend((0..writes).map(|key| json!(["put", orders, format!("many/{key}"), "v"])));
        let call = json!({"op": "transaction", "args": steps});
        adapter.expect(call, json!({"result": result})).await?;
    }
    let keys: Vec<_> = (0..1025).map(|key| format!("many/{key}")).collect();
    let call = json!({"op": "read", "args": [["get_many", orders, keys]]});
    adapter.expect(call, json!({"result": [1025]})).await.map(drop)
}

/// The function reads the last row and appends one. Its writes leave room for only one condition.
async fn scans_within_an_earlier_one_do_not_count(adapter: &Adapter, orders: &str) -> Result<()> {
    let mut steps = Vec::new();
    for line in 0..1023 {
        if line < 3 {
            steps.push(json!(["scan", orders, "line/", {"limit": 1, "reverse": true}]));
        }
        steps.push(json!(["put", orders, format!("line/{line}"), "v"]));
    }
    let call = json!({"op": "transaction", "args": steps});
    adapter.expect(call, json!({"result": ["", "line/0=v", "line/1=v"]})).await.map(drop)
}

async fn concurrent_functions_lose_no_update(
    adapter: &Adapter,
    orders: &str,
    stock: &str,
) -> Result<()> {
    let run = |steps: Value, result: Value| {
        adapter.expect(json!({"op": "transaction", "args": steps}), json!({"result": result}))
    };
    let write = json!([["append", orders, "log", "x"], ["add", stock, "log", 1]]);
    try_join_all((0..6).map(|_| run(write.clone(), json!([])))).await?;
    let read = json!([["get", orders, "log"], ["counter", stock, "log"]]);
    run(read, json!(["xxxxxx", 6])).await.map(drop)
}

/// Runs the Python blocks of a page as one program.
pub(super) async fn run_guide(page: &str, url: &str) -> Result<()> {
    let blocks = page.split("```python\n").skip(1);
    let program: String = blocks.filter_map(|rest| rest.split("```").next()).collect();
    let program = program.replace("latitude://127.0.0.1:7400", url);
    ensure!(program.contains(url), "the guide connects to another address");
    let mut python = Command::new(install::python().await?.join("bin/python"));
    install::run(python.args(["-c", &program])).await.map(drop)
}
