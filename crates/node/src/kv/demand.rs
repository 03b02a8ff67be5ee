//! Decides which local writes a strict or sequential request must see (contract 1.2).
//!
//! | local writes to its keys | needed by | if no reachable replica has them |
//! | --- | --- | --- |
//! | made or read by its session | every request | it fails |
//! | acknowledged by [the receiving node](super::own_writes) | strict reads and conditions | it fails |
//! | causes of all that its session has seen | strict reads and conditions | it goes without them |
//! | all that its session may have seen | removes | it fails |
//!
//! [`folds`](super::folds) waits for them.

use latitude_consistency::{Caller, Token};
use latitude_probe::InjectedBug;
use latitude_range::{Condition, Op, Returns};
use latitude_types::{Key, KeySpan, Level, NodeId, OperationId, OriginTimestamps, Timestamp};
use tokio::time::Instant;

use super::request::{Operation, Request};
use super::serve::Serving;
use crate::streams;

/// The local writes that one request must see.
pub(super) struct Demand<'a> {
    request: &'a Request,
    began: Instant,
    /// `None` also if the request needs nothing for its session.
    session: Option<&'a Token>,
    sees_causes: bool,
    /// Whether it is for the keys that its call has read, instead of the others.
    is_for_read_keys: bool,
    /// Further writes, beyond those of the session.
    pub(super) writes: OriginTimestamps,
    /// Further causes, beyond those of the session.
    pub(super) causes: OriginTimestamps,
    pub(super) stable_to: Timestamp,
}

impl Request {
    /// Whether it is a strict read or has a condition. A context and a result that shows the value count as conditions.
    pub(super) fn sees_causes(&self) -> bool {
        let Operation::Write { transaction, .. } = &self.operation else {
            return self.poll.as_ref().map_or(self.plan.level, |poll| poll.level) == Level::Strict;
        };
        let has_conditions = transaction.as_ref().is_some_and(|it| !it.conditions.is_empty());
        let depends_on_value = |(key, op, context): (&Key, &Op, &[OperationId])| {
            let returns_sum = transaction.is_none() && op.traits().returns == Returns::Sum;
            (returns_sum || is_conditional(op, context)) && !self.has_read(key)
        };
        self.plan.level.writes_through_log()
            && (has_conditions && !self.checks_reads
                || self.operation.writes().any(depends_on_value))
    }

    /// Whether an earlier request of the same call has read a key. A fold could only fail the check of that read.
    pub(super) fn has_read(&self, key: &Key) -> bool {
        match self.operation.transaction() {
            _ if !self.checks_reads => false,
            Some(transaction) => transaction.conditions.iter().any(|it| covers(it, key)),
            None => {
                self.operation.writes().all(|(_, op, _)| op.traits().returns == Returns::Comparison)
            }
        }
    }

    /// Whether it only checks the reads of its call, and writes the keys that they have returned.
    fn has_read_all_keys(&self) -> bool {
        self.checks_reads
            && self.operation.is_write()
            && self.operation.writes().all(|(key, ..)| self.has_read(key))
    }
}

/// Whether the effect or the result of a write depends on the value of its key. The sum after a plain add does not
/// count, because a transaction does not return it.
pub(super) fn is_conditional(op: &Op, context: &[OperationId]) -> bool {
    op.traits().reads_value() && !matches!(op, Op::Add { .. })
        || matches!(op, Op::Update(_))
        || !context.is_empty()
}

/// The key or the span of a condition.
pub(super) fn keys_of(condition: &Condition) -> KeySpan {
    condition.span().cloned().unwrap_or_else(|| KeySpan::of_key(&condition.key))
}

/// Whether a condition is on this key, or on a span with it.
pub(super) fn covers(condition: &Condition, key: &Key) -> bool {
    condition.span().map_or(condition.key == *key, |span| span.contains(key.as_bytes()))
}

impl<'a> Serving<'a> {
    /// The demand of the request's token.
    pub(super) fn demand(&self) -> Demand<'a> {
        let request = self.request;
        let session = request.session.as_ref().filter(|_| !request.has_read_all_keys());
        let with_causes = session.filter(|_| request.sees_causes());
        Demand {
            request,
            began: self.started,
            session,
            sees_causes: with_causes.is_some(),
            is_for_read_keys: false,
            writes: OriginTimestamps::default(),
            causes: OriginTimestamps::default(),
            stable_to: with_causes.map_or(Timestamp::ZERO, |it| it.before_call(it.clock())),
        }
    }

    /// The demand of a write for the keys that its call has read. Those reads have seen all that they must, so only a
    /// write of the session since then should fail their check. After a conflict, the client waives that too.
    pub(super) fn demand_for_read_keys(&self) -> Option<Demand<'a>> {
        let session = self.request.session.as_ref().filter(|_| self.request.checks_reads)?;
        let mut writes = OriginTimestamps::default();
        for (node, last) in &session.own().by_node {
            writes.advance(*node, session.before_call(*last));
        }
        Some(Demand {
            request: self.request,
            began: self.started,
            session: None,
            sees_causes: false,
            is_for_read_keys: true,
            writes,
            causes: OriginTimestamps::default(),
            stable_to: Timestamp::ZERO,
        })
    }

    /// The demand of a log write. A remove does not name the values that it takes, so all that its session saw must be
    /// folded first (pitfall B9).
    pub(super) fn demand_of_write(&self) -> Demand<'a> {
        let Self { kv, handle, request, .. } = *self;
        let mut demand = self.demand();
        let removes = |(key, op, _): (&Key, &Op, &[OperationId])| {
            op.traits().removes_observed.contains(&handle.record.value_type)
                && !request.has_read(key)
        };
        let Some(session) = demand.session.filter(|_| request.operation.writes().any(removes))
        else {
            return demand;
        };
        let seen = kv.streams.all_it_may_have_seen(&session.deps().seen);
        let origins = handle.group.origins();
        let (origins, here) = (origins.borrow(), handle.group.replica().node);
        // A node that is not an origin has no reports of the stable writes that tokens omit. The session's clock is an
        // upper bound for them.
        let is_origin = origins.iter().any(|origin| origin.node == here);
        let unlisted = if is_origin { Timestamp::ZERO } else { session.clock() };
        let nodes = seen.by_node.iter().map(|(node, _)| *node);
        for node in nodes.chain(origins.iter().map(|origin| origin.node)) {
            demand.writes.advance(node, session.before_call(seen.of(node).max(unlisted)));
        }
        demand
    }
}

impl Demand<'_> {
    /// Whether it names any write. If not, it can need only the stable deltas that this node holds.
    pub(super) fn lists_writes(&self) -> bool {
        let has_causes =
            |it: &Token| self.sees_causes && it.deps().seen.highest() > Timestamp::ZERO;
        self.session.is_some_and(|session| session.requires_folds() || has_causes(session))
            || self.writes.highest().max(self.causes.highest()) > Timestamp::ZERO
    }

    /// The nodes whose writes it may name.
    pub(super) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        let further = self.writes.by_node.iter().map(|(node, _)| *node);
        self.session.into_iter().flat_map(Token::nodes).chain(further)
    }

    /// The origin timestamp up to which it names the writes of a node, as causes or otherwise.
    pub(super) fn listed(&self, node: NodeId) -> Timestamp {
        streams::Demand::writes(self, node).max(self.causes_of_session(node))
    }

    fn causes_of_session(&self, origin: NodeId) -> Timestamp {
        let sees_causes = self.sees_causes && !InjectedBug::ListedCausesIgnored.is_on();
        let session = self.session.filter(|_| sees_causes);
        session.map_or(Timestamp::ZERO, |it| it.before_call(it.deps().seen.of(origin)))
    }
}

impl streams::Demand for Demand<'_> {
    fn writes(&self, origin: NodeId) -> Timestamp {
        let of_session = self.session.map_or(Timestamp::ZERO, |session| session.required(origin));
        of_session.max(self.writes.of(origin))
    }

    fn causes(&self, origin: NodeId) -> Timestamp {
        self.causes_of_session(origin).max(self.causes.of(origin))
    }

    fn stable_to(&self) -> Timestamp {
        self.stable_to
    }

    fn keys(&self) -> Vec<KeySpan> {
        let request = self.request;
        if let Some(poll) = &request.poll {
            return poll.spans.clone();
        }
        match &request.operation {
            // The later reads of a function may have any key of a range that its moment lists.
            _ if request.moment.as_ref().is_some_and(|it| it.caller == Caller::Function) => {
                vec![KeySpan::all()]
            }
            Operation::GetMany { keys } => keys.iter().map(KeySpan::of_key).collect(),
            Operation::Write { transaction: Some(transaction), .. } => {
                let checked = transaction.conditions.iter().map(keys_of);
                let written = transaction.writes.iter().map(|write| &write.key);
                let unread = written.filter(|key| !request.has_read(key)).map(KeySpan::of_key);
                match request.checks_reads {
                    true if self.is_for_read_keys => checked.collect(),
                    true => unread.collect(),
                    false => checked.chain(unread).collect(),
                }
            }
            _ => vec![request.span()],
        }
    }

    fn began(&self) -> Instant {
        self.began
    }
}
