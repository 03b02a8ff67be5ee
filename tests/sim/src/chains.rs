//! The workload of [`latitude_checker::causes`]: sessions write chains of numbered steps, and readers use every
//! causal read path.
//!
//! The clients choose the node of each request, so that a cause and its effect take different links. Most reads go
//! to the node that lags.

mod reads;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use futures::future::{LocalBoxFuture, try_join_all};
use latitude_checker::Problem;
use latitude_checker::causes::{self, Chain, Reply, STEPS_MAX, Shape, Steps};
use latitude_client::wire::command::Operation;
use latitude_client::{Level, Reason, wire};
use latitude_rpc::ToWire;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
pub use reads::ReadPath;
use tokio::time::{sleep, timeout};

use crate::cluster::ClientHost;
use crate::violation::{Check, Violation};

/// The timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A near cache misses while writes arrive. So each writer rests this long after its first two steps.
const REST: Duration = Duration::from_millis(2_500);
/// Readers choose among this many of the newest chains.
const RECENT_CHAINS: usize = 3;
/// The first key of the second range of registers.
const SECOND_RANGE: &str = "z";

/// The chains of one keyspace, and the replies that showed them.
pub(crate) struct Chains {
    shape: Shape,
    /// The nodes that get requests.
    pub(crate) nodes: RefCell<Vec<u32>>,
    /// The node that gets most reads, and few writes.
    pub(crate) lagging: Cell<u32>,
    /// A keyspace through which writers pass their causes to new sessions. If it is set, sessions outlast their chains.
    pub(crate) relay: Option<String>,
    /// A chain's name is its index.
    chains: RefCell<Vec<Chain>>,
    /// The chains that a reader has edited. Later replies prove nothing.
    edited: RefCell<BTreeSet<usize>>,
    replies: RefCell<BTreeMap<ReadPath, Vec<Reply>>>,
    /// Requests by outcome: ok, certainly without effect, unknown.
    pub(crate) outcomes: RefCell<[usize; 3]>,
}

/// Sends a command to a node.
type Sender<'a> =
    dyn Fn(u32, wire::Command) -> LocalBoxFuture<'a, latitude_client::Result<wire::Reply>> + 'a;

/// One writer or reader.
struct Actor<'a> {
    shared: &'a Chains,
    host: &'a ClientHost,
    sender: &'a Sender<'a>,
    random: SmallRng,
}

/// The keyspace for chains of a shape, without its placement.
pub(crate) fn keyspace(shape: Shape) -> wire::CreateKeyspaceRequest {
    let (name, value_type) = match shape {
        Shape::Set => ("sets", wire::ValueType::Set),
        Shape::Map => ("maps", wire::ValueType::Map),
        Shape::Counter => ("counters", wire::ValueType::Counter),
        Shape::Registers => ("registers", wire::ValueType::Register),
    };
    wire::CreateKeyspaceRequest {
        name: name.into(),
        r#type: value_type as i32,
        split_at: Vec::from_iter((shape == Shape::Registers).then(|| SECOND_RANGE.into())),
        ..wire::CreateKeyspaceRequest::default()
    }
}

fn chain_name(chain: usize) -> String {
    format!("{chain:04}")
}

/// The same write in a transaction with a condition in another keyspace. Between regions, it replies before its Finish.
fn across_ranges(write: Operation) -> Operation {
    use wire::transact_write::Operation as Write;
    let operation = Some(match write {
        Operation::SetAdd(add) => Write::SetAdd(add),
        Operation::MapPut(put) => Write::MapPut(put),
        Operation::CounterAdd(add) => Write::CounterAdd(add),
        Operation::Put(put) => Write::Put(put),
        other => unreachable!("{other:?} is no step of a chain"),
    });
    let write = Some(wire::TransactWrite { ttl_ms: None, operation });
    let expected = Some(wire::condition::Expected::Exists(false));
    let condition = Some(wire::Condition { key: "beside the chains".into(), expected });
    Operation::Commit(wire::Commit {
        conditions: vec![wire::CommitCondition {
            keyspace: "default".into(),
            condition,
            ..Default::default()
        }],
        writes: vec![wire::CommitWrite { write, ..Default::default() }],
    })
}

impl Chains {
    pub(crate) fn new(shape: Shape, nodes: Vec<u32>, lagging: u32) -> Self {
        Self {
            shape,
            nodes: RefCell::new(nodes),
            lagging: Cell::new(lagging),
            relay: None,
            chains: RefCell::default(),
            edited: RefCell::default(),
            replies: RefCell::default(),
            outcomes: RefCell::default(),
        }
    }

    /// Writes and reads until the future is dropped, or a reply is malformed.
    pub(crate) async fn run(&self, host: &ClientHost) -> Result<()> {
        let mut connections = BTreeMap::new();
        for node in self.nodes.borrow().iter() {
            connections.insert(*node, host.connect(*node)?);
        }
        let (connections, mut seeds) = (&connections, host.random.clone());
        let sender: &Sender<'_> = &move |node, command| Box::pin(connections[&node](command));
        let mut actor = || Actor {
            shared: self,
            host,
            sender,
            random: SmallRng::seed_from_u64(seeds.random()),
        };
        let activities: [LocalBoxFuture<'_, Result<()>>; 8] = [
            Box::pin(actor().write(&[Level::Causal])),
            Box::pin(actor().write(&[
                Level::Causal,
                Level::Causal,
                Level::Sequential,
                Level::Strict,
            ])),
            Box::pin(actor().read()),
            Box::pin(actor().read()),
            Box::pin(actor().read()),
            Box::pin(actor().watch(100..600)),
            Box::pin(actor().watch(1_000..4_000)),
            Box::pin(actor().read_cache()),
        ];
        try_join_all(activities).await.map(drop)
    }

    /// Returns the first violation of each read path, and counts the replies that had to show a cause.
    pub(crate) fn judge(&self, judged: &mut BTreeMap<ReadPath, usize>) -> Vec<Violation> {
        let mut found = Vec::new();
        for (path, replies) in self.replies.borrow().iter() {
            match causes::check(&self.chains.borrow(), replies) {
                Ok(count) => *judged.entry(*path).or_default() += count,
                Err(Problem::Unexercised(_)) => {}
                Err(problem) => found.push(Check::Causes.found(problem.to_string())),
            }
        }
        found
    }

    fn begin_chain(&self) -> usize {
        let mut chains = self.chains.borrow_mut();
        let name = chain_name(chains.len());
        chains.push(Chain { name, shape: self.shape, sent: 0, lost: Steps::NONE });
        chains.len() - 1
    }

    /// Every third register is in another range, so that a read of several keys needs both.
    fn is_in_second_range(&self, step: u32) -> bool {
        self.shape == Shape::Registers && step % 3 == 2
    }

    fn key(&self, chain: usize, step: u32) -> Bytes {
        let range = if self.is_in_second_range(step) { SECOND_RANGE } else { "" };
        match self.shape {
            Shape::Registers => {
                format!("{range}{}", causes::register_key(&chain_name(chain), step)).into()
            }
            Shape::Set | Shape::Map | Shape::Counter => chain_name(chain).into(),
        }
    }

    fn write_of(&self, chain: usize, step: u32) -> Operation {
        let (key, name) = (self.key(chain, step), Bytes::from(causes::name(step)));
        let amount = causes::amount(step);
        let value = Bytes::from(amount.to_string());
        match self.shape {
            Shape::Set => Operation::SetAdd(wire::SetAdd { key, element: name }),
            Shape::Map => Operation::MapPut(wire::MapPut { key, field: name, value }),
            Shape::Counter => {
                Operation::CounterAdd(wire::CounterAdd { key, amount, ..Default::default() })
            }
            Shape::Registers => Operation::Put(wire::Put { key, value, ..Default::default() }),
        }
    }

    fn command(&self, level: Level, operation: Operation, token: Bytes) -> wire::Command {
        wire::Command {
            keyspace: keyspace(self.shape).name,
            level: level.to_wire(),
            token,
            timeout_ms: TIMEOUT.as_millis() as u32,
            operation: Some(operation),
            ..wire::Command::default()
        }
    }
}

impl Actor<'_> {
    async fn write(mut self, levels: &[Level]) -> Result<()> {
        let mut token = self.write_chain(levels, 2, Bytes::new()).await;
        sleep(REST).await;
        loop {
            if self.shared.relay.is_none() {
                token.clear();
            }
            token = self.write_chain(levels, STEPS_MAX, token).await;
        }
    }

    /// Writes one chain in a session, and returns its last token.
    async fn write_chain(&mut self, levels: &[Level], steps: u32, mut token: Bytes) -> Bytes {
        let shared = self.shared;
        let (chain, mut step) = (shared.begin_chain(), 0);
        while step < steps && !shared.edited.borrow().contains(&chain) {
            self.pause(10..80).await;
            let (node, level) = (self.node(0.05), self.one_of(levels));
            shared.chains.borrow_mut()[chain].sent = step + 1;
            let write = shared.write_of(chain, step);
            let commits = level == Level::Strict && step % 2 == 1;
            let write = if commits { across_ranges(write) } else { write };
            let command = shared.command(level, write, token.clone());
            let reply = self.send(node, command).await;
            let outcome = reply.as_ref().map(drop);
            self.host.log(&format!("chain {chain}, step {step}, {level} at n{node}: {outcome:?}"));
            match reply {
                Ok(reply) => (step, token) = (step + 1, reply.token),
                Err(Failure::Rejected) => {}
                Err(Failure::Unknown) => break,
            }
            token = Box::pin(self.relay(node, &token)).await.unwrap_or(token);
        }
        token
    }

    /// Sometimes returns a new session, which has the causes of `token` only through one row of the relay keyspace.
    async fn relay(&mut self, node: u32, token: &Bytes) -> Option<Bytes> {
        let shared = self.shared;
        let keyspace = shared.relay.as_ref().filter(|_| self.random.random_ratio(1, 5))?;
        let key = Bytes::from(self.random.random::<u64>().to_string());
        let command = |operation, token| wire::Command {
            keyspace: keyspace.clone(),
            ..shared.command(Level::Causal, operation, token)
        };
        let put = Operation::Put(wire::Put {
            key: key.clone(),
            value: key.clone(),
            ..Default::default()
        });
        self.send(node, command(put, token.clone())).await.ok()?;
        let get = Operation::Get(wire::Get { key });
        let reply = self.send(node, command(get, Bytes::new())).await.ok()?;
        matches!(&reply.result, Some(wire::reply::Result::Get(got)) if got.value.is_some())
            .then_some(reply.token)
    }

    async fn send(&self, node: u32, command: wire::Command) -> Result<wire::Reply, Failure> {
        let (outcome, result) = match timeout(TIMEOUT, (self.sender)(node, command)).await {
            Ok(Ok(reply)) => (0, Ok(reply)),
            // Without the SDK, the error of a broken connection does not show whether the command was sent.
            Ok(Err(error))
                if !error.may_have_applied()
                    && matches!(error.reason, Reason::ReplicaBehind | Reason::NotFolded) =>
            {
                (1, Err(Failure::Rejected))
            }
            Ok(Err(_)) | Err(_) => (2, Err(Failure::Unknown)),
        };
        self.shared.outcomes.borrow_mut()[outcome] += 1;
        result
    }

    /// Chooses the lagging node with this probability, and otherwise another one.
    fn node(&mut self, lagging_share: f64) -> u32 {
        let (mut nodes, lagging) = (self.shared.nodes.borrow().clone(), self.shared.lagging.get());
        let is_chosen = nodes.contains(&lagging) && self.random.random_bool(lagging_share);
        nodes.retain(|node| (*node == lagging) == is_chosen);
        self.one_of(&nodes)
    }

    fn recent_chain(&mut self) -> usize {
        let count = self.shared.chains.borrow().len();
        self.random.random_range(count.saturating_sub(RECENT_CHAINS)..count)
    }

    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.random_range(0..choices.len())]
    }

    async fn pause(&mut self, ms: Range<u64>) {
        sleep(Duration::from_millis(self.random.random_range(ms))).await;
    }
}

#[derive(Debug)]
enum Failure {
    /// The node lacks a dependency. The request had no effect.
    Rejected,
    Unknown,
}
