//! Concurrent calls of all SDKs during the kill of their node, judged by the checkers.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_checker::Recorder;
use latitude_checker::history::{Extras, MicroOp, Value as Read, Version};
use latitude_client::wire::ValueType;
use latitude_jepsen::Workload;
use latitude_jepsen::judge::{Finding, judge, worst};
use latitude_testbed::EU;
use latitude_tests::fixture::TIMEOUT;
use latitude_tests::{Fixture, eventually};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{Adapter, Sdk, install_all, url};

const TASKS: i64 = 16;
const CALLS_PER_TASK: i64 = 60;
const KEYS: [&str; 4] = ["k0", "k1", "k2", "k3"];

/// One workload of one SDK, in a keyspace of its own.
struct Run<'a> {
    sdk: Sdk,
    adapter: &'a Adapter,
    workload: Workload,
    keyspace: String,
    recorder: Recorder<File>,
    began: Instant,
    finished: AtomicI64,
}

impl Run<'_> {
    fn session(&self, task: i64) -> String {
        format!("{}{task}", self.workload)
    }

    /// Makes a call in the session of a task. Every call must succeed, because a quorum remains.
    async fn record(&self, task: i64, process: u64, op: MicroOp, level: &str) -> Result<Value> {
        let (name, args) = match &op {
            MicroOp::Write { key, value } => ("put", json!([key, value.to_string()])),
            MicroOp::Add { key, amount } => ("add", json!([key, amount])),
            read => ("get", json!([read.key()])),
        };
        let call = json!({"op": name, "args": args, "session": self.session(task), "keyspace": self.keyspace, "level": level});
        let now = || self.began.elapsed().as_nanos() as u64;
        let extras =
            Extras { level: Some(level.into()), is_final: task == TASKS, ..Extras::default() };
        self.recorder.invoke(process, now(), vec![op.clone()], extras.clone())?;
        let result = self.adapter.call(call.clone()).await?;
        self.finished.fetch_add(1, Ordering::Relaxed);
        ensure!(
            result.is_object() && result["error"].is_null(),
            "{:?}: {call} returned {result}",
            self.sdk
        );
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
        Ok(result)
    }

    /// Makes calls until the killed node is back.
    async fn task(&self, task: i64, is_back: &AtomicBool) -> Result<()> {
        let process = self.recorder.process();
        self.adapter
            .expect(json!({"op": "session", "session": self.session(task)}), json!(null))
            .await?;
        for number in
            (0..).take_while(|number| *number < CALLS_PER_TASK || !is_back.load(Ordering::Relaxed))
        {
            let key = KEYS[(task + number / 2) as usize % KEYS.len()].to_owned();
            let op = match self.workload {
                _ if number % 2 == 1 => MicroOp::Read { key, value: Read::Absent },
                Workload::Counter => MicroOp::Add { key, amount: 1 },
                _ => MicroOp::Write { key, value: number * TASKS + task },
            };
            // The killed node may be the only one with a local write, so such sessions wait for its restart.
            self.record(task, process, op, if task % 2 == 0 { "strict" } else { "causal" }).await?;
            if number >= CALLS_PER_TASK / 2 && !is_back.load(Ordering::Relaxed) {
                // Leaves the processor to the slower SDKs.
                sleep(Duration::from_millis(100)).await;
            }
        }
        Ok(())
    }

    /// Runs all tasks beside a watch, and checks the history and the events.
    async fn run(&self, is_back: &AtomicBool) -> Result<()> {
        let (adapter, name) = (self.adapter, &self.keyspace);
        adapter
            .expect(
                json!({"op": "watch", "name": name, "keyspace": name, "level": "strict"}),
                json!(null),
            )
            .await?;
        try_join_all((0..TASKS).map(|task| self.task(task, is_back))).await?;
        // A strict read includes the local writes of its session.
        let token = |task| adapter.call(json!({"op": "token", "session": self.session(task)}));
        let (tokens, last) = (try_join_all((0..TASKS).map(token)).await?, self.session(TASKS));
        adapter.expect(json!({"op": "session", "session": last}), json!(null)).await?;
        adapter.expect(json!({"op": "join", "session": last, "args": tokens}), json!(null)).await?;
        let field = if self.workload == Workload::Counter { "counter" } else { "value" };
        let (process, mut stored, mut watched) =
            (self.recorder.process(), BTreeMap::new(), BTreeMap::new());
        for key in KEYS.map(str::to_owned) {
            let read = MicroOp::Read { key: key.clone(), value: Read::Absent };
            stored.insert(key, self.record(TASKS, process, read, "strict").await?[field].take());
        }
        let checks = judge(&self.recorder.history(), self.workload);
        ensure!(*worst(&checks) == Finding::Holds, "{name}: {}", worst(&checks));
        while watched != stored {
            let event = adapter
                .expect(json!({"op": "next", "name": name, "timeout": 30}), json!({"kind": "put"}))
                .await;
            let mut event =
                event.with_context(|| format!("{name}: {watched:?} is not {stored:?}"))?;
            watched
                .insert(event["key"].as_str().unwrap_or_default().to_owned(), event[field].take());
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_apply_once_and_sessions_hold_through_a_kill() -> Result<()> {
    latitude_tests::needs!(SDKS);
    install_all().await?;
    let fixture = Fixture::start("sdk-histories", |builder| {
        builder.without_wan().flags(["--round-trip-max", "20ms", "--adversary"])
    })
    .await?;
    let all: Vec<_> = fixture.cluster().nodes().iter().map(|node| node.address()).collect();
    let url = format!("{}?region={EU}", url(&all));
    let (adapters, mut runs) =
        (try_join_all(Sdk::ALL.map(|sdk| sdk.connect(&url))).await?, Vec::new());
    for (sdk, adapter) in Sdk::ALL.into_iter().zip(&adapters) {
        for (workload, of_type) in
            [(Workload::Counter, ValueType::Counter), (Workload::Causal, ValueType::Register)]
        {
            let keyspace = sdk.own(&workload.to_string());
            fixture.keyspace_of(&keyspace, 1, of_type).await?;
            let recorder =
                Recorder::new(File::create(fixture.dir().join(format!("{keyspace}.jsonl")))?);
            runs.push(Run {
                sdk,
                adapter,
                workload,
                keyspace,
                recorder,
                began: Instant::now(),
                finished: AtomicI64::new(0),
            });
        }
    }
    let is_back = AtomicBool::new(false);
    let all_finish = async |calls: i64| {
        let finished = || runs.iter().map(|run| run.finished.load(Ordering::Relaxed));
        let before: Vec<_> = finished().collect();
        eventually("the calls go on", async || {
            ensure!(finished().zip(&before).all(|(now, before)| now > before + calls));
            Ok(())
        })
        .await
    };
    let kill = async {
        all_finish(100).await?;
        let node = fixture.cluster().nodes().iter().find(|node| node.region() == EU);
        let node = node.context("the client's region has a node")?;
        node.kill9().await?;
        all_finish(30).await?;
        node.restart_with(&[], TIMEOUT).await?;
        is_back.store(true, Ordering::Relaxed);
        Ok(())
    };
    tokio::try_join!(try_join_all(runs.iter().map(|run| run.run(&is_back))), kill)?;
    fixture.passed();
    Ok(())
}
