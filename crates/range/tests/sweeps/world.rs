//! Three nodes, their streams and one log. Each replica exists twice: one sweeps, the other forgets nothing.

use std::sync::Arc;

use bytes::Bytes;
use latitude_range::{
    Applied, Body, Delta, Entry, Expected, Op, Operation, Origin, OriginState, Overlay, RangeMeta,
    Reader, Remaining, ScanRequest, Segment, SegmentDelta, Sweep, Value, ValueRow, ValueType,
    Write,
};
use latitude_storage::key::base::RowKind;
use latitude_types::{
    ClientId, CommitTimestamp, Dependencies, Epoch, Key, KeySpan, KeyspaceId, Level, NodeId,
    OPERATION_ID_LIFETIME, OperationId, OperationKind, OriginTimestamps, RangeId, Timestamp,
    WriteTime,
};

use crate::replica::Replica;

const NODES: usize = 3;
const RANGE: RangeId = RangeId(4);
const ELSEWHERE: RangeId = RangeId(9);
const KEYSPACE: KeyspaceId = KeyspaceId(16);
const KEYS: [&str; 2] = ["a", "b"];
const LIFETIME_MS: u64 = OPERATION_ID_LIFETIME.as_millis() as u64;

/// The rule for dropping rows: the code's, or a wrong one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    Right,
    /// The horizon is a minute ahead.
    MinuteEarly,
    /// Ignores the origin that is folded least.
    WithoutIdle,
    /// Considers only origins.
    WithoutLastStamp,
    /// Keeps neither the commit timestamp nor the dependencies of dropped tombstones.
    WithoutGcMetadata,
}

/// The next step. The numbers select among the nodes and writes that exist at that moment.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// A client writes at a node; by `age` its operation is new or about to expire.
    Local { at: u8, choice: u8, name: u8, age: u8 },
    /// A client that lost the reply to one of the last writes sends it to another node.
    Retry { which: u8, at: u8 },
    /// A node receives another node's deltas of one origin, or of all origins.
    Sync { from: u8, to: u8, streams: u8 },
    /// A node applies the log up to this far from its end.
    Apply { at: u8, behind: u8 },
    /// A leader folds a part of the deltas that it holds of an origin.
    Fold { leader: u8, origin: u8, share: u8 },
    /// A leader receives all deltas of one origin or of all origins, and folds them.
    FoldAll { leader: u8, origins: u8 },
    /// A log write by a client that has read from a node, or from none.
    Log { leader: u8, choice: u8, name: u8, seen: u8 },
    /// A log write is retried.
    RetryLog { leader: u8, which: u8 },
    /// A node is admitted, for the first time or again.
    Admit { origin: u8 },
    /// The first `so_far` steps of a seal: the node is ordered to stop, it stops, and all its writes are
    /// folded.
    Seal { leader: u8, origin: u8, so_far: u8 },
    /// Minutes pass. A leader receives and folds the deltas of all origins but one, and sweeps all keys.
    Settle { minutes: u8, leader: u8, without: u8 },
    /// Some keys, or all, are swept: with one entry of this much work, or as many as needed.
    Sweep { leader: u8, keys: u8, work: u8, stable: bool },
}

/// One node: its applied log position, and its watermark of each stream.
struct Node {
    swept: Replica,
    plain: Replica,
    applied: usize,
    held: [Timestamp; NODES],
}

pub(crate) struct World {
    rule: Rule,
    value_type: ValueType,
    now_ms: u64,
    sequence: u64,
    meta: RangeMeta,
    nodes: Vec<Node>,
    streams: [Vec<Arc<Delta>>; NODES],
    log: Vec<Entry>,
    /// Local operations as their clients made them, for retries.
    made: Vec<(Key, OperationId, Op, Option<Vec<OperationId>>)>,
    logged: Vec<Operation>,
}

type Checked = Result<(), String>;

impl World {
    /// Runs a history and checks it. An error describes the violation.
    pub(crate) fn run(
        rule: Rule,
        value_type: ValueType,
        admitted: u8,
        steps: &[(u8, Step)],
    ) -> Checked {
        let mut meta = RangeMeta::new(RANGE, KEYSPACE, KeySpan::all(), 1024, false);
        meta.value_type = value_type;
        let replica = || Replica::create(&meta, &[]).expect("a store in memory does not fail");
        let node = || Node {
            swept: replica(),
            plain: replica(),
            applied: 0,
            held: [Timestamp::ZERO; NODES],
        };
        let nodes = (0..NODES).map(|_| node()).collect();
        let mut world = Self {
            rule,
            value_type,
            now_ms: 1_000_000,
            sequence: 0,
            nodes,
            streams: Default::default(),
            log: Vec::new(),
            made: Vec::new(),
            logged: Vec::new(),
            meta,
        };
        for origin in (0..NODES).filter(|origin| admitted >> origin & 1 == 1) {
            world.admit(origin)?;
        }
        for (wait, step) in steps {
            // Cubed: mostly moments, sometimes a large part of the ten minutes for which ids live.
            world.now_ms += 1 + u64::from(*wait).pow(3);
            world.step(step)?;
            (0..NODES).try_for_each(|at| world.check(at))?;
        }
        world.end()
    }

    fn step(&mut self, step: &Step) -> Checked {
        match *step {
            Step::Local { at, choice, name, age } => self.local(at.into(), choice, name, age),
            Step::Retry { which, at } => self.retry(which.into(), at.into()),
            Step::Sync { from, to, streams } => {
                self.sync(from.into(), to.into(), streams.into());
                Ok(())
            }
            Step::Apply { at, behind } => {
                self.apply(at.into(), self.log.len().saturating_sub(behind.into()))
            }
            Step::Fold { leader, origin, share } => {
                self.fold(leader.into(), origin.into(), share.into())
            }
            Step::FoldAll { leader, origins } => self.fold_all(leader.into(), origins.into()),
            Step::Log { leader, choice, name, seen } => {
                let operation = self.log_operation(leader.into(), choice, name, seen.into())?;
                self.logged.push(operation.clone());
                self.propose(leader.into(), write(vec![], vec![operation]))
            }
            Step::RetryLog { leader, which } => {
                let nth = self.logged.len().checked_sub(1 + usize::from(which) % 4);
                let Some(operation) = nth.map(|nth| self.logged[nth].clone()) else {
                    return Ok(());
                };
                self.propose(leader.into(), write(vec![], vec![operation]))
            }
            Step::Admit { origin } => self.admit(origin.into()),
            Step::Seal { leader, origin, so_far } => {
                self.seal(leader.into(), origin.into(), so_far)
            }
            Step::Settle { minutes, leader, without } => {
                self.now_ms += u64::from(minutes) * 60_000;
                for origin in (0..NODES).filter(|origin| *origin != usize::from(without)) {
                    self.fold_all(leader.into(), origin)?;
                }
                self.sweep(leader.into(), KEYS.len(), 0, false)
            }
            Step::Sweep { leader, keys, work, stable } => {
                self.sweep(leader.into(), keys.into(), work, stable)
            }
        }
    }

    /// Faults end, and every node gets everything. Ten minutes later only existing keys are left.
    fn end(&mut self) -> Checked {
        for after_ms in [1, LIFETIME_MS + 1] {
            self.now_ms += after_ms;
            self.fold_all(0, NODES)?;
            self.sweep(0, KEYS.len(), 0, true)?;
            for at in 0..NODES {
                (0..NODES).for_each(|from| self.sync(from, at, from));
                self.apply(at, self.log.len())?;
                self.check(at)?;
            }
        }
        if self.rule != Rule::Right {
            return Ok(());
        }
        let base = self.nodes[0].swept.base().map_err(fault)?;
        for node in &self.nodes {
            if node.swept.base().map_err(fault)? != base {
                return Err("replicas that swept differ".into());
            }
        }
        // Only the keys that exist have rows, one each.
        let (found, _) = scan(&self.nodes[0].plain, None)?;
        let rows = base.iter().filter_map(|(key, _)| latitude_storage::key::base::decode(key));
        let rows: Vec<_> = rows.map(|row| (row.key, row.kind)).collect();
        let expected: Vec<_> =
            found.iter().map(|(key, ..)| (key.clone(), RowKind::Value)).collect();
        if rows != expected {
            return Err(format!("{rows:?} are left, and {expected:?} exist"));
        }
        for (batch_len, reopen) in
            [(1, true), (3, false), (3, true), (self.log.len().max(1), false)]
        {
            let (other, _) =
                Replica::replay(&self.meta, &[], &self.log, batch_len, reopen).map_err(fault)?;
            if other.base().map_err(fault)? != base || other.range() != self.nodes[0].swept.range()
            {
                return Err(format!("in batches of {batch_len} the base differs"));
            }
        }
        Ok(())
    }

    fn tick(&mut self) -> Timestamp {
        self.now_ms += 1;
        Timestamp::from_ms(self.now_ms)
    }

    // ── Streams ─────────────────────────────────────────────────────────────────────────────────────

    /// `streams` is the index of one origin, or means all of them if it is not less than the number of nodes.
    fn sync(&mut self, from: usize, to: usize, streams: usize) {
        // The origin's frontier is the current time: all its later origin timestamps are above it.
        self.nodes[from].held[from] = self.tick();
        for origin in (0..NODES).filter(|origin| streams == *origin || streams >= NODES) {
            let held = self.nodes[from].held[origin];
            self.nodes[to].held[origin] = self.nodes[to].held[origin].max(held);
        }
    }

    fn local(&mut self, at: usize, choice: u8, name: u8, age: u8) -> Checked {
        let age_s = match u64::from(age) {
            age @ 0..12 => age * age,
            age => LIFETIME_MS / 1_000 - (24 - age) * 10,
        };
        let id = self.id(OperationKind::Local, age_s);
        let (key, op) = self.op(OperationKind::Local, choice, name);
        // The context of siblings comes from the client, and is the same in every copy.
        let context = match (&op, self.value_type) {
            (Op::Put { .. }, ValueType::Siblings) if choice.is_multiple_of(3) => Some(Vec::new()),
            (Op::Put { .. }, ValueType::Siblings) => {
                let row = self.view(at, &key)?;
                Some(
                    row.map(|row| row.state().elements().iter().map(|e| e.id).collect())
                        .unwrap_or_default(),
                )
            }
            _ => None,
        };
        self.made.push((key.clone(), id, op.clone(), context.clone()));
        self.accept(at, key, id, op, context)
    }

    fn retry(&mut self, which: usize, at: usize) -> Checked {
        let Some(nth) = self.made.len().checked_sub(1 + which % 4) else { return Ok(()) };
        let (key, id, op, context) = self.made[nth].clone();
        self.accept(at, key, id, op, context)
    }

    /// A node accepts a local write, or knows it already, or refuses it, as real nodes do.
    fn accept(
        &mut self,
        at: usize,
        key: Key,
        id: OperationId,
        op: Op,
        context: Option<Vec<OperationId>>,
    ) -> Checked {
        let admitted =
            self.nodes[at].swept.range().meta().origins.iter().find(|o| o.node == node(at));
        let admitted = admitted.filter(|origin| origin.state == OriginState::Active);
        let Some(admitted) = admitted.map(|origin| origin.admitted) else { return Ok(()) };
        let overlay = self.overlay(at);
        if overlay.of_id(&id).is_some() {
            return Ok(());
        }
        let origin_ts = self.tick();
        if origin_ts > id.expires_at() {
            return Ok(());
        }
        let node_ = &self.nodes[at];
        let knows = |replica: &Replica| reader(replica)?.knows_id(&key, &id).map_err(fault);
        let known = same("the status of an id", knows(&node_.swept)?, knows(&node_.plain)?)?;
        if known {
            return Ok(());
        }
        let removed_ids = |replica| -> Result<_, String> {
            let row = get(replica, &key, Some(&overlay))?;
            Ok(row.map(|row| row.state().ids_removed_by(&id, &op)).unwrap_or_default())
        };
        let removed_ids = match context {
            Some(context) => context,
            None => same(
                "the ids that a write removes",
                removed_ids(&node_.swept)?,
                removed_ids(&node_.plain)?,
            )?,
        };
        // Its session has read something from another range, and from some stream.
        let mut deps = Dependencies::default();
        deps.seen.advance(node((at + 1) % NODES), Timestamp(origin_ts.0 - 7));
        deps.add_log(ELSEWHERE, Epoch(1), commit_ts(Timestamp(origin_ts.0 - 5)));
        let delta = Delta {
            origin: node(at),
            origin_ts,
            range: RANGE,
            admitted,
            keyspace: KEYSPACE,
            key,
            op,
            id,
            level: Level::Causal,
            removed_ids,
            extensions: vec![],
            deps,
        };
        self.streams[at].push(Arc::new(delta));
        self.nodes[at].held[at] = origin_ts;
        Ok(())
    }

    // ── The log ─────────────────────────────────────────────────────────────────────────────────────

    fn apply(&mut self, at: usize, until: usize) -> Checked {
        for at_entry in self.nodes[at].applied..until {
            let entry = self.log[at_entry].clone();
            // The log of the replica that does not sweep has the same commit timestamps.
            let silent = Entry { body: write(vec![], vec![]), ..entry.clone() };
            let node = &mut self.nodes[at];
            let is_sweep = matches!(entry.body, Body::Sweep(_));
            let without = if is_sweep { &silent } else { &entry };
            let plain = node.plain.apply(std::slice::from_ref(without)).map_err(fault)?;
            let wrong = is_sweep && !matches!(self.rule, Rule::Right | Rule::WithoutGcMetadata);
            let with = if wrong { &silent } else { &entry };
            let swept = node.swept.apply(std::slice::from_ref(with)).map_err(fault)?;
            if wrong {
                drop_wrongly(self.rule, &mut node.swept)?;
            }
            node.applied = at_entry + 1;
            let results = |applied: &[Applied]| -> Vec<_> {
                let replies = applied.iter().flat_map(|applied| &applied.replies);
                replies.map(|reply| (reply.result.clone(), reply.duplicate)).collect()
            };
            same("the replies of an entry", results(&swept), results(&plain))?;
            let deps = |applied: Vec<Applied>| {
                applied.into_iter().flat_map(|applied| applied.replies).map(|reply| reply.deps)
            };
            for (swept, plain) in deps(swept).zip(deps(plain)) {
                let checked = matches!(self.rule, Rule::Right);
                if checked && !self.covers(&plain, &swept) {
                    return Err(format!(
                        "a reply depends on {swept:?}, which does not cover {plain:?}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn propose(&mut self, leader: usize, body: Body) -> Checked {
        let at = commit_ts(self.tick());
        self.log.push(Entry {
            commit_ts: at,
            range: RANGE,
            epoch: Epoch(1),
            keyspace: KEYSPACE,
            body,
        });
        self.apply(leader, self.log.len())
    }

    fn admit(&mut self, origin: usize) -> Checked {
        self.apply(origin, self.log.len())?;
        match self.origin(origin, origin) {
            Some(known) => self.propose(origin, Body::AdmitAgain(known.admission())),
            None => self.propose(origin, Body::Admit(node(origin))),
        }
    }

    /// A `Sealed` entry that comes too early must have no effect.
    fn seal(&mut self, leader: usize, origin: usize, so_far: u8) -> Checked {
        self.apply(leader, self.log.len())?;
        let Some(of) = self.origin(leader, origin).map(|known| known.admission()) else {
            return Ok(());
        };
        self.propose(leader, Body::Seal(of))?;
        if so_far == 0 {
            return Ok(());
        }
        self.apply(origin, self.log.len())?;
        // It has applied the order to stop, so it accepts nothing above this.
        let at = self.tick();
        self.nodes[origin].held[origin] = at;
        self.propose(leader, Body::Sealed(of, at))?;
        let is_early = |known: Origin| known.folded < at && known.state == OriginState::Sealed;
        if self.origin(leader, origin).filter(|known| known.last == Some(at)).is_some_and(is_early)
        {
            return Err(format!("{} is sealed at {at}, and not all is folded", of.node));
        }
        if so_far > 1 {
            self.fold_all(leader, origin)?;
            self.propose(leader, Body::Sealed(of, at))?;
        }
        Ok(())
    }

    /// An origin in a node's base.
    fn origin(&self, at: usize, origin: usize) -> Option<Origin> {
        let mut origins = self.nodes[at].swept.range().meta().origins.iter();
        origins.find(|known| known.node == node(origin)).cloned()
    }

    /// `share` is in 192ths of the held deltas. 192 or more folds everything up to the frontier.
    fn fold(&mut self, leader: usize, origin: usize, share: usize) -> Checked {
        self.apply(leader, self.log.len())?;
        let Node { swept, held, .. } = &self.nodes[leader];
        let folded = swept.range().meta().origins.iter().find(|o| o.node == node(origin));
        let Some(from) = folded.map(|origin| origin.folded) else { return Ok(()) };
        let within =
            |delta: &&Arc<Delta>| delta.origin_ts > from && delta.origin_ts <= held[origin];
        let there: Vec<_> = self.streams[origin].iter().filter(within).collect();
        let deltas: Vec<_> = there.iter().take(there.len() * (share + 64) / 256).collect();
        let to = match deltas.last() {
            _ if deltas.len() == there.len() => held[origin],
            Some(last) => last.origin_ts,
            None => from,
        };
        if to <= from {
            return Ok(());
        }
        let deltas = deltas.iter().map(|delta| SegmentDelta::Whole(delta.encode())).collect();
        let segment = Segment { origin: node(origin), from, to, span: KeySpan::all(), deltas };
        self.propose(leader, write(vec![segment], vec![]))
    }

    fn fold_all(&mut self, leader: usize, origins: usize) -> Checked {
        for origin in (0..NODES).filter(|origin| origins == *origin || origins >= NODES) {
            self.sync(origin, leader, origin);
            self.fold(leader, origin, 192)?;
        }
        Ok(())
    }

    fn log_operation(
        &mut self,
        leader: usize,
        choice: u8,
        name: u8,
        seen: usize,
    ) -> Result<Operation, String> {
        self.apply(leader, self.log.len())?;
        let id = self.id(OperationKind::Log, 0);
        let (key, op) = self.op(OperationKind::Log, choice, name);
        let removed_ids = match self.view(seen % NODES, &key)? {
            Some(row) if seen < NODES => row.state().ids_removed_by(&id, &op),
            _ => Vec::new(),
        };
        let mut deps = Dependencies::default();
        deps.add_log(ELSEWHERE, Epoch(1), commit_ts(Timestamp(id.birth.0 - 3)));
        Ok(Operation {
            id,
            answered_below: 0,
            level: Level::Strict,
            key,
            op,
            removed_ids,
            must_fold: OriginTimestamps::default(),
            deps,
            extensions: vec![],
        })
    }

    fn sweep(&mut self, leader: usize, keys: usize, work: u8, stable: bool) -> Checked {
        self.apply(leader, self.log.len())?;
        let stable = if stable { self.stable() } else { OriginTimestamps::default() };
        let key = KEYS.get(keys).copied().map(key);
        let span = key.as_ref().map_or_else(KeySpan::all, KeySpan::of_key);
        let mut sweep = Sweep {
            span,
            keep_deletes_ms: 0,
            ids_from: None,
            work_max: work.max(1).into(),
            stable,
        };
        let mut kept = Remaining::default();
        loop {
            // Like a leader, plan the sweep first and then propose it.
            let now = self.tick();
            let look = |replica: &Replica, now, sweep: &Sweep| {
                reader(replica)?.plan_sweep(now, sweep).map_err(fault)
            };
            let plan = look(&self.nodes[leader].swept, now, &sweep)?;
            kept.join(plan.remaining());
            self.propose(leader, Body::Sweep(sweep.clone()))?;
            if self.rule == Rule::Right {
                let after = look(&self.nodes[leader].swept, now, &sweep)?;
                let narrower = Sweep { work_max: plan.changes() as u32, ..sweep.clone() };
                let left = look(&self.nodes[leader].swept, now, &narrower)?.changes();
                if plan.next().is_none() && after.changes() > 0 || left > plan.changes() {
                    return Err(format!("a sweep left rows that it could drop: {after:?}"));
                }
            }
            // Either one entry, or all of them.
            match plan.next().filter(|_| work == 0) {
                Some((key, birth)) => {
                    sweep.span = KeySpan::new(key.as_bytes(), None).expect("no end");
                    sweep.ids_from = *birth;
                }
                None => return Ok(()),
            }
        }
    }

    /// The stable timestamp of each stream.
    fn stable(&self) -> OriginTimestamps {
        let mut stable = OriginTimestamps::default();
        for origin in 0..NODES {
            let shown = self.nodes.iter().map(|node| node.held[origin]).min();
            stable.advance(node(origin), shown.unwrap_or_default());
        }
        stable
    }

    fn id(&mut self, kind: OperationKind, age_s: u64) -> OperationId {
        self.sequence += 1;
        OperationId {
            birth: Timestamp::from_ms(self.now_ms - (age_s * 1_000).min(LIFETIME_MS)),
            client: ClientId([self.sequence as u8 % 3; 16]),
            sequence: self.sequence,
            kind,
        }
    }

    fn op(&self, kind: OperationKind, choice: u8, name: u8) -> (Key, Op) {
        let value = || Bytes::from(self.sequence.to_string());
        let element = Bytes::from(vec![b'x' + name / 2]);
        let log = kind == OperationKind::Log;
        let op = match (self.value_type, choice % 8) {
            (ValueType::Counter, 0) if log => Op::Delete,
            (ValueType::Counter, 1) if log => Op::Reset,
            (ValueType::Counter, 2) if log => {
                Op::AddWithin { amount: 1, least: Some(0), most: Some(100) }
            }
            (ValueType::Counter, _) => Op::Add { amount: i64::from(choice) - 100 },
            (ValueType::Register, 5) if log => {
                Op::CompareAndSet { expected: Expected::Absent, new_value: Some(value()) }
            }
            (ValueType::Register | ValueType::Siblings, 0..=4) => Op::Put { value: value() },
            (ValueType::Set, 0..4) => Op::SetAdd { element },
            (ValueType::Set, 4..7) => Op::SetRemove { element },
            (ValueType::Map, 0..4) => Op::MapPut { field: element, value: value() },
            (ValueType::Map, 4..7) => Op::MapRemove { field: element },
            (ValueType::Flag, 0..4) => Op::Enable,
            (ValueType::Flag, _) => Op::Disable,
            (ValueType::Register | ValueType::Siblings | ValueType::Set | ValueType::Map, _) => {
                Op::Delete
            }
        };
        (key(KEYS[usize::from(name) % KEYS.len()]), op)
    }

    // ── Reading ─────────────────────────────────────────────────────────────────────────────────────

    fn overlay(&self, at: usize) -> Overlay {
        let Node { swept, held, .. } = &self.nodes[at];
        let mut overlay = Overlay::default();
        for origin in 0..NODES {
            let held = self.streams[origin].iter().filter(|delta| delta.origin_ts <= held[origin]);
            for delta in held {
                overlay.insert(Arc::clone(delta));
            }
        }
        overlay.prune(&swept.range().meta().origins);
        overlay
    }

    /// The row of a key as a node's causal readers see it.
    fn view(&self, at: usize, key: &Key) -> Result<Option<ValueRow>, String> {
        get(&self.nodes[at].plain, key, Some(&self.overlay(at)))
    }

    /// Both replicas of a node must give every reader the same values, with at least the same dependencies.
    fn check(&self, at: usize) -> Checked {
        let Node { swept, plain, .. } = &self.nodes[at];
        let overlay = self.overlay(at);
        for overlay in [None, Some(&overlay)] {
            let label = format!("the rows at n{at}");
            let (swept_rows, _) = scan(swept, overlay)?;
            let (plain_rows, _) = scan(plain, overlay)?;
            same(&label, swept_rows, plain_rows)?;
            for key in KEYS.map(key) {
                let one = get(swept, &key, overlay)?;
                let other = get(plain, &key, overlay)?;
                let shown = |row: &Option<ValueRow>| {
                    let exists = row.as_ref().filter(|row| row.exists());
                    exists.map(|row| (row.version, row.read(self.value_type)))
                };
                same(&label, shown(&one), shown(&other))?;
                self.check_deps(at, &one, &other)?;
            }
        }
        Ok(())
    }

    /// Pitfalls 16a and B14: a client that reads a deleted key, or a value written after the deletion,
    /// depends on the deletion and its dependencies, even if the tombstone was dropped.
    fn check_deps(&self, at: usize, swept: &Option<ValueRow>, plain: &Option<ValueRow>) -> Checked {
        let meta = self.nodes[at].swept.range().meta();
        let (mut commit_ts, mut deps) = match self.rule {
            Rule::WithoutGcMetadata => (CommitTimestamp::ZERO, Dependencies::default()),
            // These drop rows without the range's knowledge, which the reads must show.
            Rule::MinuteEarly | Rule::WithoutIdle | Rule::WithoutLastStamp => return Ok(()),
            Rule::Right => (meta.gc_commit_ts, meta.gc_deps.clone()),
        };
        if let Some(row) = swept {
            commit_ts = commit_ts.max(row.commit_ts);
            deps.join(&row.deps);
        }
        let Some(row) = plain else { return Ok(()) };
        if commit_ts < row.commit_ts {
            return Err(format!(
                "a reader at n{at} depends on {commit_ts}, which does not cover {}",
                row.commit_ts
            ));
        }
        if !self.covers(&row.deps, &deps) {
            return Err(format!(
                "a reader at n{at} depends on {deps:?}, which does not cover {:?}",
                row.deps
            ));
        }
        Ok(())
    }

    /// Whether the dependencies include everything in `wanted` that is not stable.
    fn covers(&self, wanted: &Dependencies, deps: &Dependencies) -> bool {
        let stable = self.stable();
        let has = |(node, origin_ts): &(NodeId, Timestamp)| {
            deps.seen.of(*node) >= *origin_ts || stable.of(*node) >= *origin_ts
        };
        wanted.seen.by_node.iter().all(has) && deps.log_highest() >= wanted.log_highest()
    }
}

fn node(at: usize) -> NodeId {
    NodeId(at as u32 + 1)
}

fn commit_ts(time: Timestamp) -> CommitTimestamp {
    CommitTimestamp { time, node: NodeId(1) }
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).expect("the tests' keys are keys")
}

fn write(segments: Vec<Segment>, operations: Vec<Operation>) -> Body {
    Body::Write(Write { segments, operations })
}

fn fault(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn same<T: PartialEq + std::fmt::Debug>(label: &str, swept: T, plain: T) -> Result<T, String> {
    if swept == plain {
        return Ok(swept);
    }
    Err(format!("{label}: {swept:?} where rows were dropped, and {plain:?} where none were"))
}

fn reader(replica: &Replica) -> Result<Reader<'_>, String> {
    replica.reader().map_err(fault)
}

fn get(
    replica: &Replica,
    key: &Key,
    overlay: Option<&Overlay>,
) -> Result<Option<ValueRow>, String> {
    let shown = overlay.map(|o| o.visible(&KeySpan::of_key(key), |_| Timestamp::MAX));
    reader(replica)?.with_deltas(shown.unwrap_or_default()).get(key).map_err(fault)
}

type Rows = Vec<(Key, WriteTime, Value)>;

fn scan(replica: &Replica, overlay: Option<&Overlay>) -> Result<(Rows, Dependencies), String> {
    let span = KeySpan::all();
    let shown = overlay.map(|o| o.visible(&span, |_| Timestamp::MAX)).unwrap_or_default();
    let request =
        ScanRequest { span, reverse: false, limit: 100, bytes_max: 10_000, keys_only: false };
    let page = reader(replica)?.with_deltas(shown).scan(&request).map_err(fault)?;
    let rows = page.rows.into_iter();
    let row = |row: latitude_range::ScanRow| {
        let key = Key::new(&row.key).expect("it is a key");
        (key, row.version, row.value.expect("the scan requested values"))
    };
    Ok((rows.map(row).collect(), page.deps))
}

/// Drops the rows that a replica with a wrong horizon would drop.
fn drop_wrongly(rule: Rule, replica: &mut Replica) -> Checked {
    let meta = replica.range().meta().clone();
    let mut folded: Vec<_> = meta.origins.iter().map(|origin| origin.folded).collect();
    folded.sort();
    if rule == Rule::WithoutIdle && !folded.is_empty() {
        folded.remove(0);
    }
    if rule != Rule::WithoutLastStamp {
        folded.push(meta.last_commit_ts.time);
    }
    let mut least = folded.into_iter().min().unwrap_or(Timestamp::MAX);
    if rule == Rule::MinuteEarly {
        least = least.plus_ms(60_000);
    }
    let can_drop = |time: Timestamp| least >= time.plus_ms(LIFETIME_MS);
    let lost = replica.lose(|kind, row| match kind {
        RowKind::Id(id) => can_drop(id.birth),
        RowKind::Change(_) => false,
        RowKind::Value => {
            ValueRow::decode(row).is_ok_and(|row| !row.exists() && can_drop(row.commit_ts.time))
        }
    });
    lost.map_err(fault)
}
