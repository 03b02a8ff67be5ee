//! Adds and removes the same few elements again and again, and sends late copies of these requests.
//!
//! The SDK cannot repeat an acknowledged write, so these clients use plain gRPC.

use std::sync::PoisonError;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::removes::{Change, Failure, Player, Reply, Request};
use latitude_checker::removes::{Round, Shape, Shown, Step, Turn};
use latitude_client::{Error, Level, Reason};
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation;
use latitude_rpc::pb::v1::typed_value::Value as Typed;
use rand::RngExt;
use tokio::time::timeout;

use super::actor::Actor;
use crate::load::Shared;
use crate::load::keys::LETTERS;
use crate::load::values::{bytes_of, value_of};
use crate::load::workload::keyspace_of_round;
use crate::raw::{self, Raw};
use crate::record::Record;
use crate::target::eventually;

/// The timeout of a request at its node. The client waits twice as long.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Plays one round after another, each on a new key.
pub(super) async fn play_rounds(mut actor: Actor) -> Result<()> {
    let nodes = connect(&actor.shared)?;
    while !actor.is_stopped() {
        let number = actor.unique_value();
        let letter = char::from(LETTERS[actor.random.random_range(0..LETTERS.len())]);
        let (key, shape) = (format!("{letter}-{number}"), number as usize % Shape::ALL.len());
        let mut player = Player::new(key, Shape::ALL[shape], nodes.len() as u32, number as u64);
        while actor.turn().await {
            if !actor.shared.target.allows_local_writes() {
                continue;
            }
            let Some(turn) = player.next_turn() else { break };
            Box::pin(play(&mut actor, &nodes, &mut player, turn)).await?;
        }
        let mut rounds = actor.shared.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        rounds.push(player.round().clone());
    }
    Ok(())
}

/// Adds a final read to each round, and stores the round in the history. The replicas must be equal already.
pub(super) async fn read_back(mut actor: Actor, time_limit: Duration) -> Result<()> {
    let nodes = connect(&actor.shared)?;
    let mut turns = (1..).zip(&nodes).cycle();
    let rounds =
        std::mem::take(&mut *actor.shared.rounds.lock().unwrap_or_else(PoisonError::into_inner));
    for mut round in rounds {
        actor.begin(Level::Eventual, micro_op(round.key.clone(), None))?;
        let get = v1::Command {
            level: Level::Eventual.to_wire(),
            no_forward: true,
            ..raw::command(keyspace_of_round(round.shape).0, raw::get(&round.key))
        };
        // Some nodes have no replica, or have left.
        let read = eventually("a replica serves the final read", time_limit, async || {
            for (number, node) in turns.by_ref().take(nodes.len()) {
                if let Ok(reply) = execute(node, get.clone()).await {
                    return Ok((number, reply));
                }
            }
            bail!("no node returns the key {}", round.key)
        });
        let (node, reply) = Box::pin(read).await?;
        round.steps.push(Step::Final { node, shown: shown(&reply)? });
        actor.end(None, &[Record::Round(round)])?;
    }
    Ok(())
}

fn connect(shared: &Shared) -> Result<Vec<Raw>> {
    let target = &shared.target;
    target.nodes().iter().map(|(_, address)| Raw::over(target.net(), address)).collect()
}

async fn play(actor: &mut Actor, nodes: &[Raw], player: &mut Player, turn: Turn) -> Result<()> {
    let Turn { request, overlapping } = turn;
    let round = player.round();
    let send =
        |request: &Request| execute(&nodes[request.node as usize - 1], command(round, request));
    actor.begin(level_of(&request), micro_op(round.key.clone(), request.change))?;
    let copy = overlapping.as_ref().map(send);
    let (result, ()) = tokio::join!(send(&request), async {
        if let Some(copy) = copy {
            _ = copy.await;
        }
    });
    actor.end(result.as_ref().err(), &[])?;
    let result = match result {
        Ok(reply) => Ok(Reply {
            token: reply.token.to_vec(),
            clock: reply.clock,
            superseded: reply.receipt.as_ref().is_some_and(|receipt| receipt.superseded),
            shown: shown(&reply)?,
        }),
        Err(error) if error.may_have_applied() => Err(Failure::Unknown),
        Err(_) => Err(Failure::NotApplied),
    };
    player.complete(request, result);
    Ok(())
}

async fn execute(node: &Raw, command: v1::Command) -> Result<v1::Reply, Error> {
    let reply = timeout(2 * TIMEOUT, Box::pin(node.execute(command))).await;
    reply.unwrap_or_else(|_| Err(Error::unknown(Reason::Unreachable, "the node did not reply")))
}

fn level_of(request: &Request) -> Level {
    match request.level {
        latitude_checker::Level::Causal => Level::Causal,
        _ => Level::Eventual,
    }
}

/// A request as its line in the history shows it. The check reads only the rounds.
fn micro_op(key: String, change: Option<Change>) -> MicroOp {
    match change {
        None => MicroOp::Read { key, value: Value::Absent },
        Some(Change::Add(add) | Change::Edit { add, .. }) => {
            MicroOp::Add { key, amount: add.into() }
        }
        Some(Change::Remove(element)) => MicroOp::Remove { key, element: element.into() },
        Some(Change::Delete) => MicroOp::Delete { key },
    }
}

fn command(round: &Round, request: &Request) -> v1::Command {
    let id = v1::OperationId {
        birth: request.birth,
        client: request.client.to_vec().into(),
        sequence: request.step as u64 + 1,
        answered_below: 0,
    };
    v1::Command {
        id: request.change.map(|_| id),
        level: level_of(request).to_wire(),
        token: request.token.clone().into(),
        timeout_ms: TIMEOUT.as_millis() as u32,
        no_forward: true,
        ..raw::command(keyspace_of_round(round.shape).0, operation(round, request))
    }
}

fn operation(round: &Round, request: &Request) -> Operation {
    let Some(change) = request.change else { return raw::get(&round.key) };
    let (key, value) = (Bytes::from(round.key.clone()), bytes_of(request.step as i64));
    let name = |element: u8| bytes_of(element.into());
    match (change, round.shape) {
        (Change::Add(_), Shape::Flag) => Operation::FlagEnable(v1::FlagEnable { key }),
        (_, Shape::Flag) => Operation::FlagDisable(v1::FlagDisable { key }),
        (Change::Add(add), Shape::Set) => Operation::SetAdd(v1::SetAdd { key, element: name(add) }),
        (Change::Add(add), Shape::Map) => {
            Operation::MapPut(v1::MapPut { key, field: name(add), value })
        }
        (Change::Remove(remove), Shape::Set) => {
            Operation::SetRemove(v1::SetRemove { key, element: name(remove) })
        }
        (Change::Remove(remove), Shape::Map) => {
            Operation::MapRemove(v1::MapRemove { key, field: name(remove) })
        }
        (Change::Delete, _) => Operation::Delete(v1::Delete { key, ..v1::Delete::default() }),
        (Change::Edit { add, remove }, shape) => {
            let mut edit = v1::Edit { key, remove: vec![name(remove)], ..v1::Edit::default() };
            match shape {
                Shape::Map => edit.put.push(v1::Field { field: name(add), value }),
                _ => edit.add.push(name(add)),
            }
            Operation::Edit(edit)
        }
    }
}

fn shown(reply: &v1::Reply) -> Result<Shown> {
    let Some(v1::reply::Result::Get(got)) = &reply.result else { return Ok(Shown::new()) };
    let element = |name: &Bytes| anyhow::Ok(u8::try_from(value_of(name)?)?);
    let field = |of: &v1::Field| Ok((element(&of.field)?, Some(value_of(&of.value)? as usize)));
    match got.typed.as_ref().and_then(|typed| typed.value.as_ref()) {
        None | Some(Typed::Flag(false)) => Ok(Shown::new()),
        Some(Typed::Flag(true)) => Ok([(0, None)].into()),
        Some(Typed::Set(set)) => set.elements.iter().map(|of| Ok((element(of)?, None))).collect(),
        Some(Typed::Map(map)) => map.fields.iter().map(field).collect(),
        Some(other) => bail!("a key has a value of another type: {other:?}"),
    }
}
