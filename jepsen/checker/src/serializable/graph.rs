//! The graph of transactions that must precede others.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{End, Txn};

/// A node, and the reason why it precedes another one.
type Edge = (usize, &'static str);

/// The first nodes are the transactions. The others are the moments of their replies, so that real time needs only a
/// linear number of edges.
pub(super) struct Graph {
    transactions: usize,
    predecessors: Vec<Vec<Edge>>,
}

impl Graph {
    /// Each acknowledged transaction precedes all that began later.
    pub(super) fn of_real_time(history: &[Txn]) -> Self {
        let transactions = history.len();
        let acknowledged = history.iter().enumerate().filter(|(_, txn)| txn.end == End::Committed);
        let mut replies: Vec<_> = acknowledged.map(|(index, txn)| (txn.completed, index)).collect();
        replies.sort_unstable();
        // Moment k follows the first k replies.
        let predecessors = vec![Vec::new(); transactions + replies.len() + 1];
        let mut graph = Self { transactions, predecessors };
        for (moment, (_, index)) in (transactions..).zip(&replies) {
            graph.add(*index, moment + 1, "ends before the start of");
            graph.add(moment, moment + 1, "");
        }
        for (index, txn) in history.iter().enumerate() {
            let earlier = replies.partition_point(|(completed, _)| *completed < txn.invoked);
            graph.add(transactions + earlier, index, "");
        }
        graph
    }

    pub(super) fn add(&mut self, earlier: usize, later: usize, reason: &'static str) {
        if earlier != later {
            self.predecessors[later].push((earlier, reason));
        }
    }

    /// The transactions of a short cycle, each with the reason why it precedes the next.
    pub(super) fn cycle(&self) -> Option<Vec<Edge>> {
        let start = self.node_on_cycle()?;
        let (mut towards_start, mut queue) = (BTreeMap::new(), VecDeque::from([start]));
        while let Some(node) = queue.pop_front() {
            for &(earlier, reason) in &self.predecessors[node] {
                towards_start.entry(earlier).or_insert_with(|| {
                    queue.push_back(earlier);
                    (node, reason)
                });
            }
        }
        let (mut cycle, mut node) = (Vec::new(), start);
        loop {
            let (next, reason) = towards_start[&node];
            cycle.extend((node < self.transactions).then_some((node, reason)));
            if next == start {
                return Some(cycle);
            }
            node = next;
        }
    }

    /// Searches depth first, with a stack of its own, because paths are as long as the history.
    fn node_on_cycle(&self) -> Option<usize> {
        let mut unvisited: Vec<_> = self.predecessors.iter().map(|edges| edges.iter()).collect();
        for root in 0..unvisited.len() {
            let (mut path, mut on_path) = (vec![root], BTreeSet::from([root]));
            while let Some(&node) = path.last() {
                match unvisited[node].next() {
                    Some(&(earlier, _)) if !on_path.insert(earlier) => return Some(earlier),
                    Some(&(earlier, _)) => path.push(earlier),
                    None => {
                        on_path.remove(&node);
                        path.pop();
                    }
                }
            }
        }
        None
    }
}
