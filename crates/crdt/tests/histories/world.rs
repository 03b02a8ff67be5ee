//! Three nodes, their streams and one log, for one key.

use std::collections::BTreeSet;

use bytes::Bytes;
use latitude_crdt::{IdStatus, Op, State, Transient, ValueType, Write};
use latitude_types::{ClientId, CommitTimestamp, NodeId, OperationId, OperationKind, Timestamp};

use crate::histories::rules::{Base, Rules};
use crate::histories::{oracle, origin};

pub(crate) const NODES: usize = 3;

/// The next step. The numbers select among the nodes and writes that exist at that moment.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// A client writes at a node. It created the operation `age` seconds ago.
    Local { at: u8, choice: u8, name: u8, age: u8 },
    /// A client that lost the reply to a recent write sends the write to another node.
    Retry { which: u8, at: u8 },
    /// A node receives another node's deltas of one origin, or of all origins.
    Sync { from: u8, to: u8, streams: u8 },
    /// A node applies the log except for the last `behind` entries.
    Apply { at: u8, behind: u8 },
    /// The leader folds a share of the deltas that it holds of an origin.
    Fold { leader: u8, origin: u8, share: u8 },
    /// The leader receives the deltas of all other nodes, and folds them.
    FoldAll { leader: u8 },
    /// A client that has read from a node, or from none, writes through the log.
    Log { leader: u8, choice: u8, name: u8, seen: u8 },
    /// A node's view is checked.
    Check { at: u8, order: u64 },
}

/// A violation found in a history.
#[derive(Debug)]
pub(crate) enum Violation {
    /// A law is broken.
    Rules(String),
    /// An add is missing although no remover knew of it, in the one case that the contract allows.
    LostAdd,
}

/// A local write as its client created it.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) id: OperationId,
    pub(crate) op: Op,
    /// The siblings that the client has read. They are the same in every copy.
    pub(crate) context: Vec<OperationId>,
}

/// A local write as accepted by one origin.
#[derive(Clone, Debug)]
pub(crate) struct Delta {
    pub(crate) origin_ts: Timestamp,
    pub(crate) id: OperationId,
    pub(crate) op: Op,
    pub(crate) removed_ids: Vec<OperationId>,
}

impl Delta {
    pub(crate) fn write(&self) -> Write<'_> {
        Write::local(&self.id, &self.op, &self.removed_ids)
    }
}

/// An entry of the log: a fold or a log write.
#[derive(Clone, Debug)]
pub(crate) enum Entry {
    Fold { commit_ts: CommitTimestamp, origin: usize, to: Timestamp, deltas: Vec<Delta> },
    Write { commit_ts: CommitTimestamp, id: OperationId, op: Op, removed_ids: Vec<OperationId> },
}

impl Entry {
    fn deltas(&self) -> &[Delta] {
        match self {
            Self::Fold { deltas, .. } => deltas,
            Self::Write { .. } => &[],
        }
    }

    fn written(&self) -> Option<(&OperationId, &[OperationId])> {
        match self {
            Self::Write { id, removed_ids, .. } => Some((id, removed_ids)),
            Self::Fold { .. } => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub(crate) base: Base,
    pub(crate) applied: usize,
    /// The node holds every delta of each origin up to this origin timestamp.
    pub(crate) held: [Timestamp; NODES],
}

pub(crate) struct World {
    pub(crate) rules: Rules,
    pub(crate) value_type: ValueType,
    now_ms: u64,
    sequence: u64,
    pub(crate) nodes: [Node; NODES],
    pub(crate) streams: [Vec<Delta>; NODES],
    pub(crate) log: Vec<Entry>,
    /// Local operations as their clients created them, for retries.
    pub(crate) made: Vec<Request>,
    pub(crate) removers: Vec<Remover>,
}

/// An accepted copy of an operation, with the ids that its node knew, live or not.
pub(crate) struct Remover {
    pub(crate) op: Op,
    pub(crate) known: BTreeSet<OperationId>,
}

impl World {
    /// Runs a history and checks it.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn run(
        rules: Rules,
        value_type: ValueType,
        steps: &[(u8, Step)],
    ) -> Result<(), Violation> {
        let mut world = World {
            rules,
            value_type,
            now_ms: 1_000_000,
            sequence: 0,
            nodes: Default::default(),
            streams: Default::default(),
            log: Vec::new(),
            made: Vec::new(),
            removers: Vec::new(),
        };
        for (wait, step) in steps {
            // Squared: most waits are short, and some take most of the ten minutes that ids live.
            world.now_ms += 1 + u64::from(*wait).pow(2) * 60;
            world.step(step)?;
        }
        // At the end all nodes receive everything.
        for at in 0..NODES {
            (0..NODES).for_each(|from| world.sync(from, at, from));
            world.apply(at, world.log.len());
            world.check(at, world.now_ms ^ at as u64)?;
        }
        oracle::check_final_state(&world)
    }

    fn step(&mut self, step: &Step) -> Result<(), Violation> {
        match *step {
            Step::Local { at, choice, name, age } => {
                return self.local(at.into(), choice, name, age);
            }
            Step::Retry { which, at } => return self.retry(which.into(), at.into()),
            Step::Sync { from, to, streams } => self.sync(from.into(), to.into(), streams.into()),
            Step::Apply { at, behind } => {
                self.apply(at.into(), self.log.len().saturating_sub(behind.into()));
            }
            Step::Fold { leader, origin, share } => self.fold(leader.into(), origin.into(), share),
            Step::FoldAll { leader } => {
                for origin in 0..NODES {
                    self.sync(origin, leader.into(), origin);
                    self.fold(leader.into(), origin, u8::MAX);
                }
            }
            Step::Log { leader, choice, name, seen } => {
                self.log_write(leader.into(), choice, name, seen)
            }
            Step::Check { at, order } => return self.check(at.into(), order),
        }
        Ok(())
    }

    fn tick(&mut self) -> Timestamp {
        self.now_ms += 1;
        Timestamp::from_ms(self.now_ms)
    }

    /// `streams` is the index of one origin, or all of them if it is not less than the number of nodes.
    fn sync(&mut self, from: usize, to: usize, streams: usize) {
        // The origin's frontier is the current time: all its later origin timestamps are above it.
        self.nodes[from].held[from] = self.tick();
        for origin in (0..NODES).filter(|origin| streams == *origin || streams >= NODES) {
            let held = self.nodes[from].held[origin];
            self.nodes[to].held[origin] = self.nodes[to].held[origin].max(held);
        }
    }

    fn local(&mut self, at: usize, choice: u8, name: u8, age: u8) -> Result<(), Violation> {
        let id = self.id(OperationKind::Local, age);
        let op = self.op(OperationKind::Local, choice, name);
        let context = match self.value_type == ValueType::Siblings && !choice.is_multiple_of(3) {
            true => self.view(at, 0).elements().iter().map(|element| element.id).collect(),
            false => Vec::new(),
        };
        let request = Request { id, op, context };
        self.made.push(request.clone());
        self.accept(at, request, false)
    }

    fn retry(&mut self, which: usize, at: usize) -> Result<(), Violation> {
        let Some(nth) = self.made.len().checked_sub(1 + which % 4) else { return Ok(()) };
        let request = self.made[nth].clone();
        let in_base = self.nodes[at].base.ids.get(&request.id) == Some(&IdStatus::TookEffect);
        if in_base || Timestamp::from_ms(self.now_ms + 1) > request.id.expires_at() {
            return Ok(());
        }
        // A node that knows the id returns the earlier result, unless a fold hides that copy from its streams.
        let is_known = self.known_at(at).any(|id| id == request.id);
        let races_with_fold = which >= 128;
        if is_known && !races_with_fold {
            return Ok(());
        }
        self.accept(at, request, is_known)
    }

    fn accept(&mut self, at: usize, request: Request, is_known: bool) -> Result<(), Violation> {
        let origin_ts = self.tick();
        let removed_ids = origin::checked_list(self, at, &request, is_known, origin_ts)?;
        let Request { id, op, .. } = request;
        self.removers.push(Remover { op: op.clone(), known: self.known_at(at).collect() });
        self.streams[at].push(Delta { origin_ts, id, op, removed_ids });
        self.nodes[at].held[at] = origin_ts;
        Ok(())
    }

    fn apply(&mut self, at: usize, until: usize) {
        let node = &mut self.nodes[at];
        for entry in self.log.iter().take(until).skip(node.applied) {
            node.base.apply(self.rules, self.value_type, entry);
        }
        node.applied = node.applied.max(until);
    }

    /// In this model a leader applies the whole log before it proposes.
    fn lead(&mut self, leader: usize) -> CommitTimestamp {
        self.apply(leader, self.log.len());
        CommitTimestamp { time: self.tick(), node: NodeId(leader as u32 + 1) }
    }

    fn fold(&mut self, leader: usize, origin: usize, share: u8) {
        let commit_ts = self.lead(leader);
        let node = &self.nodes[leader];
        let from = node.base.folded[origin];
        let held: Vec<_> = self.streams[origin]
            .iter()
            .filter(|delta| delta.origin_ts > from && delta.origin_ts <= node.held[origin])
            .collect();
        let deltas: Vec<Delta> = held
            .iter()
            .take(held.len() * (usize::from(share) + 64) / 256)
            .map(|d| (*d).clone())
            .collect();
        let to = match deltas.last() {
            _ if deltas.len() == held.len() => node.held[origin],
            Some(last) => last.origin_ts,
            None => from,
        };
        self.log.push(Entry::Fold { commit_ts, origin, to, deltas });
        self.apply(leader, self.log.len());
    }

    fn log_write(&mut self, leader: usize, choice: u8, name: u8, seen: u8) {
        let id = self.id(OperationKind::Log, 0);
        let op = self.op(OperationKind::Log, choice, name);
        let commit_ts = self.lead(leader);
        let mut known: BTreeSet<_> = self.known_at(leader).collect();
        let removed_ids = match usize::from(seen) {
            seen if seen < NODES => {
                known.extend(self.known_at(seen));
                self.view(seen, 0).ids_removed_by(&id, &op)
            }
            _ => Vec::new(),
        };
        self.removers.push(Remover { op: op.clone(), known });
        self.log.push(Entry::Write { commit_ts, id, op, removed_ids });
        self.apply(leader, self.log.len());
    }

    fn id(&mut self, kind: OperationKind, age: u8) -> OperationId {
        self.sequence += 1;
        OperationId {
            birth: Timestamp::from_ms(self.now_ms - u64::from(age) * 1_000),
            client: ClientId([self.sequence as u8 % 3; 16]),
            sequence: self.sequence,
            kind,
        }
    }

    fn op(&self, kind: OperationKind, choice: u8, name: u8) -> Op {
        let value = || Bytes::from(self.sequence.to_string());
        let name = Bytes::from(vec![b'a' + name]);
        let log = kind == OperationKind::Log;
        match (self.value_type, choice % 8) {
            (ValueType::Counter, 0) if log => Op::Delete,
            (ValueType::Counter, 1) if log => Op::Reset,
            (ValueType::Counter, _) => Op::Add { amount: i64::from(choice) - 100 },
            (ValueType::Register | ValueType::Siblings, 0..5) => Op::Put { value: value() },
            (ValueType::Set, 0..4) => Op::SetAdd { element: name },
            (ValueType::Set, 4..7) => Op::SetRemove { element: name },
            (ValueType::Map, 0..4) => Op::MapPut { field: name, value: value() },
            (ValueType::Map, 4..7) => Op::MapRemove { field: name },
            (ValueType::Flag, 0..4) => Op::Enable,
            (ValueType::Flag, _) => Op::Disable,
            (ValueType::Register | ValueType::Siblings | ValueType::Set | ValueType::Map, _) => {
                Op::Delete
            }
        }
    }

    /// The deltas of one origin in a node's overlay.
    pub(crate) fn unfolded(&self, at: usize, origin: usize) -> impl Iterator<Item = &Delta> {
        let Node { base, held, .. } = &self.nodes[at];
        let (folded, held) = (base.folded[origin], held[origin]);
        let is_unfolded = move |delta: &&Delta| delta.origin_ts > folded && delta.origin_ts <= held;
        self.streams[origin].iter().filter(is_unfolded)
    }

    /// The deltas that a node's readers see in addition to its base, in some order.
    pub(crate) fn overlay(&self, at: usize, order: u64) -> Vec<&Delta> {
        let mut deltas: Vec<&Delta> =
            (0..NODES).flat_map(|origin| self.unfolded(at, origin)).collect();
        let mut random = order;
        for last in (1..deltas.len()).rev() {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            deltas.swap(last, (random >> 33) as usize % (last + 1));
        }
        deltas
    }

    /// The state that a node's readers see.
    pub(crate) fn view(&self, at: usize, order: u64) -> State {
        let base = &self.nodes[at].base;
        let mut state = base.state.clone();
        let mut ids = Transient::new(&base.ids);
        for delta in self.overlay(at, order) {
            self.rules.merge(self.value_type, &mut state, &delta.write(), &mut ids);
        }
        state
    }

    /// Checks the state that is visible at a node.
    fn check(&self, at: usize, order: u64) -> Result<(), Violation> {
        let view = self.view(at, order);
        for order in [order.wrapping_add(1), order.wrapping_add(2)] {
            let mut base = self.nodes[at].base.clone();
            for delta in self.overlay(at, order) {
                base.fold(self.rules, self.value_type, delta);
            }
            if base.state != view {
                let folded = base.state;
                return Err(Violation::Rules(format!("n{at} shows {view:?}, folded {folded:?}")));
            }
        }
        let removed: BTreeSet<_> =
            self.writes_at(at).flat_map(|(_, removed_ids)| removed_ids).collect();
        match view.elements().iter().find(|element| removed.contains(&element.id)) {
            Some(back) => Err(Violation::Rules(format!("n{at} shows {back:?}, which was removed"))),
            None => Ok(()),
        }
    }

    /// All writes known to a node: in the log that it has applied, or in its overlay.
    fn writes_at(&self, at: usize) -> impl Iterator<Item = (&OperationId, &[OperationId])> {
        let applied = &self.log[..self.nodes[at].applied];
        let deltas = applied.iter().flat_map(Entry::deltas).chain(self.overlay(at, 0));
        deltas
            .map(|delta| (&delta.id, delta.removed_ids.as_slice()))
            .chain(applied.iter().filter_map(Entry::written))
    }

    fn known_at(&self, at: usize) -> impl Iterator<Item = OperationId> {
        self.writes_at(at).map(|(id, _)| *id)
    }
}

/// Whether an operation removes the element with this name.
pub(crate) fn removes(op: &Op, name: &Bytes) -> bool {
    match op {
        Op::SetRemove { element } => element == name,
        Op::MapRemove { field } => field == name,
        Op::Delete | Op::Disable => true,
        _ => false,
    }
}

/// The name of the element that an operation adds to a set, a map or a flag.
pub(crate) fn name_if_adding(op: &Op) -> Option<Bytes> {
    match op {
        Op::SetAdd { element } => Some(element.clone()),
        Op::MapPut { field, .. } => Some(field.clone()),
        Op::Enable => Some(Bytes::new()),
        _ => None,
    }
}
