//! Concurrent calls of each SDK during the kill of its node, judged by the checkers.

use std::fs::File;
use std::sync::atomic::{AtomicI64, Ordering};

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_checker::Recorder;
use latitude_checker::history::{Extras, MicroOp, Value as Read, Version};
use latitude_jepsen::Workload;
use latitude_jepsen::judge::{Finding, judge, worst};
use latitude_testbed::EU;
use latitude_tests::fixture::{TIMEOUT, binary};
use latitude_tests::{Fixture, eventually};
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::time::Instant;

use super::{Adapter, Sdk, url};

const TASKS: i64 = 16;
const CALLS_PER_TASK: i64 = 60;

struct Run<'a> {
    adapter: &'a Adapter,
    workload: Workload,
    recorder: Recorder<File>,
    began: Instant,
    finished: AtomicI64,
}

impl Run<'_> {
    /// Makes a call in a session of its own process. Every call must succeed, because a quorum remains.
    async fn record(&self, process: u64, op: MicroOp, level: &str, is_final: bool) -> Result<()> {
        let (name, args) = match &op {
            MicroOp::Write { key, value } => ("put", json!([key, value.to_string()])),
            MicroOp::Add { key, amount } => ("add", json!([key, amount])),
            read => ("get", json!([read.key()])),
        };
        let (session, keyspace) =
            (format!("{}{process}", self.workload), self.workload.to_string());
        let call = json!({"op": name, "args": args, "session": session, "keyspace": keyspace, "level": level});
        let now = || self.began.elapsed().as_nanos() as u64;
        let extras = Extras { level: Some(level.into()), is_final, ..Extras::default() };
        self.recorder.invoke(process, now(), vec![op.clone()], extras.clone())?;
        let result = self.adapter.expect(call, json!({})).await?;
        let op = match op {
            MicroOp::Read { key, .. } => {
                let register = result["value"].as_str().map(str::parse).transpose()?;
                let counter =
                    result["counter"].as_i64().filter(|_| self.workload == Workload::Counter);
                MicroOp::Read {
                    key,
                    value: register.or(counter).map_or(Read::Absent, Read::Integer),
                }
            }
            write => write,
        };
        let version = result["version"].as_array().filter(|_| self.workload == Workload::Causal);
        let version =
            version.map(|parts| Version(parts.iter().filter_map(Value::as_u64).collect()));
        self.recorder.ok(process, now(), vec![op], Extras { version, ..extras })?;
        self.finished.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn task(&self, task: i64) -> Result<()> {
        let process = self.recorder.process();
        let session = json!({"op": "session", "session": format!("{}{process}", self.workload)});
        self.adapter.expect(session, json!(null)).await?;
        for number in 0..CALLS_PER_TASK {
            let key = format!("k{}", (task + number / 2) % 4);
            let op = match self.workload {
                _ if number % 2 == 1 => MicroOp::Read { key, value: Read::Absent },
                Workload::Counter => MicroOp::Add { key, amount: 1 },
                _ => MicroOp::Write { key, value: task * CALLS_PER_TASK + number },
            };
            // The killed node may be the only one with a local write, so such sessions wait for its restart.
            self.record(process, op, if task % 2 == 0 { "strict" } else { "causal" }, false)
                .await?;
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_apply_once_and_sessions_hold_through_a_kill() -> Result<()> {
    let fixture = Fixture::start("sdk-histories", |builder| {
        builder.without_wan().flags(["--round-trip-max", "20ms", "--adversary"])
    })
    .await?;
    let addresses = fixture.cluster().client_addresses(EU);
    for (sdk, workload) in Sdk::ALL.into_iter().zip([Workload::Counter, Workload::Causal]) {
        let of_type = if workload == Workload::Counter { "counter" } else { "register" };
        let line =
            format!("admin keyspace create {workload} --type {of_type} --to {}", addresses[0]);
        let create = async || {
            let output = Command::new(binary()?).args(line.split(' ')).output().await?;
            ensure!(output.status.success(), "{output:?}");
            Ok(())
        };
        eventually("the keyspace is created", create).await?;
        let all: Vec<_> = fixture.cluster().nodes().iter().map(|node| node.address()).collect();
        let adapter = sdk.connect(&format!("{}?region={EU}", url(&all))).await?;
        let file = fixture.dir().join(format!("{workload}.jsonl"));
        let (recorder, finished) = (Recorder::new(File::create(&file)?), AtomicI64::new(0));
        let run = Run { adapter: &adapter, workload, recorder, began: Instant::now(), finished };
        let kill = async {
            let beyond = async |calls: i64| {
                let enough = async || {
                    ensure!(run.finished.load(Ordering::Relaxed) > calls);
                    Ok(())
                };
                eventually("the calls go on", enough).await
            };
            beyond(100).await?;
            let node = fixture.cluster().nodes().iter().find(|node| node.region() == EU);
            let node = node.context("the client's region has a node")?;
            node.kill9().await?;
            let at_kill = run.finished.load(Ordering::Relaxed);
            ensure!(at_kill < TASKS * CALLS_PER_TASK - 50, "the kill came too late");
            beyond(at_kill + 30).await?;
            node.restart_with(&[], TIMEOUT).await?;
            Ok(())
        };
        tokio::try_join!(try_join_all((0..TASKS).map(|task| run.task(task))), kill)?;
        // A strict read includes the local writes of its session.
        let token = |process| json!({"op": "token", "session": format!("{workload}{process}")});
        let tokens = try_join_all((0..TASKS).map(|process| adapter.call(token(process)))).await?;
        let join = json!({"op": "join", "session": format!("{workload}0"), "args": tokens});
        adapter.expect(join, json!(null)).await?;
        for key in (0..4).map(|number| format!("k{number}")) {
            run.record(0, MicroOp::Read { key, value: Read::Absent }, "strict", true).await?;
        }
        let checks = judge(&run.recorder.history(), workload);
        ensure!(
            *worst(&checks) == Finding::Holds,
            "{sdk:?}: {}: {}",
            file.display(),
            worst(&checks)
        );
    }
    fixture.passed();
    Ok(())
}
