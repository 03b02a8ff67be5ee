//! The workloads: the type of their keys, the levels of their operations, and the choice of the next operation.

use clap::ValueEnum;
use latitude_checker::causes::Shape;
use latitude_checker::history::{MicroOp, Value};
use latitude_checker::removes;
use latitude_client::{Level, wire};
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{Rng, RngExt};

use super::features::LIVES_KEYSPACES;
use crate::bank;

/// The operations that the clients run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Workload {
    /// Read, write, delete and compare-and-set registers, at levels strict and sequential
    Register,
    /// Append to lists with compare-and-set, at levels strict and sequential
    Append,
    /// Read and write registers at all four levels, on the same keys
    Mixed,
    /// Read and write registers at level causal; sessions move between regions
    Causal,
    /// Add to counters at all four levels
    Counter,
    /// Add to counters that must stay within bounds
    Bounded,
    /// Add and remove elements of sets at all four levels
    Set,
    /// Put and remove fields of maps at all four levels
    Map,
    /// Turn flags on and off at all four levels
    Flag,
    /// Write values that replace the siblings last read, at all four levels
    Siblings,
    /// Transfer money between the accounts in one key with compare-and-set, at levels strict and sequential
    Bank,
    /// Check that many readers of a few keys agree on the order of writes, at levels strict and sequential
    LongFork,
    /// Write keys, then delete them permanently, at all four levels
    Deletes,
    /// Keep writing new keys at all four levels, so that no later write hides a lost one
    Durability,
    /// Write registers, sets, maps and counters with a TTL, and read them until they are gone, at all four levels
    Expiry,
    /// Compete for locks; some holders are cut off from the cluster
    Locks,
    /// Put, delete and expire registers at all four levels, while watchers follow them
    Watch,
    /// Transfer money between keys with transactions, and read several keys at one moment
    Transfers,
    /// Read and append to lists with transactions over several ranges, beside causal writers
    TxnAppend,
    /// Transfer money between counters in several ranges, beside causal writers
    TxnBank,
    /// Write chains of dependent steps from changing regions, and read them on every causal path
    Causes,
    /// Add and remove the same few elements again and again, and send late copies of these requests to any node
    Removes,
}

/// The behaviour of a process: its levels, and the sessions that it continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Behaviour {
    /// Uses all levels of the workload, and resumes sessions that other processes released in any region.
    Roaming,
    /// Uses only local levels and its own sessions. It abandons a session that is stuck: a value from the log
    /// may have dependencies that the region lacks, and a session that has read it waits for them (contract
    /// 1.1).
    Local,
    /// Like [`Local`](Self::Local), but reads only at level eventual, which adds no dependencies. A
    /// partitioned region can serve all its operations.
    LocalEventualReads,
}

/// The length at which a list, a set or a map is full.
const LIST_MAX: usize = 50;
/// The average number of operations on a flag before its key is replaced.
const OPERATIONS_PER_FLAG: u32 = 60;

/// The bounds of a counter in [`Workload::Bounded`].
const BOUNDS: (i64, i64) = (0, 100);

impl Workload {
    /// The name of the workload and of its keyspace.
    pub fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Append => "append",
            Self::Mixed => "mixed",
            Self::Causal => "causal",
            Self::Counter => "counter",
            Self::Bounded => "bounded",
            Self::Set => "set",
            Self::Map => "map",
            Self::Flag => "flag",
            Self::Siblings => "siblings",
            Self::Bank => "bank",
            Self::LongFork => "long-fork",
            Self::Deletes => "deletes",
            Self::Durability => "durability",
            Self::Expiry => "expiry",
            Self::Locks => "locks",
            Self::Watch => "watch",
            Self::Transfers => "transfers",
            Self::TxnAppend => "txn-append",
            Self::TxnBank => "txn-bank",
            Self::Causes => "causes",
            Self::Removes => "removes",
        }
    }

    /// The keyspace's type.
    pub fn value_type(self) -> wire::ValueType {
        match self {
            Self::Register
            | Self::Append
            | Self::Bank
            | Self::LongFork
            | Self::Deletes
            | Self::Durability
            | Self::Expiry
            | Self::Locks
            | Self::Watch
            | Self::Transfers
            | Self::TxnAppend
            | Self::Causes
            | Self::Mixed
            | Self::Causal => wire::ValueType::Register,
            Self::Counter | Self::Bounded | Self::TxnBank => wire::ValueType::Counter,
            Self::Set | Self::Removes => wire::ValueType::Set,
            Self::Map => wire::ValueType::Map,
            Self::Flag => wire::ValueType::Flag,
            Self::Siblings => wire::ValueType::Siblings,
        }
    }

    /// The names and types of all its keyspaces.
    pub fn keyspaces(self) -> Vec<(&'static str, wire::ValueType)> {
        match self {
            Self::Causes => Shape::ALL.map(keyspace_of).into(),
            Self::Expiry => {
                [(self.name(), self.value_type())].into_iter().chain(LIVES_KEYSPACES).collect()
            }
            Self::Removes => removes::Shape::ALL.map(keyspace_of_round).into(),
            _ => vec![(self.name(), self.value_type())],
        }
    }

    /// Whether every operation goes through the log.
    pub fn is_log(self) -> bool {
        matches!(
            self,
            Self::Register
                | Self::Append
                | Self::Bank
                | Self::LongFork
                | Self::Locks
                | Self::Transfers
        )
    }

    /// Whether it has its own clients, because single reads and writes cannot express its operations.
    pub fn is_feature(self) -> bool {
        matches!(
            self,
            Self::Expiry
                | Self::Locks
                | Self::Watch
                | Self::Transfers
                | Self::Causes
                | Self::Removes
        ) || self.spans_ranges()
    }

    /// Whether it runs transactions over several ranges.
    pub(super) fn spans_ranges(self) -> bool {
        matches!(self, Self::TxnAppend | Self::TxnBank)
    }

    /// The levels of its operations.
    pub fn levels(self) -> &'static [Level] {
        match self {
            _ if self.is_log() => &[Level::Strict, Level::Sequential],
            Self::Causal => &[Level::Causal],
            Self::Removes => &[Level::Causal, Level::Eventual],
            Self::Causes => &[Level::Strict, Level::Sequential, Level::Causal],
            _ => &[Level::Strict, Level::Sequential, Level::Causal, Level::Eventual],
        }
    }

    /// The number of keys.
    pub(super) fn keys(self) -> usize {
        match self.value_type() {
            _ if matches!(self, Self::Bank | Self::LongFork) => 5,
            wire::ValueType::Register => 40,
            _ => 4,
        }
    }

    /// The default number of clients.
    pub fn clients(self) -> usize {
        match self.value_type() {
            wire::ValueType::Register if !self.is_feature() => 12,
            _ => 6,
        }
    }

    /// The behaviour of a process. Processes are assigned to regions round-robin, so each region gets every
    /// behaviour.
    pub(super) fn behaviour(self, process: usize) -> Behaviour {
        match (self, process % 12) {
            _ if self.is_log() => Behaviour::Roaming,
            (Self::Causal, _) | (_, 3..9) => Behaviour::Roaming,
            (_, 0..3) => Behaviour::Local,
            (_, 9..) => Behaviour::LocalEventualReads,
        }
    }

    /// The level of the next operation.
    pub(super) fn level(self, behaviour: Behaviour, random: &mut impl Rng) -> Level {
        let levels = match behaviour {
            Behaviour::Roaming => self.levels(),
            Behaviour::Local | Behaviour::LocalEventualReads => {
                &[Level::Causal, Level::Causal, Level::Eventual]
            }
        };
        *levels.choose(random).unwrap_or(&Level::Strict)
    }

    /// Whether a key is full after an operation, and must be replaced by a new key. `seen` is its value.
    pub(super) fn fills(self, seen: &Value, is_deleted: bool, random: &mut impl Rng) -> bool {
        match (self, seen) {
            (Self::Deletes, _) => is_deleted,
            (Self::Durability, Value::Integer(_)) => true,
            // With fewer operations on a key, the checker can determine its final state more precisely.
            (Self::Flag, _) => random.random_ratio(1, OPERATIONS_PER_FLAG),
            (_, Value::List(list)) => list.len() >= LIST_MAX,
            _ => false,
        }
    }

    /// Chooses the next operation on a key, among those that `level` allows. `number` is a new unique value.
    /// `seen` is the last value that the process saw.
    pub(super) fn next(
        self,
        key: &str,
        number: i64,
        seen: &Value,
        level: Level,
        random: &mut SmallRng,
    ) -> MicroOp {
        let key = || key.to_owned();
        let is_log = matches!(level, Level::Strict | Level::Sequential);
        match (self, random.random_range(0..100), seen) {
            (_, 0..45, _) => MicroOp::Read { key: key(), value: Value::Absent },
            // The clients of single nodes only read here: the checks must know every write.
            (
                Self::Expiry
                | Self::Locks
                | Self::Watch
                | Self::Transfers
                | Self::TxnAppend
                | Self::TxnBank
                | Self::Causes
                | Self::Removes,
                ..,
            ) => MicroOp::Read { key: key(), value: Value::Absent },
            (Self::Bank, _, Value::Integer(from)) => MicroOp::CompareAndSet {
                key: key(),
                from: Some(*from),
                to: bank::transfer(*from, number, random),
            },
            (Self::Bank, 90.., _) => MicroOp::PutIfAbsent { key: key(), value: bank::open(number) },
            (Self::Deletes, 70.., Value::Integer(_)) => MicroOp::Delete { key: key() },
            (Self::LongFork | Self::Deletes | Self::Durability, 85.., _) => {
                MicroOp::Write { key: key(), value: number }
            }
            (Self::Bank | Self::LongFork | Self::Deletes | Self::Durability, ..) => {
                MicroOp::Read { key: key(), value: Value::Absent }
            }
            // Prefer a read: an append's condition rarely holds if the process does not know the list.
            (Self::Append, 45..80, Value::Absent) => {
                MicroOp::Read { key: key(), value: Value::Absent }
            }
            (Self::Append, ..) => MicroOp::Append { key: key(), value: number },
            (Self::Counter, 45..95, _) => MicroOp::Add { key: key(), amount: number % 9 + 1 },
            (Self::Counter, ..) => MicroOp::Add { key: key(), amount: -(number % 5) - 1 },
            (Self::Bounded, drawn, _) => {
                let amount = if drawn % 2 == 0 { number % 9 + 1 } else { -(number % 9) - 1 };
                let (low, high) = BOUNDS;
                MicroOp::BoundedAdd { key: key(), amount, low, high }
            }
            (Self::Set | Self::Map, 45..80, _) => MicroOp::Add { key: key(), amount: number },
            (Self::Set | Self::Map, _, Value::List(list)) if !list.is_empty() => {
                let element = *list.choose(random).unwrap_or(&list[0]);
                MicroOp::Remove { key: key(), element }
            }
            (Self::Set | Self::Map, ..) => MicroOp::Read { key: key(), value: Value::Absent },
            (Self::Flag, 45..75, _) => MicroOp::Enable { key: key() },
            (Self::Flag, ..) => MicroOp::Disable { key: key() },
            (Self::Siblings, 60.., Value::List(read)) if !read.is_empty() => {
                MicroOp::Replace { key: key(), read: read.clone(), value: number }
            }
            // A write without a context adds one more sibling.
            (Self::Siblings, 45..55, _) => MicroOp::Add { key: key(), amount: number },
            (Self::Siblings, ..) => MicroOp::Read { key: key(), value: Value::Absent },
            (_, 45..66, _) => MicroOp::Write { key: key(), value: number },
            (_, 66..84, Value::Integer(from)) if is_log => {
                MicroOp::CompareAndSet { key: key(), from: Some(*from), to: number }
            }
            // A read does not identify the delete that it observed, which the checks of `Mixed` and `Causal`
            // would need.
            (Self::Register, 90.., _) if may_delete(&key()) => MicroOp::Delete { key: key() },
            (_, 66..95, _) if is_log => MicroOp::PutIfAbsent { key: key(), value: number },
            (Self::Register | Self::Mixed | Self::Causal, ..) => {
                MicroOp::Write { key: key(), value: number }
            }
        }
    }
}

/// Selects half of the keys. The check of one order may skip a key with an unknown delete, and needs the other half.
fn may_delete(key: &str) -> bool {
    key.ends_with(['0', '1', '2', '3', '4'])
}

/// The keyspace in which [`Workload::Causes`] has the chains of a shape.
pub(super) fn keyspace_of(shape: Shape) -> (&'static str, wire::ValueType) {
    match shape {
        Shape::Registers => (Workload::Causes.name(), wire::ValueType::Register),
        Shape::Set => ("causes-set", wire::ValueType::Set),
        Shape::Map => ("causes-map", wire::ValueType::Map),
        Shape::Counter => ("causes-counter", wire::ValueType::Counter),
    }
}

/// The keyspace in which [`Workload::Removes`] has the rounds of a shape.
pub(super) fn keyspace_of_round(shape: removes::Shape) -> (&'static str, wire::ValueType) {
    match shape {
        removes::Shape::Set => (Workload::Removes.name(), wire::ValueType::Set),
        removes::Shape::Map => ("removes-map", wire::ValueType::Map),
        removes::Shape::Flag => ("removes-flag", wire::ValueType::Flag),
    }
}

impl std::fmt::Display for Workload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;
    use crate::load::keys::Keys;

    #[test]
    fn half_of_the_registers_are_never_deleted() {
        let (workload, mut random) = (Workload::Register, SmallRng::seed_from_u64(1));
        let mut keys = Keys::new(workload.keys()).all();
        keys.retain(|key| {
            (0..500).all(|number| {
                let next = workload.next(key, number, &Value::Absent, Level::Strict, &mut random);
                !matches!(next, MicroOp::Delete { .. })
            })
        });
        assert_eq!(2 * keys.len(), workload.keys());
    }
}
