//! Creates a keyspace unless a matching one exists.

use latitude_rpc::pb::v1;
use latitude_types::{Error, Kind, Reason, Result};
use tokio::time::{Instant, sleep};

use super::{Admin, BACKOFF_MAX, RETRY_INTERVAL};
use crate::api::warnings::log_once;

impl Admin {
    /// Creates a keyspace, or returns the existing one. Any number of processes may call it at the same time. If the
    /// keyspace exists, it needs neither a quorum nor the right to create one.
    ///
    /// # Errors
    /// [`Reason::KeyspaceExists`] if the keyspace has another type, group separator or `log_only`. The other
    /// settings of an existing keyspace stay as they are. Another placement than the requested one is logged as a warning.
    pub async fn ensure_keyspace(
        &self,
        request: v1::CreateKeyspaceRequest,
    ) -> Result<v1::KeyspaceStatus> {
        let (began, mut pause, client) = (Instant::now(), RETRY_INTERVAL, &self.client.inner);
        // An attempt that may have created the keyspace decides the outcome of any later failure.
        let mut unknown: Option<Error> = None;
        loop {
            let listed =
                self.keyspaces().await.map_err(|error| unknown.clone().unwrap_or(error))?;
            if let Some(found) = listed.into_iter().find(|found| found.name == request.name) {
                check_match(&found, &request)?;
                if let Some(warning) = placement_warning(&found, &request) {
                    log_once(warning);
                }
                return Ok(found);
            }
            let error = match self.create_keyspace(request.clone()).await {
                Ok(created) => return Ok(created),
                Err(error) => error,
            };
            // After a concurrent creation, the node's list may lag.
            let is_temporary = error.reason == Reason::KeyspaceExists
                || error.is_retryable()
                || error.kind() == Kind::Deadline;
            if !is_temporary || began.elapsed() >= client.timeout {
                return Err(unknown.unwrap_or(error));
            }
            if error.may_have_applied() {
                unknown = Some(error);
            }
            sleep(client.jittered(pause, BACKOFF_MAX)).await;
            pause = pause.saturating_mul(2);
        }
    }
}

fn placement_warning(
    found: &v1::KeyspaceStatus,
    wanted: &v1::CreateKeyspaceRequest,
) -> Option<String> {
    let shown = |place: &[v1::RegionReplicas]| {
        let regions: Vec<_> =
            place.iter().map(|voters| format!("{}={}", voters.region, voters.replicas)).collect();
        if regions.is_empty() { "automatic".to_owned() } else { regions.join(",") }
    };
    (!wanted.place.is_empty() && wanted.place != found.place).then(|| {
        format!(
            "the placement of the keyspace {:?} is {}, not {}: change it with `latitude admin keyspace set`",
            found.name, shown(&found.place), shown(&wanted.place)
        )
    })
}

fn check_match(found: &v1::KeyspaceStatus, wanted: &v1::CreateKeyspaceRequest) -> Result<()> {
    let type_name = |value_type: v1::ValueType| match value_type {
        v1::ValueType::Unspecified => "register".to_owned(),
        named => named.as_str_name().trim_start_matches("VALUE_TYPE_").to_lowercase(),
    };
    let quoted = |separator: &[u8]| format!("\"{}\"", separator.escape_ascii());
    let settings = [
        ("type", type_name(found.r#type()), type_name(wanted.r#type())),
        ("group separator", quoted(&found.group_separator), quoted(&wanted.group_separator)),
        ("log-only setting", found.log_only.to_string(), wanted.log_only.to_string()),
    ];
    for (setting, actual, requested) in settings {
        if actual != requested {
            let message = format!(
                "the keyspace {:?} exists, but its {setting} is {actual} and not {requested}: choose another name",
                found.name
            );
            return Err(Error::new(Reason::KeyspaceExists, message));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_requested_placement_that_differs_gives_a_warning() {
        let eu = [v1::RegionReplicas { region: "eu".into(), replicas: 3 }];
        let warning = |found: &[v1::RegionReplicas], wanted: &[v1::RegionReplicas]| {
            placement_warning(
                &v1::KeyspaceStatus { place: found.to_vec(), ..Default::default() },
                &v1::CreateKeyspaceRequest { place: wanted.to_vec(), ..Default::default() },
            )
        };
        assert_eq!((warning(&eu, &eu), warning(&eu, &[])), (None, None));
        assert!(warning(&[], &eu).unwrap().contains("is automatic, not eu=3"));
    }
}
