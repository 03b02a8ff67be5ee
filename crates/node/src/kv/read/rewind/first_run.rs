//! Reads keys without a round, for the first run of a transaction's function.
//!
//! The commit checks that each key is unchanged, so a stale result costs only another run. The read is an ordinary strict
//! one unless this node's replicas pass these steps for all its keys:
//!
//! | step | execution that it prevents |
//! | --- | --- |
//! | 1. The replica leads, or completes the quorum of a distant leader. | A near follower gets its entries in batches, so its rows are often old. A region that is cut off sends a commit whose outcome stays unknown. |
//! | 2. It has the log entries of the session. | The function misses its session's write, and always runs twice. |
//! | 3. Its base has the local writes that a strict read must see. | The commit requires no fold for the keys that were read. So it would overwrite an acknowledged put that the function has never seen. |
//! | 4. It reads the base and decisions, but no local write. | The commit relies on a value that its condition does not cover. |
//! | 5. No key is due, or locked without a decision. | The key is about to change, so the run is wasted. |
//! | 6. No key of a log-only range expires. | The renewal of a lock is no change, so an old expiry would pass the check. |

use std::collections::BTreeMap;
use std::sync::Arc;

use latitude_consistency::Token;
use latitude_directory::KeyspaceRecord;
use latitude_range::{OriginState, VisibleDeltas};
use latitude_rpc::pb::v1;
use latitude_types::{Key, KeySpan, Level, Timestamp};
use prost::Message as _;
use tokio::time::Instant;

use super::{Rewound, Rows};
use crate::kv::at_moment::by_range;
use crate::kv::get_many::check_size;
use crate::kv::request::{Operation, Request};
use crate::kv::serve::{Serving, internal};
use crate::kv::{Kv, meters};
use crate::streams::demand_of;

/// Returns the results, and adds their dependencies to `session`. `None`: the request needs a strict read, which also
/// reports any error.
pub(in crate::kv) async fn read_for_first_run(
    kv: &Kv,
    request: &Request,
    keyspace: &KeyspaceRecord,
    keys: &[Key],
    session: &mut Token,
) -> Option<Vec<v1::GetResult>> {
    let (started, mut parts) = (Instant::now(), Vec::new());
    for (range, keys) in by_range(kv, keyspace, keys).ok()? {
        let part = Request { operation: Operation::GetMany { keys }, ..request.clone() };
        let handle = kv.replicas.get(range.id)?;
        if !(Serving { kv, handle: &handle, request: &part, started }).may_skip_round() {
            return None;
        }
        parts.push((handle, part));
    }
    let (mut found, mut observed, mut bytes) = (BTreeMap::new(), session.clone(), 0);
    for (handle, request) in &parts {
        let Operation::GetMany { keys } = &request.operation else { return None };
        let rows = Serving { kv, handle, request, started }.settled_rows(keys).await?;
        let v1::reply::Result::GetMany(many) = rows.result else { return None };
        bytes += many.encoded_len();
        check_size(bytes).ok()?;
        // After a split, a replica returns only the first keys.
        found.extend(keys.iter().zip(many.results));
        rows.observed.add_to(&mut observed);
    }
    let results: Vec<_> = keys.iter().map(|key| found.get(key).cloned()).collect::<Option<_>>()?;
    check_size(results.iter().map(v1::GetResult::encoded_len).sum()).ok()?;
    parts.iter().for_each(|(handle, request)| meters::count(kv, handle, request));
    *session = observed;
    Some(results)
}

impl Serving<'_> {
    /// Steps 1 to 3, in this order: the session's entries may admit an origin at which it has written.
    fn may_skip_round(&self) -> bool {
        let Self { kv, handle, request, .. } = *self;
        let is_current = handle.leads()
            || handle.distant_leader(&kv.cluster).is_some() && !kv.host.delays_followers();
        let has_entries = |session: &Token| {
            handle.has_entries_up_to(demand_of(&kv.replicas, handle, session.deps()))
        };
        is_current
            && self.missing_quorum().is_none()
            && request.session.as_ref().is_none_or(has_entries)
            && self.knows_origins_of_session()
            && !self.needs_fold()
    }

    /// An entry that this replica has not applied yet may admit any node, whose writes it would then overlook.
    fn knows_origins_of_session(&self) -> bool {
        let (demand, origins) = (self.demand(), Arc::clone(&self.handle.group.origins().borrow()));
        let is_active = |node| {
            origins.iter().any(|origin| origin.node == node && origin.state == OriginState::Active)
        };
        !self.handle.has_streams()
            || demand.nodes().all(|node| is_active(node) || demand.listed(node) == Timestamp::ZERO)
    }

    /// Steps 4 to 6.
    async fn settled_rows(&self, keys: &[Key]) -> Option<Box<Rows>> {
        let Self { kv, handle, .. } = *self;
        let open = Arc::clone(&handle.group.locks().borrow());
        let lock_on = |key: &Key| open.on(key.as_bytes()).find(|lock| lock.is_exclusive);
        let locked: Vec<_> = keys.iter().filter_map(|key| Some((key, lock_on(key)?.id))).collect();
        let mut decisions = VisibleDeltas::default();
        if !locked.is_empty() {
            let spans: Vec<_> = locked.iter().map(|(key, _)| KeySpan::of_key(key)).collect();
            decisions =
                kv.streams.deltas_in(handle.id(), Level::Causal, spans.iter()).only_decisions();
            locked.iter().all(|(key, id)| decisions.decides(key, id)).then_some(())?;
        }
        let read = self.read_base(move |serving, pass| {
            let base = serving.base(pass);
            #[expect(clippy::disallowed_methods, reason = "the commit checks the result")]
            let reader = base.reader().map_err(internal)?.with_deltas(decisions.clone());
            serving.rewind_in(reader, Timestamp::MAX, false)
        });
        let Rewound::Rows(rows) = read.await.ok()? else { return None };
        let now_ms = self.kv.host.clock.estimate().unix_ms();
        let is_due = rows.expiries.iter().any(|(_, at_ms)| *at_ms <= now_ms);
        let may_be_renewed = !self.handle.has_streams() && !rows.expiries.is_empty();
        (!is_due && !may_be_renewed).then_some(rows)
    }
}
