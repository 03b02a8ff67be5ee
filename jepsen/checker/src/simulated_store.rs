//! A correct simulated store of registers, for tests. It has several replicas, a log, and clients at all
//! levels.
//!
//! ```text
//!   replica 0   log up to 4, own local writes, those of replica 1 up to 2     a replica applies a local write
//!   replica 1   log up to 7, own local writes, those of replica 0 up to 5     once it has the write's past
//!   base        the log, and the local writes folded into it                  the latest timestamp wins
//! ```
//!
//! `weak_percent` makes the store faulty: some operations ignore their session, and some writes ignore their
//! past.

use std::collections::BTreeMap;
use std::io;

use crate::history::{Extras, MicroOp, Operation, Value, Version};
use crate::rng::Rng;
use crate::{Level, Recorder};

/// The parameters of a simulated run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) clients: usize,
    pub(crate) operations: usize,
    pub(crate) keys: usize,
    pub(crate) replicas: usize,
    /// The micro-operations to choose from.
    pub(crate) mix: &'static [&'static str],
    /// The levels to choose from.
    pub(crate) levels: &'static [Level],
    /// The percentage of operations that end indeterminate or fail.
    pub(crate) failure_percent: usize,
    /// The percentage of operations with another client's token.
    pub(crate) token_percent: usize,
    /// The percentage of operations that ignore their guarantees.
    pub(crate) weak_percent: usize,
    /// The percentage of replies that include the version.
    pub(crate) version_percent: usize,
    /// Whether every replica reads every key at the end, in a session of its own.
    pub(crate) final_reads: bool,
}

pub(crate) const CAUSAL: &[Level] = &[Level::Causal];
pub(crate) const MIXED: &[Level] =
    &[Level::Strict, Level::Sequential, Level::Causal, Level::Causal, Level::Eventual];

/// A time, and the node that assigned it.
type CommitTimestamp = [u64; 2];

/// A write, as replicas send it to each other.
#[derive(Clone, Debug)]
struct Write {
    key: usize,
    value: Option<i64>,
    stamp: CommitTimestamp,
    /// For each origin, the number of its writes that the writer's session had seen. The last origin is the
    /// log.
    past: Vec<usize>,
}

type Cells = BTreeMap<usize, (usize, usize, CommitTimestamp)>;

/// The state of a client's session.
#[derive(Clone, Debug)]
struct Session {
    seen: Vec<usize>,
    time: u64,
    /// How much of each stream must be folded to include the local writes that the session has made or read.
    own: Vec<usize>,
}

impl Session {
    fn join(&mut self, other: &Self) {
        let join = |mine: &mut [usize], more: &[usize]| {
            mine.iter_mut().zip(more).for_each(|(mine, more)| *mine = *more.max(mine));
        };
        join(&mut self.seen, &other.seen);
        join(&mut self.own, &other.own);
        self.time = self.time.max(other.time);
    }
}

struct Client {
    process: u64,
    session: Session,
    replica: usize,
    open: Option<(MicroOp, Level)>,
}

struct Store {
    /// The writes of each origin; the last one is the log.
    streams: Vec<Vec<Write>>,
    /// For each replica, how much of each stream it has, and its content.
    replicas: Vec<(Vec<usize>, Cells)>,
    base: Cells,
    /// How much of each stream is certainly folded; more may be.
    folded: Vec<usize>,
}

impl Store {
    fn new(workload: Workload) -> Self {
        let origins = workload.replicas + 1;
        Self {
            streams: vec![Vec::new(); origins],
            replicas: vec![(vec![0; origins], Cells::new()); workload.replicas],
            base: Cells::new(),
            folded: vec![0; origins],
        }
    }

    fn put(cells: &mut Cells, write: &Write, origin: usize, at: usize) {
        let held = cells.get(&write.key).map_or([0, 0], |&(.., stamp)| stamp);
        if write.stamp > held {
            cells.insert(write.key, (origin, at, write.stamp));
        }
    }

    fn write(&self, cells: &Cells, key: usize) -> Option<(usize, usize, &Write)> {
        let &(origin, at, _) = cells.get(&key)?;
        Some((origin, at, &self.streams[origin][at]))
    }

    /// Delivers an origin's next write to a replica, if the replica has the write's dependencies or `blind`
    /// is set.
    fn deliver(&mut self, replica: usize, origin: usize, blind: bool) -> bool {
        let (have, cells) = &mut self.replicas[replica];
        let at = have[origin];
        let Some(write) = self.streams[origin].get(at) else { return false };
        if !blind && write.past.iter().zip(have.iter()).any(|(need, have)| need > have) {
            return false;
        }
        Self::put(cells, write, origin, at);
        have[origin] += 1;
        true
    }

    /// Delivers writes until a replica has everything in `seen`.
    fn catch_up(&mut self, replica: usize, seen: &[usize]) {
        while (0..seen.len()).any(|origin| {
            self.replicas[replica].0[origin] < seen[origin] && {
                let moved = (0..seen.len()).any(|origin| self.deliver(replica, origin, false));
                assert!(moved, "the dependencies of a seen write can be delivered");
                true
            }
        }) {}
    }

    fn take(&mut self, origin: usize, write: Write) -> usize {
        self.streams[origin].push(write);
        self.streams[origin].len() - 1
    }

    fn fold(&mut self, origin: usize, at: usize) {
        Self::put(&mut self.base, &self.streams[origin][at], origin, at);
    }

    fn fold_all(&mut self, own: &[usize]) {
        for (origin, &upto) in own.iter().enumerate() {
            for at in self.folded[origin]..upto {
                self.fold(origin, at);
            }
            self.folded[origin] = self.folded[origin].max(upto);
        }
    }
}

/// Runs clients against the store.
pub(crate) fn simulate(seed: u64, workload: Workload) -> Vec<Operation> {
    let mut rng = Rng(seed);
    let recorder = Recorder::new(io::sink());
    let mut store = Store::new(workload);
    let origins = workload.replicas + 1;
    let fresh = || Session { seen: vec![0; origins], own: vec![0; origins], time: 0 };
    let mut clients: Vec<Client> = (0..workload.clients)
        .map(|at| Client {
            process: recorder.process(),
            session: fresh(),
            replica: at % workload.replicas,
            open: None,
        })
        .collect();
    let mut late: Vec<(MicroOp, Level, Session, usize)> = Vec::new();
    let (mut invoked, mut time, mut value) = (0, 0, 0);
    while invoked < workload.operations || clients.iter().any(|client| client.open.is_some()) {
        time += 1;
        let (replica, origin) = (rng.below(workload.replicas), rng.below(origins));
        let blind = rng.percent(workload.weak_percent / 2);
        store.deliver(replica, origin, blind);
        if rng.percent(20) && origin < workload.replicas && !store.streams[origin].is_empty() {
            let at = rng.below(store.streams[origin].len());
            store.fold(origin, at);
        }
        if !late.is_empty() && rng.percent(15) {
            let (op, level, mut session, replica) = late.swap_remove(rng.below(late.len()));
            perform(&mut store, &op, level, &mut session, replica);
        }
        let chosen = rng.below(workload.clients);
        let other = &clients[rng.below(workload.clients)];
        let (token, handed) = (other.process, other.session.clone());
        let client = &mut clients[chosen];
        let process = client.process;
        let Some((op, level)) = client.open.take() else {
            if invoked < workload.operations {
                invoked += 1;
                let level = workload.levels[rng.below(workload.levels.len())];
                let mut extras = Extras { level: Some(level.to_string()), ..Extras::default() };
                if token != process && rng.percent(workload.token_percent) {
                    extras.token_from = Some(token);
                    client.session.join(&handed);
                }
                if rng.percent(10) {
                    client.replica = rng.below(workload.replicas);
                }
                value += 1;
                let op = draw(&mut rng, workload, &store, value);
                recorder.invoke(process, time, vec![op.clone()], extras).unwrap();
                client.open = Some((op, level));
            }
            continue;
        };
        if rng.percent(workload.weak_percent) {
            client.session = fresh();
            client.replica = rng.below(workload.replicas);
        }
        if rng.percent(workload.failure_percent) {
            if rng.percent(50) {
                recorder.fail(process, time, Extras::default()).unwrap();
                continue;
            }
            let (session, replica) = (client.session.clone(), client.replica);
            match op {
                MicroOp::Read { .. } => {}
                op if rng.percent(50) => {
                    drop(perform(&mut store, &op, level, &mut session.clone(), replica));
                }
                op => late.push((op, level, session, replica)),
            }
            client.process = recorder.info(process, time, Extras::default()).unwrap();
            client.session = fresh();
            continue;
        }
        let (answer, stamp) = perform(&mut store, &op, level, &mut client.session, client.replica);
        let shown = stamp.filter(|_| rng.percent(workload.version_percent));
        let version = shown.map(|stamp| Version(stamp.to_vec()));
        let extras = Extras { version, ..Extras::default() };
        match answer {
            Some(answer) => recorder.ok(process, time, vec![answer], extras).unwrap(),
            None => recorder.mismatch(process, time, extras).unwrap(),
        };
    }
    if workload.final_reads {
        let everything: Vec<usize> = store.streams.iter().map(Vec::len).collect();
        for replica in 0..workload.replicas {
            store.catch_up(replica, &everything);
            let process = recorder.process();
            for key in 0..workload.keys {
                let op = MicroOp::Read { key: name(key), value: Value::Absent };
                let extras = Extras {
                    level: Some(Level::Eventual.to_string()),
                    node: Some(format!("n{replica}")),
                    is_final: true,
                    ..Extras::default()
                };
                recorder.invoke(process, time, vec![op.clone()], extras).unwrap();
                let mut session = fresh();
                let (answer, _) = perform(&mut store, &op, Level::Eventual, &mut session, replica);
                let answer = answer.expect("a read never mismatches");
                recorder.ok(process, time, vec![answer], Extras::default()).unwrap();
            }
        }
    }
    recorder.history().operations()
}

fn name(key: usize) -> String {
    format!("k{key}")
}

/// Executes an operation. Returns its reply (`None` for a mismatch), and the commit timestamp of the write
/// that it read or made.
fn perform(
    store: &mut Store,
    op: &MicroOp,
    level: Level,
    session: &mut Session,
    replica: usize,
) -> (Option<MicroOp>, Option<CommitTimestamp>) {
    let key: usize = op.key()[1..].parse().expect("keys have numbers");
    let conditional = matches!(op, MicroOp::CompareAndSet { .. } | MicroOp::PutIfAbsent { .. });
    let log = level.is_log() || conditional;
    let log_origin = store.streams.len() - 1;
    if conditional || level == Level::Strict {
        store.fold_all(&session.seen);
    } else if log {
        store.fold_all(&session.own);
    } else if level == Level::Causal {
        let seen = session.seen.clone();
        store.catch_up(replica, &seen);
    }
    let cells = if log { &store.base } else { &store.replicas[replica].1 };
    let held = store.write(cells, key);
    let held_value = held.and_then(|(.., write)| write.value);
    let held_stamp = held.map(|(.., write)| write.stamp);
    let looks = conditional || matches!(op, MicroOp::Read { .. });
    if looks
        && (log || level == Level::Causal)
        && let Some((origin, at, write)) = held
    {
        let (past, stamp) = (write.past.clone(), write.stamp);
        let seen = &mut session.seen;
        seen.iter_mut().zip(&past).for_each(|(mine, more)| *mine = *more.max(mine));
        seen[origin] = seen[origin].max(at + 1);
        session.own[origin] = session.own[origin].max(at + 1);
        session.time = session.time.max(stamp[0]);
    }
    let value = match op {
        MicroOp::Read { key, .. } => {
            let value = held_value.map_or(Value::Absent, Value::Integer);
            return (Some(MicroOp::Read { key: key.clone(), value }), held_stamp);
        }
        MicroOp::Write { value, .. } => Some(*value),
        MicroOp::Delete { .. } => None,
        MicroOp::CompareAndSet { from, to, .. } if *from == held_value => Some(*to),
        MicroOp::PutIfAbsent { value, .. } if held_value.is_none() => Some(*value),
        _ => return (None, held_stamp),
    };
    let origin = if log { log_origin } else { replica };
    // A commit timestamp is above the session's past. In the log, it is also above the key's timestamp in the
    // base.
    let above = if log { held_stamp.map_or(0, |stamp| stamp[0]) } else { 0 };
    let last = store.streams[origin].last().map_or(0, |write| write.stamp[0]);
    let stamp = [session.time.max(above).max(last) + 1, origin as u64 + 1];
    let past = match level {
        Level::Eventual if !log => vec![0; session.seen.len()],
        _ => session.seen.clone(),
    };
    let at = store.take(origin, Write { key, value, stamp, past });
    if log {
        store.fold(origin, at);
    } else {
        session.own[origin] = at + 1;
        let everything = store.streams[origin].len();
        // The origin applies its own write immediately, even if it lacks other writes.
        while store.replicas[replica].0[origin] < everything {
            store.deliver(replica, origin, true);
        }
    }
    session.time = stamp[0];
    session.seen[origin] = session.seen[origin].max(at + 1);
    (Some(op.clone()), Some(stamp))
}

fn draw(rng: &mut Rng, workload: Workload, store: &Store, value: i64) -> MicroOp {
    let at = rng.below(workload.keys);
    let key = name(at);
    match workload.mix[rng.below(workload.mix.len())] {
        "r" => MicroOp::Read { key, value: Value::Absent },
        "w" => MicroOp::Write { key, value },
        "pia" => MicroOp::PutIfAbsent { key, value },
        "d" => MicroOp::Delete { key },
        _ => {
            let from = store.write(&store.base, at).and_then(|(.., write)| write.value);
            MicroOp::CompareAndSet { key, from, to: value }
        }
    }
}
