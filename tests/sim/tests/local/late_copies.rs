//! Random rounds in which two sessions add and remove the same elements of a set, a map or a flag. Late copies of their
//! requests reach any node, while a link lags or is cut.
//!
//! `LATITUDE_COPY_SEEDS=20` runs more seeds.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::{OptionFuture, join, try_join_all};
use latitude_checker::removes::{self, Change, End, Failure, Nodes, Player, Reply, Request};
use latitude_checker::removes::{Round, Shape, Shown, Step, Turn};
use latitude_client::wire::command::Operation;
use latitude_client::wire::typed_value::Value as Typed;
use latitude_client::{Level, wire};
use latitude_sim::{ClientHost, Cluster, Layout};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::common::{WITHIN, run_near};
use crate::local::helpers::{cluster_of, command, create};

/// The number of rounds that run at the same time.
const ROUNDS: usize = 30;
const LAG: Duration = Duration::from_millis(700);
/// The longest pause between two turns. It is long enough for a write to reach the log.
const PAUSE_MS: u64 = 400;

fn seeds() -> impl Iterator<Item = u64> {
    (113..).take(std::env::var("LATITUDE_COPY_SEEDS").map_or(1, |count| count.parse().unwrap()))
}

fn keyspace(shape: Shape) -> (&'static str, wire::ValueType) {
    match shape {
        Shape::Set => ("sets", wire::ValueType::Set),
        Shape::Map => ("maps", wire::ValueType::Map),
        Shape::Flag => ("flags", wire::ValueType::Flag),
    }
}

fn cluster(seed: u64) -> Cluster {
    let mut cluster = cluster_of(Layout::coarse(seed));
    for (name, value_type) in Shape::ALL.map(keyspace) {
        create(&mut cluster, name, value_type);
    }
    cluster
}

#[test]
fn adds_survive_late_copies_of_removes_while_a_link_lags() {
    for seed in seeds() {
        let mut cluster = cluster(seed);
        for (from, to) in [(1, 2), (2, 3), (3, 1)] {
            cluster.delay(from, to, LAG);
            play_and_check(&mut cluster, &format!("seed {seed}, n{from} to n{to} lags"));
        }
    }
}

#[test]
fn adds_survive_late_copies_of_removes_in_a_cut() {
    for seed in seeds() {
        let mut cluster = cluster(seed);
        cluster.partition(1, 2);
        play_and_check(&mut cluster, &format!("seed {seed}, n1 and n2 are cut"));
        cluster.isolate(3);
        play_and_check(&mut cluster, &format!("seed {seed}, n3 is alone"));
    }
}

#[test]
fn on_a_healthy_cluster_adds_survive_late_copies_and_no_remove_is_superseded() {
    for seed in seeds() {
        for round in play_and_check(&mut cluster(seed), &format!("seed {seed}")) {
            // The receipt of a put may have `superseded` for another reason.
            let is_superseded = |step: &Step| {
                let Step::Write { change, end, .. } = step else { return false };
                *end == End::Superseded && !matches!(change, Change::Add(_))
            };
            assert!(!round.steps.iter().any(is_superseded), "{round:?}");
        }
    }
}

/// Plays rounds on new keys, ends all faults, reads each key at every node, and checks the rounds.
fn play_and_check(cluster: &mut Cluster, name: &str) -> Vec<Round> {
    let prefix = name.to_owned();
    let client = cluster.start_client(2 * WITHIN, move |host| play_rounds(host, prefix));
    cluster.place_near_all_nodes(client.host());
    let rounds = cluster.await_client(&client, 2 * WITHIN).unwrap().unwrap();
    cluster.remove_all_delays();
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    let rounds = run_near(cluster, 1, |host| read_back(host, rounds.clone()));
    let survivals = removes::check(&rounds, Nodes::Steady).unwrap_or_else(|why| panic!("{why}"));
    assert!(survivals >= ROUNDS / 3, "{name}: only {survivals} reads had to show a survivor");
    rounds
}

async fn play_rounds(mut host: ClientHost, prefix: String) -> Result<Vec<Round>> {
    let seeds: Vec<u64> = (0..ROUNDS).map(|_| host.random.random()).collect();
    let nodes = &[host.connect(1)?, host.connect(2)?, host.connect(3)?];
    let rounds = seeds.into_iter().enumerate().map(|(at, seed)| {
        let (key, shape) = (format!("{prefix}/{at}"), Shape::ALL[at % Shape::ALL.len()]);
        let mut player = Player::new(key, shape, nodes.len() as u32, seed).with_strict_adds();
        let mut random = SmallRng::seed_from_u64(seed);
        async move {
            while let Some(Turn { request, overlapping }) = player.next_turn() {
                let send = |request: &Request| {
                    nodes[request.node as usize - 1](command_of(player.round(), request))
                };
                let copy = OptionFuture::from(overlapping.as_ref().map(send));
                let result = match Box::pin(join(send(&request), copy)).await.0 {
                    Ok(reply) => Ok(reply_of(&reply)?),
                    Err(error) if error.may_have_applied() => Err(Failure::Unknown),
                    Err(_) => Err(Failure::NotApplied),
                };
                player.complete(request, result);
                if random.random_ratio(1, 4) {
                    sleep(Duration::from_millis(random.random_range(0..PAUSE_MS))).await;
                }
            }
            anyhow::Ok(player.round().clone())
        }
    });
    try_join_all(rounds).await
}

async fn read_back(host: ClientHost, mut rounds: Vec<Round>) -> Result<Vec<Round>> {
    for node in 1..=3 {
        let send = &host.connect(node)?;
        let reads = rounds.iter_mut().map(|round| async move {
            let get = Operation::Get(wire::Get { key: round.key.clone().into() });
            let reply = send(command(keyspace(round.shape).0, Level::Eventual, get)).await?;
            round.steps.push(Step::Final { node, shown: reply_of(&reply)?.shown });
            anyhow::Ok(())
        });
        try_join_all(reads).await?;
    }
    Ok(rounds)
}

fn command_of(round: &Round, request: &Request) -> wire::Command {
    let level = match request.level {
        latitude_checker::Level::Eventual => Level::Eventual,
        latitude_checker::Level::Causal => Level::Causal,
        _ => Level::Strict,
    };
    let id = wire::OperationId {
        birth: request.birth,
        client: request.client.to_vec().into(),
        sequence: request.step as u64 + 1,
        answered_below: 0,
    };
    wire::Command {
        id: request.change.map(|_| id),
        token: request.token.clone().into(),
        no_forward: !level.writes_through_log(),
        timeout_ms: 2_000,
        ..command(keyspace(round.shape).0, level, operation(round, request))
    }
}

fn operation(round: &Round, request: &Request) -> Operation {
    let (key, value) = (Bytes::from(round.key.clone()), Bytes::from(request.step.to_string()));
    let Some(change) = request.change else { return Operation::Get(wire::Get { key }) };
    let name = |element: u8| Bytes::from(vec![element]);
    match (change, round.shape) {
        (Change::Add(_), Shape::Flag) => Operation::FlagEnable(wire::FlagEnable { key }),
        (_, Shape::Flag) => Operation::FlagDisable(wire::FlagDisable { key }),
        (Change::Add(add), Shape::Set) => {
            Operation::SetAdd(wire::SetAdd { key, element: name(add) })
        }
        (Change::Add(add), Shape::Map) => {
            Operation::MapPut(wire::MapPut { key, field: name(add), value })
        }
        (Change::Remove(remove), Shape::Set) => {
            Operation::SetRemove(wire::SetRemove { key, element: name(remove) })
        }
        (Change::Remove(remove), Shape::Map) => {
            Operation::MapRemove(wire::MapRemove { key, field: name(remove) })
        }
        (Change::Delete, _) => Operation::Delete(wire::Delete { key, ..wire::Delete::default() }),
        (Change::Edit { add, remove }, shape) => {
            let mut edit = wire::Edit { key, remove: vec![name(remove)], ..wire::Edit::default() };
            match shape {
                Shape::Map => edit.put.push(wire::Field { field: name(add), value }),
                _ => edit.add.push(name(add)),
            }
            Operation::Edit(edit)
        }
    }
}

fn reply_of(reply: &wire::Reply) -> Result<Reply> {
    let typed = match &reply.result {
        Some(wire::reply::Result::Get(got)) => got.typed.as_ref(),
        _ => None,
    };
    let field =
        |of: &wire::Field| anyhow::Ok((of.field[0], Some(str::from_utf8(&of.value)?.parse()?)));
    let shown: Shown = match typed.and_then(|typed| typed.value.as_ref()) {
        None | Some(Typed::Flag(false)) => Shown::new(),
        Some(Typed::Flag(true)) => [(0, None)].into(),
        Some(Typed::Set(set)) => set.elements.iter().map(|name| (name[0], None)).collect(),
        Some(Typed::Map(map)) => map.fields.iter().map(field).collect::<Result<_>>()?,
        Some(other) => bail!("a key has a value of another type: {other:?}"),
    };
    let superseded = reply.receipt.as_ref().is_some_and(|receipt| receipt.superseded);
    Ok(Reply { token: reply.token.to_vec(), clock: reply.clock, superseded, shown })
}
