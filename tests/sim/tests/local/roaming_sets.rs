//! Random histories of sets, whose sessions choose a node and a level for each request while a link fails.
//!
//! In the general workload a session stays near one node, and removes only elements that it has just read. Here
//! several sessions remove the same element without a read, so their removes overtake each other.
//! `LATITUDE_SET_SEEDS=20` runs more seeds.

use std::io::{Sink, sink};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use futures::future::try_join_all;
use latitude_checker::history::{Extras, MicroOp, Value};
use latitude_checker::promise::Verdict;
use latitude_checker::{Recorder, set};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, wire};
use latitude_sim::{ClientHost, Cluster, Layout};
use latitude_types::{NodeId, RangeId};
use rand::RngExt;

use crate::common::run_near;
use crate::local::helpers::{cluster_of, command, create, leader_of, new_id, others};

const SETS: &str = "sets";
/// The number of sets that are used at the same time. Each has two sessions and one element.
const KEYS: usize = 60;
const STEPS: usize = 8;
const OWNER: usize = 0;
const RIVAL: usize = 1;
/// Long enough for a write to cross a healthy link.
const DELIVERY: Duration = Duration::from_millis(250);

fn seeds() -> impl Iterator<Item = u64> {
    (84..).take(std::env::var("LATITUDE_SET_SEEDS").map_or(1, |count| count.parse().unwrap()))
}

#[test]
fn sessions_that_roam_see_their_own_adds_and_removes() {
    const LEVELS: [Level; 4] = [Level::Strict, Level::Causal, Level::Causal, Level::Eventual];
    for seed in seeds() {
        let mut cluster = cluster_of(Layout::coarse(seed));
        create(&mut cluster, SETS, wire::ValueType::Set);
        for (from, to) in [(1, 2), (2, 3), (3, 1), (2, 1), (3, 2), (1, 3)] {
            cluster.delay(from, to, Duration::from_millis(700));
            let mut round = Round::new(format!("seed {seed}, n{from} to n{to} lags"), from);
            let answered = round.run(&mut cluster, |host| {
                let step = |index| {
                    let is_write = host.random.random_range(0..STEPS as u64) > index;
                    let action = match (index, is_write, host.random.random()) {
                        (0, ..) => Action::Add,
                        (_, true, true) => Action::Remove,
                        (_, true, false) => Action::Delete,
                        _ => Action::Read,
                    };
                    let (level, session) = (pick(host, &LEVELS), pick(host, &[OWNER, RIVAL]));
                    Step { session, action, level, node: pick(host, &[1, 2, 3]), lost_at: None }
                };
                (0..STEPS as u64).map(step).collect()
            });
            assert!(answered * 4 >= KEYS * STEPS * 3, "{}: {answered} succeeded", round.name);
            cluster.remove_all_delays();
            cluster.run_for(Duration::from_secs(1)).unwrap();
        }
    }
}

#[test]
fn sessions_that_roam_and_retry_see_their_own_removes() {
    for seed in seeds() {
        let mut cluster = cluster_of(Layout::coarse(seed));
        create(&mut cluster, SETS, wire::ValueType::Set);
        for splits in [false, true] {
            // One level per round: a causal remove delays its stream at the lagging replica, which would hide a
            // wrong read after an eventual one.
            for level in [Level::Causal, Level::Eventual] {
                remove_behind_a_cut(&mut cluster, level, splits);
            }
        }
    }
}

/// Both sessions of each set remove its element, while a follower is cut off from the leader.
fn remove_behind_a_cut(cluster: &mut Cluster, level: Level, splits: bool) {
    // The keys of each round sort after those of the one before, so they are in the last range.
    let leader = leader_of(cluster, SETS, "z");
    let [near, far] = others(leader);
    let name = format!("seed {}, split {splits}, {level}", cluster.layout().seed);
    let mut round = Round::new(name.clone(), near);
    let levels = [Level::Strict, level];

    // The adds come before the cut. Otherwise the follower would refuse most sessions for the lack of them.
    let added = round.run(cluster, move |host| vec![Step::draw(host, OWNER, Action::Add, &levels)]);
    assert_eq!(added, KEYS, "{name}");
    cluster.run_for(Duration::from_secs(2)).unwrap();
    cluster.partition(leader, far);
    let parent = splits.then(|| split_last_range(cluster, leader, &name));

    let removed = round.run(cluster, move |host| {
        let action = pick(host, &REMOVALS);
        let step = Step::draw(host, RIVAL, action, &[Level::Strict, Level::Strict, level]);
        vec![Step { node: if step.level == level { step.node } else { leader }, ..step }]
    });
    assert_eq!(removed, KEYS, "{name}: removes of rivals fail");
    cluster.run_for(DELIVERY).unwrap();
    let removed = round.run(cluster, move |host| {
        let action = pick(host, &REMOVALS);
        let step = Step::draw(host, OWNER, action, &[level]);
        let [next, last] = others(step.node);
        vec![Step { lost_at: pick(host, &[None, Some(next), Some(last)]), ..step }]
    });
    assert_eq!(removed, KEYS, "{name}");

    if let Some(parent) = parent {
        // The follower catches up in the parent. The child has the keys, and stays behind.
        run_near(cluster, leader, move |host| async move {
            Ok(host.client_of(leader).admin().transfer_leader(parent, NodeId(near)).await?)
        });
        cluster.run_for(Duration::from_secs(1)).unwrap();
    }
    let probe = move |_: &mut ClientHost| {
        let step = |node| Step {
            session: OWNER,
            action: Action::Probe,
            level: Level::Causal,
            node,
            lost_at: None,
        };
        [far, near, leader].map(step).into()
    };
    let answered = round.run(cluster, probe);
    assert!(answered >= KEYS, "{name}: only {answered} reads succeeded during the cut");
    cluster.heal();
    cluster.run_for(Duration::from_secs(5)).unwrap();
    assert_eq!(round.run(cluster, probe), 3 * KEYS, "{name}: reads fail after the cut");
}

/// Returns the id of the parent.
fn split_last_range(cluster: &mut Cluster, leader: u32, key: &str) -> RangeId {
    run_near(cluster, leader, |host| {
        let key = key.to_owned();
        async move {
            let admin = host.client_of(leader).admin();
            let ranges = admin.ranges(SETS).await?;
            admin.split_range(SETS, key).await?;
            Ok(RangeId(ranges.iter().max_by_key(|range| &range.start).unwrap().range_id))
        }
    })
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Add,
    Remove,
    Delete,
    Read,
    /// A read whose token is discarded, so that the next node is tested with the same token. No write may follow it.
    Probe,
}

const REMOVALS: [Action; 2] = [Action::Remove, Action::Delete];

struct Step {
    session: usize,
    action: Action,
    level: Level,
    node: u32,
    /// The node of an earlier attempt whose reply is lost.
    lost_at: Option<u32>,
}

impl Step {
    fn draw(host: &mut ClientHost, session: usize, action: Action, levels: &[Level]) -> Self {
        let (level, node) = (pick(host, levels), pick(host, &[1, 2, 3]));
        Self { session, action, level, node, lost_at: None }
    }
}

fn pick<T: Copy>(host: &mut ClientHost, choices: &[T]) -> T {
    choices[host.random.random_range(0..choices.len())]
}

/// The sets of one history.
struct Round {
    /// Also the prefix of its keys.
    name: String,
    /// The node in whose region the clients run.
    near: u32,
    recorder: Arc<Recorder<Sink>>,
    sets: Vec<Set>,
}

impl Round {
    fn new(name: String, near: u32) -> Self {
        let recorder = Arc::new(Recorder::new(sink()));
        let set = |index| Set {
            key: format!("{name}/{index}"),
            sessions: [(); 2].map(|()| (recorder.process(), Bytes::new())),
        };
        let sets = (0..KEYS).map(set).collect();
        Self { name, near, recorder, sets }
    }

    /// Draws steps for each set, runs the sets concurrently, and checks the history so far. Returns the number of
    /// steps that succeeded.
    fn run(&mut self, cluster: &mut Cluster, draw: impl Fn(&mut ClientHost) -> Vec<Step>) -> usize {
        let (sets, answered) = run_near(cluster, self.near, |mut host| {
            let (recorder, mut sets) = (Arc::clone(&self.recorder), self.sets.clone());
            let scripts: Vec<_> = sets.iter().map(|_| draw(&mut host)).collect();
            async move {
                let runs = sets.iter_mut().zip(scripts);
                let runs = runs.map(|(set, steps)| set.run(&host, &recorder, steps));
                let answered = try_join_all(runs).await?.into_iter().sum();
                Ok((sets, answered))
            }
        });
        self.sets = sets;
        let verdict = set::check(&self.recorder.history()).verdict;
        assert!(matches!(verdict, Verdict::Kept), "{}: {verdict}", self.name);
        answered
    }
}

#[derive(Clone)]
struct Set {
    key: String,
    /// The process and the token of each session.
    sessions: [(u64, Bytes); 2],
}

impl Set {
    /// Runs and records steps until an outcome is unknown. Returns the number that succeeded.
    async fn run(
        &mut self,
        host: &ClientHost,
        recorder: &Recorder<Sink>,
        steps: Vec<Step>,
    ) -> Result<usize> {
        let mut answered = 0;
        for Step { session, action, level, node, lost_at } in steps {
            let (process, token) = &mut self.sessions[session];
            let (micro_op, operation) = request(action, self.key.clone());
            let is_write = !matches!(operation, Operation::Get(_));
            let extras = Extras { level: Some(level.to_string()), ..Extras::default() };
            let line = recorder.invoke(*process, 0, vec![micro_op.clone()], extras)?;
            let id = wire::OperationId { answered_below: 0, ..new_id(host, line + 1) };
            let command = wire::Command {
                id: is_write.then_some(id),
                token: token.clone(),
                no_forward: !level.writes_through_log(),
                ..command(SETS, level, operation)
            };
            if let Some(first_node) = lost_at {
                _ = host.send(first_node, command.clone()).await;
            }
            match host.send(node, command).await {
                Ok(reply) => {
                    let micro_ops = vec![completed(micro_op, &reply)?];
                    recorder.ok(*process, 0, micro_ops, Extras::default())?;
                    if action != Action::Probe {
                        *token = reply.token;
                    }
                    answered += 1;
                }
                Err(error) if lost_at.is_some() || error.may_have_applied() => {
                    *process = recorder.info(*process, 0, Extras::default())?;
                    break;
                }
                Err(_) => _ = recorder.fail(*process, 0, Extras::default())?,
            }
        }
        Ok(answered)
    }
}

/// An action as the history records it, and as it is sent.
fn request(action: Action, name: String) -> (MicroOp, Operation) {
    let (key, element) = (Bytes::from(name.clone()), Bytes::from_static(b"1"));
    match action {
        Action::Add => (
            MicroOp::Add { key: name, amount: 1 },
            Operation::SetAdd(wire::SetAdd { key, element }),
        ),
        Action::Remove => (
            MicroOp::Remove { key: name, element: 1 },
            Operation::SetRemove(wire::SetRemove { key, element }),
        ),
        Action::Delete => (
            MicroOp::Delete { key: name },
            Operation::Delete(wire::Delete { key, ..wire::Delete::default() }),
        ),
        Action::Read | Action::Probe => {
            (MicroOp::Read { key: name, value: Value::Absent }, Operation::Get(wire::Get { key }))
        }
    }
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
