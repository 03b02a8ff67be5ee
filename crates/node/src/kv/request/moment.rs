//! Parses the moment of a read.

use std::sync::Arc;

use latitude_consistency::{Moment, Plan, Route, Token};
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_types::{ClusterIdentity, Error, Reason};

/// Returns the command's moment, unless it is absent or empty. The read of one range gets the moment's session, and a
/// route to any replica.
pub(super) fn parse(
    command: &v1::Command,
    cluster: ClusterIdentity,
    plan: &mut Plan,
    session: &mut Option<Token>,
) -> Result<Option<Arc<Moment>>, Error> {
    let Some(bytes) = &command.moment else { return Ok(None) };
    let invalid =
        |rule: &str| Error::new(Reason::ArgumentInvalid, format!("a read at a moment {rule}"));
    match &command.operation {
        Some(Wire::GetMany(_) | Wire::Scan(v1::Scan { full_page: false, snapshot: false, .. })) => {
        }
        _ => {
            return Err(invalid("must be a GetMany, or a Scan without `full_page` and `snapshot`"));
        }
    }
    let level = plan.level;
    if !level.writes_through_log() {
        return Err(invalid(&format!(
            "needs the level strict or sequential, but the request is {level}"
        )));
    }
    if !command.accept.is_empty() || command.max_staleness_ms.is_some() {
        return Err(invalid("can have neither weaker levels nor a staleness bound: remove them"));
    }
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut moment = Moment::decode(bytes)?;
    if moment.level() != level {
        return Err(invalid(&format!("must keep the level of its first read, {}", moment.level())));
    }
    // A moment from before a recovery begins again.
    moment.is_for_one_range &= moment.session().cluster == cluster;
    if moment.is_for_one_range {
        (plan.route, *session) = (Route::ClosedTime, Some(moment.session().clone()));
    }
    Ok(Some(Arc::new(moment)))
}
