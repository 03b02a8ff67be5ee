//! What a replica tells the leader that changes the members of its range.

use std::sync::Arc;

use latitude_rpc::pb::peer as pb;
use latitude_types::{Generation, RangeId};

use crate::kv::Kv;

/// How far this node's replica of that generation is.
///
/// Of a node that has left for ever the leader folds what any member holds. So this one takes in no more of it from
/// then on than others hold too.
///
/// Tokens omit what every member has. So the leader lets a new node serve only once each member counts it, and has all
/// folded that was said to be everywhere before: that is below the clock of this answer.
pub(crate) async fn status(
    kv: &Kv,
    range: RangeId,
    generation: Generation,
) -> Result<pb::MemberAnswer, String> {
    let handle = kv.replicas.get(range);
    let handle = handle.filter(|handle| handle.group.replica().generation == generation);
    let Some(handle) = handle else { return Ok(pb::MemberAnswer::default()) };
    // First: the members that are named up to there are known by then.
    let applied = handle.group.applied_position().0.index;
    kv.streams.track_members(&handle);
    kv.streams.conclude_applied(&kv.cluster.catalog.current());
    // After a restart it is not less.
    kv.host.committer.durable().await.map_err(|error| error.to_string())?;
    let clock = kv.host.clock.hybrid().peek().0;
    let directory = kv.cluster.catalog.current();
    let origins = Arc::clone(&handle.group.origins().borrow());
    let gone = origins.iter().filter(|origin| directory.is_gone(origin.node));
    let held = gone.map(|origin| pb::HeldStream {
        origin: origin.node.0,
        up_to: kv.streams.hold_no_more(range, origin).0,
    });
    Ok(pb::MemberAnswer { exists: true, applied, clock, held: held.collect() })
}
