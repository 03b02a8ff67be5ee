//! The status that a replica reports to its leader during a membership change, or before a readmission.

use std::sync::Arc;

use latitude_rpc::pb::peer as pb;
use latitude_types::{Generation, NodeId, RangeId, ReplicaId};

use crate::kv::Kv;

/// Requests the status of a replica on any node.
pub(crate) async fn request_status(
    kv: &Kv,
    range: RangeId,
    replica: ReplicaId,
    question: pb::MemberQuestion,
) -> Result<pb::MemberAnswer, String> {
    if replica.node == kv.cluster.node().unwrap_or_default() {
        return status(kv, range, replica.generation, question).await;
    }
    kv.cluster.peers.member_status(replica, range, question).await.map_err(|error| error.0)
}

/// The status of this node's replica of that generation.
///
/// If an origin has left the cluster, the leader folds all its writes that any member holds. So after this
/// report, the replica accepts no writes of that origin beyond those that other members hold too.
///
/// Tokens omit writes that every member has. So the leader lets a new node serve only once each member counts
/// it, and all writes that were reported as held everywhere are folded. Those writes are below the clock in
/// this status. So are the dependencies that this node has waived when it began to follow the new node's stream,
/// and those on a sealed origin that is about to be readmitted.
pub(crate) async fn status(
    kv: &Kv,
    range: RangeId,
    generation: Generation,
    question: pb::MemberQuestion,
) -> Result<pb::MemberAnswer, String> {
    let handle = kv.replicas.get(range);
    let handle = handle.filter(|handle| handle.group.replica().generation == generation);
    let Some(handle) = handle else { return Ok(pb::MemberAnswer::default()) };
    // Read the index first, so that the members tracked below include all that the log names up to it.
    let applied = handle.group.applied_position().0.index;
    kv.streams.track_members(&kv.replicas, &handle);
    if question.readmitted != 0 {
        kv.streams.expect_readmission(range, NodeId(question.readmitted));
    }
    kv.streams.update_applied_by_all(&kv.cluster.catalog.current());
    // The applied index must not go back after a restart.
    kv.host.committer.durable().await.map_err(|error| error.to_string())?;
    let clock = kv.host.clock.hybrid().peek().0;
    let directory = kv.cluster.catalog.current();
    let origins = Arc::clone(&handle.group.origins().borrow());
    let gone = origins.iter().filter(|origin| directory.is_gone(origin.node));
    let held = gone.map(|origin| pb::HeldStream {
        origin: origin.node.0,
        up_to: kv.streams.cut_off_origin(range, origin).0,
    });
    Ok(pb::MemberAnswer { exists: true, applied, clock, held: held.collect() })
}
