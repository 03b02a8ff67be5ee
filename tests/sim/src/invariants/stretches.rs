//! INV-6 on the wire: a stretch has no gaps, whichever node sends it.
//!
//! A pull requests the deltas of one origin in some ranges. The reply is a stretch, which claims to have all
//! of them with an origin timestamp in (from, to]. It is compared with the writes that the origin accepted.
//!
//! Source: pitfall B16, a relay that serves a part of a stream that it has dropped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use latitude_range::Delta;
use latitude_rpc::pb::peer::{Pull, Stretch, SubscribedRange};
use latitude_types::{NodeId, RangeId, Timestamp};

use super::deltas::Deltas;
use super::logs::node_of;
use crate::net::ConnectionId;
use crate::violation::{Check, Violation};

/// The pulls in flight.
#[derive(Default)]
pub(crate) struct Stretches {
    /// By subscriber and subscription.
    subscriptions: BTreeMap<(Arc<str>, u64), Subscription>,
    calls: BTreeMap<(ConnectionId, u64), Subscription>,
}

/// The origin and the ranges that a pull requests.
#[derive(Clone, Debug)]
pub(crate) struct Subscription {
    pub(crate) origin: NodeId,
    /// Each range has the subscriber's watermark at the start of the subscription. Earlier deltas need not be
    /// sent.
    pub(crate) ranges: Arc<[SubscribedRange]>,
}

impl Stretches {
    /// A host sends a pull to another host. Returns its subscription.
    pub(crate) fn on_request(
        &mut self,
        host: &Arc<str>,
        to: &str,
        (wire, call): (&ConnectionId, u64),
        pull: &Pull,
    ) -> Option<Subscription> {
        let name = (Arc::clone(host), pull.subscription);
        if !pull.ranges.is_empty() {
            let origin = if pull.origin == 0 { node_of(to)? } else { NodeId(pull.origin) };
            let ranges = pull.ranges.as_slice().into();
            self.subscriptions.insert(name.clone(), Subscription { origin, ranges });
        }
        let subscription = self.subscriptions.get(&name)?.clone();
        self.calls.insert((wire.clone(), call), subscription.clone());
        Some(subscription)
    }

    /// The call gets its reply. Returns the subscription of the pull.
    pub(crate) fn on_reply(&mut self, (wire, call): (&ConnectionId, u64)) -> Option<Subscription> {
        self.calls.remove(&(wire.clone(), call))
    }
}

/// Whether a subscribed range covers this delta.
fn covers(range: &SubscribedRange, delta: &Delta) -> bool {
    let key = delta.key.as_bytes();
    match range.keyspace_id {
        0 => RangeId(range.range_id) == delta.range,
        keyspace => {
            keyspace == delta.keyspace.0
                && *range.start <= *key
                && range.end.as_deref().is_none_or(|end| key < end)
        }
    }
}

/// Finds a local write that a stretch omits.
pub(crate) fn violation(
    subscription: &Subscription,
    stretch: &Stretch,
    deltas: &Deltas,
) -> Option<Violation> {
    let Subscription { origin, ranges } = subscription;
    let mut accepted = deltas
        .accepted(*origin, Timestamp(stretch.from), Timestamp(stretch.to))
        .filter(|delta| {
            ranges.iter().any(|range| covers(range, delta) && delta.origin_ts.0 > range.after)
        })
        .peekable();
    accepted.peek()?;
    let sent: BTreeSet<_> = stretch
        .deltas
        .iter()
        .filter_map(|bytes| Delta::decode(bytes).ok())
        .map(|delta| delta.origin_ts)
        .collect();
    let left_out = accepted.find(|delta| !sent.contains(&delta.origin_ts))?;
    Some(Check::Held.found(format!(
        "a stretch of {origin} above {} up to {} omits the local write at {} in {}",
        Timestamp(stretch.from),
        Timestamp(stretch.to),
        left_out.origin_ts,
        left_out.range
    )))
}

#[cfg(test)]
mod tests {
    use latitude_rpc::pb::peer::SubscribedRange;

    use super::super::deltas::tests::{RANGE, delta, store};
    use super::*;

    #[test]
    fn a_stretch_has_every_delta_of_the_subscribed_ranges() {
        let (a, b): (Arc<str>, Arc<str>) = ("node-1".into(), "node-2".into());
        let mut deltas = Deltas::default();
        for at in [10, 12, 20, 30] {
            store(&mut deltas, &a, &delta(1, at));
        }
        let mut stretches = Stretches::default();
        let wire = (Arc::clone(&b), 7);
        let pull = |range: RangeId| Pull {
            subscription: range.0,
            ranges: vec![SubscribedRange { range_id: range.0, after: 15, ..Default::default() }],
            ..Pull::default()
        };
        let subscription = stretches.on_request(&b, "node-1", (&wire, 1), &pull(RANGE)).unwrap();
        assert_eq!(subscription.origin, NodeId(1));
        let again = Pull { ranges: vec![], ..pull(RANGE) };
        assert!(stretches.on_request(&b, "node-1", (&wire, 2), &again).is_some());
        let subscription = stretches.on_reply((&wire, 2)).unwrap();
        assert!(stretches.on_reply((&wire, 2)).is_none(), "once");
        let sends = |subscription: &Subscription, at: &[u64]| {
            let deltas_of = at.iter().map(|at| delta(1, *at).encode());
            let stretch =
                Stretch { from: 10, to: 30, deltas: deltas_of.collect(), ..Stretch::default() };
            violation(subscription, &stretch, &deltas).is_none()
        };
        assert!(sends(&subscription, &[20, 30]), "deltas below the watermark need not be sent");
        assert!(!sends(&subscription, &[30]));
        let elsewhere = stretches.on_request(&b, "node-1", (&wire, 3), &pull(RangeId(9))).unwrap();
        assert!(sends(&elsewhere, &[]));
    }
}
