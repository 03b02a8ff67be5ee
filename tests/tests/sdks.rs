//! The conformance suite of the Rust SDK and of those in `sdk/`.
//!
//! Each SDK has an *adapter*: a program that takes a URL, and performs the calls on its stdin concurrently.
//!
//! ```text
//!   {"id": 7, "op": "put", "args": ["k", "v"], "session": "anna", "keyspace": "carts", "level": "causal"}
//!   {"id": 7, "result": {"applied": true, …}}    or    {"id": 7, "result": {"error": "NO_QUORUM", "unknown": false}}
//! ```
//!
//! `op`, `args` and the other fields have the names of the Python SDK. `session` names a session that the operation
//! `session` has made, and `name` names a watch or a lock. `update` appends its second argument to the value,
//! or deletes the key if that is null. `handle` has the defaults of a keyspace handle, and `leader` is the next
//! result of an observer. The error of `connect` also has its `message`. [`calls`], [`everyday`], [`queries`] and
//! [`transactions`] show all operations.
//!
//! [`wire`] checks the rules of `docs/reference/protocol.md` against scripted nodes. The other modules use real nodes.

mod calls;
mod distance;
mod django;
mod every_change;
mod everyday;
mod express;
mod fixtures;
mod guides;
mod histories;
mod install;
mod locks;
mod logins;
mod outages;
mod own_writes;
mod proxy;
mod python;
mod queries;
mod removes;
mod rust;
mod slips;
mod slots;
mod slow_link;
mod tls;
mod traces;
mod transactions;
mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, ensure};
use latitude_tests::fixture::TIMEOUT;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// A client library.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sdk {
    PythonBlocking,
    PythonAsyncio,
    TypeScript,
    Go,
    Rust,
}

/// Installs the SDKs, which a test does before it takes its turn.
pub(crate) async fn install_all() -> Result<()> {
    tokio::try_join!(install::python(), install::typescript(), install::go()).map(drop)
}

impl Sdk {
    /// The SDKs that leave routing and the merging of tokens to the nodes.
    pub(crate) const THIN: [Self; 4] =
        [Self::PythonBlocking, Self::PythonAsyncio, Self::TypeScript, Self::Go];
    const ALL: [Self; 5] =
        [Self::PythonBlocking, Self::PythonAsyncio, Self::TypeScript, Self::Go, Self::Rust];

    /// Whether its adapter has the operation `fork`.
    fn forks(self) -> bool {
        matches!(self, Self::PythonBlocking | Self::PythonAsyncio)
    }

    /// The name of a keyspace or a lock that no other SDK uses.
    fn own(self, name: &str) -> String {
        format!("{name}-{self:?}").to_lowercase()
    }

    /// Starts the adapter. With a `fault`, a Python adapter breaks one rule of the SDK.
    pub(crate) async fn start(self, url: &str, fault: Option<&str>) -> Result<Adapter> {
        let python = async |mode: &str| {
            let python = install::python().await?.join("bin/python");
            anyhow::Ok(vec![
                python,
                format!("{}/python/tests/adapter.py", install::SDKS).into(),
                mode.into(),
            ])
        };
        let words = match self {
            Self::PythonBlocking => python("blocking").await?,
            Self::PythonAsyncio => python("asyncio").await?,
            Self::TypeScript => {
                vec!["node".into(), install::typescript().await?.join("adapter.mjs")]
            }
            Self::Go => vec![install::go().await?.join("adapter")],
            Self::Rust => return Ok(Adapter::of_rust(rust::Rust::new(url)?)),
        };
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args(fault).arg(url).stdin(Stdio::piped()).stdout(Stdio::piped());
        Adapter::new(command.kill_on_drop(true).spawn()?)
    }

    async fn connect(self, url: &str) -> Result<Adapter> {
        let adapter = self.start(url, None).await?;
        adapter.expect(json!({"op": "connect", "timeout": 60}), json!(null)).await?;
        Ok(adapter)
    }
}

/// Takes a result for each of [`Sdk::ALL`], and reports all failures.
fn all_passed(results: Vec<Result<()>>) -> Result<()> {
    let failures: Vec<_> = std::iter::zip(Sdk::ALL, results)
        .filter_map(|(sdk, result)| result.err().map(|error| format!("{sdk:?}: {error:#}")))
        .collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

fn url(addresses: &[SocketAddr]) -> String {
    let addresses: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    format!("latitude://{}", addresses.join(","))
}

/// A running adapter.
pub(crate) struct Adapter {
    calls: mpsc::UnboundedSender<(Value, oneshot::Sender<Value>)>,
    last_id: AtomicU64,
    _process: Option<Child>,
}

impl Adapter {
    fn new(mut process: Child) -> Result<Self> {
        let (mut input, output) =
            process.stdin.take().zip(process.stdout.take()).context("the adapter has pipes")?;
        let (calls, mut queued) = mpsc::unbounded_channel::<(Value, oneshot::Sender<Value>)>();
        let (mut lines, mut waiting) = (BufReader::new(output).lines(), BTreeMap::new());
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    Some((call, caller)) = queued.recv() => {
                        waiting.insert(call["id"].as_u64(), caller);
                        input.write_all(format!("{call}\n").as_bytes()).await.ok()?;
                    }
                    line = lines.next_line() => {
                        let mut reply: Value = serde_json::from_str(&line.ok()??).ok()?;
                        drop(waiting.remove(&reply["id"].as_u64())?.send(reply["result"].take()));
                    }
                    else => return Some(()),
                }
            }
        });
        Ok(Self { calls, last_id: AtomicU64::new(0), _process: Some(process) })
    }

    fn of_rust(rust: rust::Rust) -> Self {
        let (calls, mut queued) = mpsc::unbounded_channel::<(Value, oneshot::Sender<Value>)>();
        tokio::spawn(async move {
            while let Some((call, caller)) = queued.recv().await {
                let answer = rust.clone().answer(call);
                tokio::spawn(async move { caller.send(answer.await) });
            }
        });
        Self { calls, last_id: AtomicU64::new(0), _process: None }
    }

    /// Begins a call at once. The future has its result.
    fn call(&self, mut call: Value) -> impl Future<Output = Result<Value>> + use<> {
        call["id"] = self.last_id.fetch_add(1, Ordering::Relaxed).into();
        let (caller, result) = oneshot::channel();
        drop(self.calls.send((call, caller)));
        async { timeout(2 * TIMEOUT, result).await?.context("the adapter has ended") }
    }

    /// Makes a call, whose result must have the expected fields.
    pub(crate) async fn expect(&self, call: Value, expected: Value) -> Result<Value> {
        let result = self.call(call.clone()).await?;
        ensure!(has(&result, &expected), "{call} returned {result}, and not {expected}");
        Ok(result)
    }
}

fn has(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            found.contains_key("error") == expected.contains_key("error")
                && expected.iter().all(|(name, of)| found.get(name).is_some_and(|at| has(at, of)))
        }
        (Value::Array(found), Value::Array(expected)) => {
            found.len() == expected.len() && found.iter().zip(expected).all(|(a, b)| has(a, b))
        }
        _ => found == expected,
    }
}
