//! Histories over HTTP under `--adversary`, judged by the checkers. Clients retry each lost reply at the next node.

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use latitude_checker::Recorder;
use latitude_checker::history::{Extras, MicroOp, Value, Version};
use latitude_client::wire::ValueType;
use latitude_jepsen::Workload;
use latitude_jepsen::judge::{Finding, judge, worst};
use latitude_tests::Fixture;
use latitude_tests::fixture::TIMEOUT;
use latitude_types::{WriteTime, Writer};
use tokio::time::{Instant, sleep};

use super::{Api, Reply};

const CLIENTS: i64 = 12;
const KEYS: i64 = 4;

struct Run<'a> {
    nodes: &'a [Api],
    workload: Workload,
    recorder: Recorder<File>,
    began: Instant,
    lost_replies: &'a AtomicU64,
}

struct Client {
    process: u64,
    node: usize,
    session: String,
}

impl Run<'_> {
    async fn run(&self) -> Result<()> {
        let mut clients = try_join_all((0..CLIENTS).map(|number| self.client(number))).await?;
        for key in 0..KEYS {
            self.record(&mut clients[0], read(key), "strict", true).await?;
        }
        let checks = judge(&self.recorder.history(), self.workload);
        ensure!(*worst(&checks) == Finding::Holds, "{}: {}", self.workload, worst(&checks));
        Ok(())
    }

    async fn client(&self, number: i64) -> Result<Client> {
        let (process, node) = (self.recorder.process(), number as usize);
        let mut client = Client { process, node, session: String::new() };
        let is_causal = self.workload != Workload::Register && number % 2 == 1;
        // Any causal call may wait a second for its dependencies.
        let calls = if is_causal { 12 } else { 48 };
        for call in 0..calls {
            let key = (number + call / 2) % KEYS;
            let op = match self.workload {
                _ if call % 2 == 1 => read(key),
                Workload::Counter => MicroOp::Add { key: format!("k{key}"), amount: 1 },
                _ => MicroOp::Write { key: format!("k{key}"), value: call * CLIENTS + number },
            };
            // The next node is a second behind the last write, so only the session makes this read correct.
            let moves = call == calls / 2 + 1;
            client.node += usize::from(moves);
            let level = match self.workload {
                Workload::Register if moves => "sequential",
                _ if is_causal => "causal",
                _ => "strict",
            };
            self.record(&mut client, op, level, false).await?;
        }
        // A strict read folds the local writes of its session, before the final reads.
        self.record(&mut client, read(0), "strict", false).await?;
        Ok(client)
    }

    async fn record(
        &self,
        client: &mut Client,
        op: MicroOp,
        level: &str,
        is_final: bool,
    ) -> Result<()> {
        let now = || self.began.elapsed().as_nanos() as u64;
        let extras = Extras { level: Some(level.into()), is_final, ..Extras::default() };
        self.recorder.invoke(client.process, now(), vec![op.clone()], extras.clone())?;
        let path = format!("/kv/{}/{}?level={level}", self.workload, op.key());
        let line = match &op {
            MicroOp::Write { value, .. } => format!("PUT {path} {value}"),
            MicroOp::Add { amount, .. } => format!(r#"POST {path} {{"add":{amount}}}"#),
            _ => format!("GET {path}"),
        };
        let mut key = String::new();
        if !matches!(op, MicroOp::Read { .. }) {
            key += self.retry(client, "POST /ids", "").await?.json()["id"]
                .as_str()
                .context("no id")?;
        }
        let reply = self.retry(client, &line, &key).await?;
        client.session = reply.header("latitude-session").to_owned();
        let op = match op {
            MicroOp::Read { key, .. } => {
                let value = reply.json().as_i64().or(reply.json()["value"].as_i64());
                MicroOp::Read { key, value: value.map_or(Value::Absent, Value::Integer) }
            }
            write => write,
        };
        let version = version(&reply);
        self.recorder.ok(client.process, now(), vec![op], Extras { version, ..extras })?;
        Ok(())
    }

    async fn retry(&self, client: &mut Client, line: &str, key: &str) -> Result<Reply> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let headers = [("latitude-session", client.session.as_str()), ("idempotency-key", key)];
            let reply = self.nodes[client.node % self.nodes.len()].send(line, &headers).await?;
            if matches!(reply.status, 200 | 404) {
                return Ok(reply);
            }
            let may_retry = matches!(reply.status, 429 | 503 | 504) && Instant::now() < deadline;
            ensure!(may_retry, "{line}: {reply:?}");
            self.lost_replies.fetch_add(u64::from(reply.status == 504), Ordering::Relaxed);
            client.node += 1;
            sleep(Duration::from_millis(10)).await;
        }
    }
}

fn read(key: i64) -> MicroOp {
    MicroOp::Read { key: format!("k{key}"), value: Value::Absent }
}

fn version(reply: &Reply) -> Option<Version> {
    let WriteTime { time, writer, sequence } =
        WriteTime::parse(reply.header("etag").trim_matches('"'))?;
    let (is_log, writer) = match writer {
        Writer::Node(node) => (1, u128::from(node.0)),
        Writer::Client(client) => (0, u128::from_be_bytes(client.0)),
    };
    Some(Version(vec![time.0, is_log, (writer >> 64) as u64, writer as u64, sequence]))
}

#[tokio::test(flavor = "multi_thread")]
async fn levels_hold_and_retried_writes_apply_once() -> Result<()> {
    let fixture = Fixture::start("http-histories", |builder| {
        builder.without_wan().flags(["--round-trip-max", "20ms", "--adversary"])
    })
    .await?;
    let nodes = (0..3).map(|node| Api::new(&fixture, node, None)).collect::<Result<Vec<_>>>()?;
    let (lost_replies, mut runs) = (&AtomicU64::new(0), Vec::new());
    for (workload, value_type) in [
        (Workload::Register, ValueType::Register),
        (Workload::Causal, ValueType::Register),
        (Workload::Counter, ValueType::Counter),
    ] {
        fixture.keyspace_of(&workload.to_string(), 1, value_type).await?;
        let recorder =
            Recorder::new(File::create(fixture.dir().join(format!("{workload}.jsonl")))?);
        runs.push(Run { nodes: &nodes, workload, recorder, began: Instant::now(), lost_replies });
    }
    try_join_all(runs.iter().map(Run::run)).await?;
    ensure!(lost_replies.load(Ordering::Relaxed) > 0, "no reply was lost");
    fixture.passed();
    Ok(())
}
