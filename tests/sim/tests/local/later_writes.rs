//! A local write beats every write that its node had acknowledged before it began, although its birth is older.
//! `LATITUDE_LATER_SEEDS=20` runs more seeds.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, wire};
use latitude_rpc::pb::peer::Class;
use latitude_sim::workload::KEYSPACE;
use latitude_sim::{ClientHost, Cluster, Layout};
use rand::RngExt;
use tokio::time::sleep;

use crate::common::run_near;
use crate::local::helpers::{KEYS, cluster_of, command, create, get_at, new_id, put};

const SECOND: Duration = Duration::from_secs(1);
const MAPS: &str = "maps";
const ROWS: usize = 24;
const STEPS: usize = 5;

/// One write to a register or a field. `None` removes it.
#[derive(Clone, Debug)]
struct Step {
    level: Level,
    value: Option<String>,
    /// How far the birth is behind the node's clock.
    lag_ms: u64,
    /// The time since the last write, which may be folded by then.
    pause: Duration,
}

#[test]
fn writes_of_clients_with_lagging_births_take_effect_in_their_order_at_one_node() {
    let seeds = std::env::var("LATITUDE_LATER_SEEDS").map_or(1, |count| count.parse().unwrap());
    for seed in (1300..).take(seeds) {
        let mut cluster = cluster_of(Layout::coarse(seed));
        create(&mut cluster, MAPS, wire::ValueType::Map);
        let all = [Level::Strict, Level::Causal, Level::Causal, Level::Eventual];
        for node in 1..=3 {
            run_round(&mut cluster, node, format!("seed {seed}/n{node}"), &all);
        }
        cluster.isolate(3);
        run_round(&mut cluster, 3, format!("seed {seed}/cut"), &[Level::Causal, Level::Eventual]);
    }
}

/// Writes many rows at one node, and then checks that the folds keep the last value of each.
fn run_round(cluster: &mut Cluster, node: u32, name: String, levels: &[Level]) {
    let (expected, refusals): (Vec<_>, Vec<_>) = run_near(cluster, node, |mut host| {
        let mut step = |index: usize| Step {
            level: levels[host.random.random_range(0..levels.len())],
            value: host.random.random_bool(0.7).then(|| index.to_string()),
            lag_ms: [0, 30, 300, 3_000][host.random.random_range(0..4)],
            pause: Duration::from_millis([0, 0, 400][host.random.random_range(0..3)]),
        };
        let scripts: Vec<Vec<_>> = (0..ROWS).map(|_| (0..STEPS).map(&mut step).collect()).collect();
        let name = name.clone();
        async move {
            let rows = scripts.into_iter().enumerate().map(|(index, steps)| {
                let row = Row { is_map: index % 2 == 1, key: format!("{name}/{index}"), index };
                row.run(&host, node, steps)
            });
            Ok(try_join_all(rows).await?.into_iter().unzip())
        }
    });
    assert!(refusals.iter().sum::<usize>() >= ROWS / 2, "{name}: few births lag: {refusals:?}");
    cluster.heal();
    cluster.run_for(5 * SECOND).unwrap();
    run_near(cluster, 1, |host| {
        let expected: Vec<(Row, Option<String>)> = expected.clone();
        async move {
            let reads = expected.iter().map(async |(row, value)| {
                let found = row.read(&host, 1, Level::Strict).await?;
                ensure!(found == *value, "{}: {found:?} instead of {value:?}", row.key);
                Ok(())
            });
            try_join_all(reads).await.map(drop)
        }
    });
}

#[derive(Clone)]
struct Row {
    is_map: bool,
    key: String,
    index: usize,
}

impl Row {
    /// Each step is of another client, which follows the rules for `id_replaceable`. Also counts the refusals.
    async fn run(
        self,
        host: &ClientHost,
        node: u32,
        steps: Vec<Step>,
    ) -> Result<((Self, Option<String>), usize)> {
        let (mut last, mut refusals) = (None, 0);
        for (client, step) in (0..).zip(&steps) {
            sleep(step.pause).await;
            let write = |lag_ms, sequence, id_replaceable| wire::Command {
                id: Some(lagging_id(host, [self.index as u8, client], lag_ms, sequence)),
                id_replaceable,
                ..self.command(step.level, self.write(step.value.clone()))
            };
            if let Err(error) = host.send(node, write(step.lag_ms, 1, true)).await {
                ensure!(error.reason == Reason::IdBehind && !error.may_have_applied(), "{error}");
                refusals += 1;
                host.send(node, write(0, 2, false)).await?;
            }
            last.clone_from(&step.value);
            if step.level == Level::Strict {
                // Until this node has applied the entry, a local write would be concurrent with it.
                sleep(SECOND / 2).await;
            } else {
                let found = self.read(host, node, Level::Causal).await?;
                ensure!(found == last, "{}: {found:?} after step {client} of {steps:?}", self.key);
            }
        }
        Ok(((self, last), refusals))
    }

    fn command(&self, level: Level, operation: Operation) -> wire::Command {
        let keyspace = if self.is_map { MAPS } else { KEYSPACE };
        // A full receipt would make the node read the row.
        let receipt = wire::ReceiptDetail::None as i32;
        wire::Command { no_forward: false, receipt, ..command(keyspace, level, operation) }
    }

    fn write(&self, value: Option<String>) -> Operation {
        let (key, field) = (Bytes::from(self.key.clone()), Bytes::from("field"));
        match (self.is_map, value) {
            (false, Some(value)) => put(&self.key, &value),
            (false, None) => Operation::Delete(wire::Delete { key, ..Default::default() }),
            (true, Some(value)) => {
                Operation::MapPut(wire::MapPut { key, field, value: value.into() })
            }
            (true, None) => Operation::MapRemove(wire::MapRemove { key, field }),
        }
    }

    async fn read(&self, host: &ClientHost, node: u32, level: Level) -> Result<Option<String>> {
        let get = Operation::Get(wire::Get { key: self.key.clone().into() });
        let Some(wire::reply::Result::Get(got)) =
            host.send(node, self.command(level, get)).await?.result
        else {
            bail!("a get has another result");
        };
        let value = match got.typed.and_then(|typed| typed.value) {
            Some(wire::typed_value::Value::Map(map)) => {
                map.fields.first().map(|of| of.value.clone())
            }
            _ => got.value,
        };
        Ok(value.map(|value| String::from_utf8_lossy(&value).into_owned()))
    }
}

fn lagging_id(host: &ClientHost, client: [u8; 2], lag_ms: u64, sequence: u64) -> wire::OperationId {
    let id = new_id(host, sequence);
    let birth = latitude_types::Timestamp::from_unix_ms(host.unix_ms() - lag_ms).0;
    wire::OperationId { birth, client: [&client, &id.client[2..]].concat().into(), ..id }
}

fn flagged(host: &ClientHost, client: u8, lag_ms: u64, operation: Operation) -> wire::Command {
    wire::Command {
        id: Some(lagging_id(host, [0, client], lag_ms, 1)),
        id_replaceable: true,
        receipt: wire::ReceiptDetail::None as i32,
        ..command(KEYSPACE, Level::Causal, operation)
    }
}

#[test]
fn a_late_first_attempt_overwrites_nothing_and_a_client_does_not_overtake_itself() {
    let mut cluster = cluster_of(Layout::coarse(1310));
    run_near(&mut cluster, 1, |host| async move {
        let value =
            async |key| Ok::<_, anyhow::Error>(get_at(&host, 1, Level::Causal, key, &[]).await?.0);
        let first = flagged(&host, 1, 100, put(KEYS[0], "first"));
        host.send(2, wire::Command { id_replaceable: false, ..first.clone() }).await?;
        host.send(1, flagged(&host, 2, 0, put(KEYS[0], "second"))).await?;
        // While the node knows the retry, the first attempt is its duplicate. After the fold it is refused.
        for pause in [Duration::ZERO, 2 * SECOND] {
            sleep(pause).await;
            let late = host.send(1, first.clone()).await;
            ensure!(late.is_ok() || late.is_err_and(|error| error.reason == Reason::IdBehind));
            ensure!(value(KEYS[0]).await?.as_deref() == Some("second"));
        }

        host.send(1, flagged(&host, 3, 0, put(KEYS[1], "later"))).await?;
        host.send(1, flagged(&host, 3, 100, put(KEYS[1], "earlier"))).await?;
        ensure!(value(KEYS[1]).await?.as_deref() == Some("later"));
        Ok(())
    });
}

#[test]
fn a_touch_is_refused_behind_a_put_and_behind_another_touch() {
    let mut cluster = cluster_of(Layout::coarse(1311));
    run_near(&mut cluster, 1, |host| async move {
        let persist = |client, lag_ms| {
            flagged(
                &host,
                client,
                lag_ms,
                Operation::Persist(wire::Persist { key: KEYS[0].into() }),
            )
        };
        let is_refused = async |command| {
            host.send(1, command).await.is_err_and(|error| error.reason == Reason::IdBehind)
        };
        let expiring =
            wire::Command { ttl_ms: Some(60_000), ..flagged(&host, 1, 0, put(KEYS[0], "v")) };
        host.send(1, expiring).await?;
        ensure!(is_refused(persist(2, 500)).await, "the put is younger");
        sleep(2 * SECOND).await;
        let touch = Operation::Touch(wire::Touch { key: KEYS[0].into(), ttl_ms: 30_000 });
        host.send(1, flagged(&host, 3, 0, touch)).await?;
        for pause in [Duration::ZERO, SECOND] {
            sleep(pause).await;
            let lag_ms = 500 + pause.as_millis() as u64;
            ensure!(is_refused(persist(4, lag_ms)).await, "the touch is younger");
        }
        Ok(host.send(1, persist(5, 0)).await.map(drop)?)
    });
}

/// Born before the expiry, the add would expire with the old sum.
#[test]
fn an_add_is_refused_behind_an_expiry() {
    let mut cluster = cluster_of(Layout::coarse(1316));
    create(&mut cluster, "counters", wire::ValueType::Counter);
    run_near(&mut cluster, 1, |host| async move {
        let add = wire::CounterAdd { key: "k".into(), amount: 1, ..Default::default() };
        let send = async |client, lag_ms, ttl_ms| {
            let write = flagged(&host, client, lag_ms, Operation::CounterAdd(add.clone()));
            let write = wire::Command { keyspace: "counters".into(), ttl_ms, ..write };
            host.send(1, write).await.err().map(|error| error.reason)
        };
        ensure!(send(1, 0, Some(1_000)).await.is_none());
        sleep(SECOND).await;
        ensure!(send(2, 500, None).await == Some(Reason::IdBehind));
        ensure!(send(2, 0, None).await.is_none());
        Ok(())
    });
}

/// A late copy of the remove would take the add, and a late TTL could only extend the expiry.
#[test]
fn a_write_to_another_type_is_refused_behind_a_remove_and_with_a_ttl() {
    let mut cluster = cluster_of(Layout::coarse(1313));
    create(&mut cluster, "sets", wire::ValueType::Set);
    create(&mut cluster, "counters", wire::ValueType::Counter);
    run_near(&mut cluster, 1, |host| async move {
        let (key, element) = (Bytes::from("k"), Bytes::from("e"));
        let remove = wire::SetRemove { key: key.clone(), element: element.clone() };
        let insert = Operation::SetAdd(wire::SetAdd { key: key.clone(), element });
        let add = Operation::CounterAdd(wire::CounterAdd { key, amount: 1, ..Default::default() });
        let steps = [
            ("sets", Operation::SetRemove(remove), 0, None, false),
            ("sets", insert, 500, None, true),
            ("counters", add.clone(), 0, Some(60_000), false),
            ("counters", add.clone(), 500, None, false),
            ("counters", add, 500, Some(5_000), true),
        ];
        for (client, (keyspace, operation, lag_ms, ttl_ms, is_refused)) in (1..).zip(steps) {
            let write = flagged(&host, client, lag_ms, operation);
            let sent =
                host.send(1, wire::Command { keyspace: keyspace.into(), ttl_ms, ..write }).await;
            let refusal = sent.err().map(|error| error.reason);
            ensure!(
                refusal == is_refused.then_some(Reason::IdBehind),
                "step {client}: {refusal:?}"
            );
        }
        Ok(())
    });
}

#[test]
fn a_causal_put_is_refused_behind_one_that_only_eventual_reads_show() {
    let mut cluster = cluster_of(Layout::coarse(1314));
    // n3 gets the put of n2, but not its cause.
    cluster.partition(1, 3);
    cluster.delay_lane(2, 3, Class::Raft, 3 * SECOND / 4);
    run_near(&mut cluster, 2, |host| async move {
        let token =
            host.send(1, command(KEYSPACE, Level::Causal, put(KEYS[1], "cause"))).await?.token;
        host.send(2, wire::Command { token, ..flagged(&host, 1, 0, put(KEYS[0], "old")) }).await?;
        while get_at(&host, 3, Level::Eventual, KEYS[0], &[]).await?.0.is_none() {}
        let later = host.send(3, flagged(&host, 2, 2_000, put(KEYS[0], "new"))).await;
        ensure!(later.is_err_and(|error| error.reason == Reason::IdBehind));
        Ok(())
    });
}

/// The node without a replica makes the id, by a clock that is behind the write which the replica has.
#[test]
fn a_node_that_forwards_a_write_without_an_id_replaces_its_own() {
    let mut cluster = cluster_of(Layout::small(1312));
    let gateway = cluster.join_node();
    cluster.run_for(10 * SECOND).unwrap();
    for node in 1..=3 {
        // The gateway misses the clocks in the pings of the replicas.
        cluster.delay_lane(node, gateway, Class::Heartbeat, SECOND / 2);
    }
    run_near(&mut cluster, 1, |host| async move {
        for (client, key) in (1..).zip(KEYS) {
            let mut ahead = flagged(&host, client, 0, put(key, "old"));
            ahead.id.as_mut().unwrap().birth =
                latitude_types::Timestamp::from_unix_ms(host.unix_ms() + 150).0;
            try_join_all((1..=3).map(|node| host.send(node, ahead.clone()))).await?;
            let later = wire::Command {
                no_forward: false,
                ..command(KEYSPACE, Level::Causal, put(key, "new"))
            };
            let receipt = host.send(gateway, later).await?.receipt.unwrap();
            ensure!(receipt.node != gateway && !receipt.superseded, "{receipt:?}");
            let found = get_at(&host, receipt.node, Level::Causal, key, &[]).await?.0;
            ensure!(found.as_deref() == Some("new"), "{key}: {found:?}");
        }
        Ok(())
    });
}
