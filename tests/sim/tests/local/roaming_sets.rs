//! Random histories of sets, whose sessions choose a node and a level for each request while a link lags.
//!
//! In the general workload a session stays near one node, and removes only elements that it has just read. Here
//! several sessions remove the same element without a read, so their removes overtake each other.

use std::io::{Sink, sink};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use latitude_checker::history::{Extras, MicroOp, Value};
use latitude_checker::promise::Verdict;
use latitude_checker::{Recorder, set};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};
use latitude_sim::{ClientHost, Layout};
use rand::RngExt;

use crate::common::run_near;
use crate::local::helpers::{cluster_of, command, create, new_id};

const SETS: &str = "sets";
/// The number of sets that are used at the same time. Each has two sessions and one element.
const KEYS: u64 = 60;
const STEPS: u64 = 8;

#[test]
fn sessions_that_roam_see_their_own_adds_and_removes() {
    let mut cluster = cluster_of(Layout::coarse(84));
    create(&mut cluster, SETS, wire::ValueType::Set);
    for (from, to) in [(1, 2), (2, 3), (3, 1), (2, 1), (3, 2), (1, 3)] {
        cluster.delay(from, to, Duration::from_millis(700));
        let recorder = Arc::new(Recorder::new(sink()));
        let shared = Arc::clone(&recorder);
        let answered = run_near(&mut cluster, from, move |mut host| {
            let recorder = Arc::clone(&shared);
            async move {
                let scripts: Vec<_> = (0..KEYS)
                    .map(|index| draw(&mut host, &format!("{from}{to}-{index}")))
                    .collect();
                let runs =
                    (0..).zip(scripts).map(|(index, steps)| run(&host, &recorder, index, steps));
                Ok(futures::future::try_join_all(runs).await?.into_iter().sum::<u64>())
            }
        });
        let verdict = set::check(&recorder.history()).verdict;
        assert!(matches!(verdict, Verdict::Kept), "n{from} to n{to} lags: {verdict}");
        assert!(answered * 4 >= KEYS * STEPS * 3, "only {answered} requests succeeded");
        cluster.remove_all_delays();
        cluster.run_for(Duration::from_secs(1)).unwrap();
    }
}

struct Step {
    session: usize,
    node: u32,
    level: Level,
    micro_op: MicroOp,
}

/// Draws the steps on one set: an add, and then removes, deletes and reads.
fn draw(host: &mut ClientHost, key: &str) -> Vec<Step> {
    const LEVELS: [Level; 4] = [Level::Strict, Level::Causal, Level::Causal, Level::Eventual];
    let random = &mut host.random;
    let step = |index| {
        let key = key.to_owned();
        let micro_op = match (index, random.random_range(0..STEPS) > index, random.random()) {
            (0, ..) => MicroOp::Add { key, amount: 1 },
            (_, true, true) => MicroOp::Remove { key, element: 1 },
            (_, true, false) => MicroOp::Delete { key },
            _ => MicroOp::Read { key, value: Value::Absent },
        };
        let level = LEVELS[random.random_range(0..LEVELS.len())];
        Step {
            session: random.random_range(0..2),
            node: random.random_range(1..=3),
            level,
            micro_op,
        }
    };
    (0..STEPS).map(step).collect()
}

/// Runs and records steps until an outcome is unknown. Returns the number that succeeded.
async fn run(
    host: &ClientHost,
    recorder: &Recorder<Sink>,
    key_index: u64,
    steps: Vec<Step>,
) -> Result<u64> {
    let mut sessions = [(); 2].map(|()| (recorder.process(), Bytes::new()));
    let mut answered = 0;
    for (sequence, Step { session, node, level, micro_op }) in (key_index * STEPS + 1..).zip(steps)
    {
        let (process, token) = &mut sessions[session];
        let (key, element) = (Bytes::from(micro_op.key().to_owned()), Bytes::from_static(b"1"));
        let id = Some(wire::OperationId { answered_below: 0, ..new_id(host, sequence) });
        let (operation, id) = match micro_op {
            MicroOp::Add { .. } => (Operation::SetAdd(wire::SetAdd { key, element }), id),
            MicroOp::Remove { .. } => (Operation::SetRemove(wire::SetRemove { key, element }), id),
            MicroOp::Delete { .. } => {
                (Operation::Delete(wire::Delete { key, ..wire::Delete::default() }), id)
            }
            _ => (Operation::Get(wire::Get { key }), None),
        };
        let no_forward = !level.writes_through_log();
        let command = wire::Command {
            id,
            token: token.clone(),
            no_forward,
            ..command(SETS, level, operation)
        };
        let extras = Extras { level: Some(level.to_string()), ..Extras::default() };
        recorder.invoke(*process, 0, vec![micro_op.clone()], extras)?;
        match host.send(node, command).await {
            Ok(reply) => {
                recorder.ok(*process, 0, vec![completed(micro_op, &reply)?], Extras::default())?;
                *token = reply.token;
                answered += 1;
            }
            Err(error) if error.may_have_applied() => break,
            Err(_) => _ = recorder.fail(*process, 0, Extras::default())?,
        }
    }
    Ok(answered)
}

fn completed(invoked: MicroOp, reply: &wire::Reply) -> Result<MicroOp> {
    let Some(wire::reply::Result::Get(got)) = &reply.result else { return Ok(invoked) };
    let value = match got.typed.as_ref().and_then(|typed| typed.value.as_ref()) {
        Some(wire::typed_value::Value::Set(set)) => Value::List(vec![1; set.elements.len()]),
        None => Value::Absent,
        Some(other) => bail!("not a set: {other:?}"),
    };
    Ok(MicroOp::Read { key: invoked.key().to_owned(), value })
}
