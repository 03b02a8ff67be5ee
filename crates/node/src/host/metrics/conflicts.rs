//! Counts the conflicts of this node's clients. A failed condition is no error, so no other series shows it.

use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::commit_result::Failed;
use latitude_types::Reason;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

const CONDITION: &str = "condition";
const BOUND: &str = "bound";
const ABORTED: &str = "aborted";

#[derive(Default)]
pub(super) struct Conflicts(Family<[(&'static str, &'static str); 1], Counter>);

impl Conflicts {
    pub(super) fn register(&self, registry: &mut Registry) {
        // All series exist from the start, so that a rate shows the first conflicts.
        for cause in [CONDITION, BOUND, ABORTED] {
            self.count(cause, 0);
        }
        let help = "Requests of clients with a failed condition or bound, and aborted transactions";
        registry.register("conflicts", help, self.0.clone());
    }

    pub(super) fn count(&self, cause: &'static str, requests: u64) {
        self.0.get_or_create(&[("cause", cause)]).inc_by(requests);
    }
}

/// The cause of the conflict that a reply reports, if any.
pub(super) fn cause_of(reply: &v1::Reply) -> Option<&'static str> {
    use v1::reply::Result as Answer;
    match reply.result.as_ref()? {
        Answer::CompareAndSet(result) if !result.applied => Some(CONDITION),
        Answer::Transact(result) if !result.applied => Some(CONDITION),
        Answer::CounterAdd(result) if !result.applied => Some(BOUND),
        Answer::Commit(result) => match result.failed? {
            Failed::FailedCondition(_) => Some(CONDITION),
            Failed::FailedBound(_) => Some(BOUND),
        },
        Answer::Error(error) if error.reason == Reason::Conflict.name() => Some(ABORTED),
        _ => None,
    }
}
