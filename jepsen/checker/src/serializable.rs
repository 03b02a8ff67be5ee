//! Checks that transactions are strictly serializable.
//!
//! Transactions read lists, and append unique elements to them. The longest list of a key shows the order of its
//! appends. That order, the reads and real time each require some transactions to precede others. The history is valid
//! if these requirements have no cycle.
//!
//! A scan reads every key of its span. It reads an absent key as an empty list, so it precedes that key's first append.
//!
//! Source: Kingsbury, Alvaro: *Elle: Inferring Isolation Anomalies from Experimental Observations* (VLDB 2020).

mod graph;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

use self::graph::Graph;
use crate::Problem;
use crate::problem::violation;

/// One attempt of a transaction, or a strict read of several keys.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Txn {
    /// Its client. Only violations show it.
    pub process: u64,
    /// When it began. All times are from one clock, in any unit.
    pub invoked: u64,
    /// When the reply arrived. It counts only after a commit.
    pub completed: u64,
    /// The outcome that the client received.
    pub end: End,
    /// Its reads and appends, in program order.
    pub steps: Vec<Access>,
}

/// The outcome that a client received.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// It took effect.
    Committed,
    /// It had no effect. Its reads may be inconsistent.
    Aborted,
    /// It may take effect at any later time.
    Unknown,
}

/// A read or a write of lists.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Access {
    /// A read.
    Read {
        /// The key.
        key: String,
        /// The whole list, with the transaction's own earlier appends.
        list: Vec<u64>,
    },
    /// An append.
    Append {
        /// The key.
        key: String,
        /// No other append to the key has it.
        element: u64,
    },
    /// A scan in a transaction.
    Scan(Scanned),
    /// A strict scan at one moment, outside a transaction. It is the only step of its [`Txn`].
    Snapshot(Scanned),
}

/// The result of a scan.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Scanned {
    /// The keys that it covers. If it has reached its limit, they end with the last returned key.
    pub span: Range<String>,
    /// The lists that exist, with the transaction's own earlier appends.
    pub lists: BTreeMap<String, Vec<u64>>,
}

/// A transfer between two accounts of a bank.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Transfer {
    /// The index of the account that pays.
    pub from: usize,
    /// The index of the account that receives.
    pub to: usize,
    /// The amount.
    pub amount: i64,
    /// The outcome that the client received.
    pub end: End,
}

/// The index of the transaction that appends each element to each key.
type Writers<'a> = BTreeMap<(&'a str, u64), usize>;

/// The appends to one key that have taken effect.
#[derive(Default)]
struct Order<'a> {
    /// The longest list that was read.
    list: &'a [u64],
    /// The transaction of each of its elements.
    writers: Vec<usize>,
    /// The transactions whose appends no read has seen. They follow the list in any order.
    unseen: Vec<usize>,
}

/// Checks a history of list appends. It should end with a read of all keys, or a lost append may pass.
pub fn check_appends(history: &[Txn]) -> Result<(), Problem> {
    if let Some(txn) = history.iter().find(|txn| txn.steps.iter().any(Access::leaves_span)) {
        return violation("a scan has a key outside its span", &[txn]);
    }
    check_order(history, Graph::of_real_time(history))
}

/// Adds the requirements of all appends and reads to a graph, and searches for a cycle.
fn check_order(history: &[Txn], mut graph: Graph) -> Result<(), Problem> {
    let writers = writers(history)?;
    let committed = committed(history, &writers)?;
    let orders = orders(history, &committed, &writers)?;
    for order in orders.values() {
        for (position, &writer) in order.writers.iter().enumerate() {
            for &next in order.appenders_after(position + 1) {
                graph.add(writer, next, "appends before");
            }
        }
    }
    for &index in &committed {
        add_reads(&mut graph, index, &history[index], &orders)?;
    }
    let Some(cycle) = graph.cycle() else { return Ok(()) };
    let line = |(index, reason): (usize, &str)| format!("  {:?}\n    {reason}\n", history[index]);
    let evidence = cycle.into_iter().map(line).collect::<String>() + "  the first one";
    Err(Problem::Violation { rule: "the transactions have no serial order", evidence })
}

/// Checks reads of all accounts of a bank at one moment. `last` was read after all transfers had ended.
pub fn check_bank(
    initial: &[i64],
    transfers: &[Transfer],
    snapshots: &[Vec<i64>],
    last: &[i64],
) -> Result<(), Problem> {
    let total: i64 = initial.iter().sum();
    for balances in snapshots.iter().map(Vec::as_slice).chain([last]) {
        if balances.len() != initial.len() || balances.iter().sum::<i64>() != total {
            return violation("the sum of a bank has changed", &[&initial, &balances]);
        }
        if balances.iter().any(|balance| *balance < 0) {
            return violation("a balance is negative", &[&balances]);
        }
    }
    let (mut least, mut most) = (initial.to_vec(), initial.to_vec());
    for &Transfer { from, to, amount, end } in transfers {
        for (account, change) in [(from, -amount), (to, amount)] {
            let (low, high) = match end {
                End::Committed => (change, change),
                End::Aborted => (0, 0),
                End::Unknown => (change.min(0), change.max(0)),
            };
            least[account] += low;
            most[account] += high;
        }
    }
    if (0..last.len()).any(|account| !(least[account]..=most[account]).contains(&last[account])) {
        let balances = format_args!("the balances are {last:?}, not from {least:?} to {most:?}");
        return violation("a transfer was lost or repeated", &[&balances]);
    }
    Ok(())
}

impl Access {
    fn scanned(&self) -> Option<&Scanned> {
        match self {
            Self::Scan(scanned) | Self::Snapshot(scanned) => Some(scanned),
            Self::Read { .. } | Self::Append { .. } => None,
        }
    }

    fn leaves_span(&self) -> bool {
        self.scanned().is_some_and(|scan| scan.lists.keys().any(|key| !scan.span.contains(key)))
    }

    /// The lists that the client has received.
    fn results(&self) -> impl Iterator<Item = (&str, &[u64])> {
        let single = if let Self::Read { key, list } = self { Some((key, list)) } else { None };
        let scanned = self.scanned().into_iter().flat_map(|scan| &scan.lists);
        single.into_iter().chain(scanned).map(|(key, list)| (key.as_str(), list.as_slice()))
    }

    /// The results, and an empty list for each of `keys` that a scan has covered but not returned.
    fn reads<'a, T>(&'a self, keys: &BTreeMap<&'a str, T>) -> BTreeMap<&'a str, &'a [u64]> {
        let mut reads: BTreeMap<_, _> = self.results().collect();
        if let Some(Scanned { span, .. }) = self.scanned().filter(|scan| !scan.span.is_empty()) {
            for (&key, _) in keys.range(span.start.as_str()..span.end.as_str()) {
                reads.entry(key).or_default();
            }
        }
        reads
    }
}

impl Txn {
    fn reads(&self) -> impl Iterator<Item = (&str, &[u64])> {
        self.steps.iter().flat_map(Access::results)
    }

    /// Its appends, as key and element.
    pub fn appends(&self) -> impl Iterator<Item = (&str, u64)> {
        self.steps.iter().filter_map(|access| match access {
            Access::Append { key, element } => Some((key.as_str(), *element)),
            Access::Read { .. } | Access::Scan(_) | Access::Snapshot(_) => None,
        })
    }
}

impl Order<'_> {
    /// The transactions that may have appended next to the list of this length.
    fn appenders_after(&self, len: usize) -> &[usize] {
        self.writers.get(len..=len).unwrap_or(&self.unseen)
    }
}

fn writers(history: &[Txn]) -> Result<Writers<'_>, Problem> {
    let mut writers = Writers::new();
    for (index, txn) in history.iter().enumerate() {
        if txn.appends().any(|append| writers.insert(append, index).is_some()) {
            return Err(Problem::Unexercised("two appends have the same element"));
        }
    }
    Ok(writers)
}

/// The transactions that were acknowledged, or whose append a committed one has read.
fn committed(history: &[Txn], writers: &Writers<'_>) -> Result<BTreeSet<usize>, Problem> {
    let mut pending: Vec<_> =
        (0..history.len()).filter(|index| history[*index].end == End::Committed).collect();
    let mut committed: BTreeSet<_> = pending.iter().copied().collect();
    while let Some(index) = pending.pop() {
        let reader = &history[index];
        for (key, list) in reader.reads() {
            for &element in list {
                let Some(&writer) = writers.get(&(key, element)) else {
                    return violation(
                        "a read has an element that was never appended",
                        &[&element, reader],
                    );
                };
                if history[writer].end == End::Aborted {
                    return violation("a read has an aborted append", &[&history[writer], reader]);
                }
                if committed.insert(writer) {
                    pending.push(writer);
                }
            }
        }
    }
    Ok(committed)
}

fn orders<'a>(
    history: &'a [Txn],
    committed: &BTreeSet<usize>,
    writers: &Writers<'a>,
) -> Result<BTreeMap<&'a str, Order<'a>>, Problem> {
    let mut orders: BTreeMap<&str, Order<'_>> = BTreeMap::new();
    for reader in committed.iter().map(|index| &history[*index]) {
        for (key, list) in reader.reads() {
            let order = orders.entry(key).or_default();
            if list.starts_with(order.list) {
                order.list = list;
            } else if !order.list.starts_with(list) {
                return violation(
                    "two reads disagree on the order of appends",
                    &[&(key, order.list), reader],
                );
            }
        }
    }
    let mut positions = BTreeMap::new();
    for (&key, order) in &mut orders {
        for (position, &element) in order.list.iter().enumerate() {
            if positions.insert((key, element), position).is_some() {
                return violation("an append took effect twice", &[&(key, order.list)]);
            }
            order.writers.push(writers[&(key, element)]);
        }
    }
    for &index in committed {
        let mut previous = BTreeMap::new();
        for (key, element) in history[index].appends() {
            let position = positions.get(&(key, element)).copied().unwrap_or(usize::MAX);
            if previous.insert(key, position) > Some(position) {
                return violation("a transaction's appends are out of order", &[&history[index]]);
            }
            if position == usize::MAX {
                orders.entry(key).or_default().unseen.push(index);
            }
        }
    }
    Ok(orders)
}

/// Places a transaction after the last append that it has read from another one, and before the next.
fn add_reads(
    graph: &mut Graph,
    index: usize,
    txn: &Txn,
    orders: &BTreeMap<&str, Order<'_>>,
) -> Result<(), Problem> {
    let mut own: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for access in &txn.steps {
        if let Access::Append { key, element } = access {
            own.entry(key).or_default().push(*element);
        }
        for (key, list) in access.reads(orders) {
            let order = &orders[key];
            let before = list.strip_suffix(own.entry(key).or_default().as_slice());
            let seen = before.map(|before| &order.writers[..before.len()]);
            let Some(seen) = seen.filter(|seen| !seen.contains(&index)) else {
                return violation("a read disagrees with its transaction's appends", &[txn]);
            };
            if let Some(&writer) = seen.last() {
                graph.add(writer, index, "is read by");
            }
            for &next in order.appenders_after(seen.len()) {
                graph.add(index, next, "misses an append of");
            }
        }
    }
    Ok(())
}
