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
    /// [`Reason::KeyspaceExists`] if the keyspace has another type, group separator or `log_only`, or if its voters can be
    /// outside the requested regions. The other settings of an existing keyspace stay as they are. Any other difference
    /// from the requested placement is logged as a warning.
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
                if let Some(warning) = check_placement(&found, &request)? {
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

/// Returns a warning if only the numbers or the order differ, so that a program still starts while an operator changes them.
fn check_placement(
    found: &v1::KeyspaceStatus,
    wanted: &v1::CreateKeyspaceRequest,
) -> Result<Option<String>> {
    if wanted.place.is_empty() || wanted.place == found.place {
        return Ok(None);
    }
    let shown = |place: &[v1::RegionReplicas]| {
        let regions: Vec<_> =
            place.iter().map(|voters| format!("{}={}", voters.region, voters.replicas)).collect();
        if regions.is_empty() { "automatic".to_owned() } else { regions.join(",") }
    };
    let message = format!(
        "the placement of the keyspace {:?} is {}, not {}: change it with `latitude admin keyspace set`",
        found.name,
        shown(&found.place),
        shown(&wanted.place)
    );
    let is_wanted = |voters: &v1::RegionReplicas| {
        wanted.place.iter().any(|wanted| wanted.region == voters.region)
    };
    if found.place.is_empty() || !found.place.iter().all(is_wanted) {
        return Err(Error::new(Reason::KeyspaceExists, message));
    }
    Ok(Some(message))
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

    fn check(found: &[(&str, u32)], wanted: &[(&str, u32)]) -> Result<Option<String>> {
        let place = |voters: &[(&str, u32)]| {
            let region = |&(region, replicas): &(&str, u32)| v1::RegionReplicas {
                region: region.into(),
                replicas,
            };
            voters.iter().map(region).collect()
        };
        check_placement(
            &v1::KeyspaceStatus { place: place(found), ..Default::default() },
            &v1::CreateKeyspaceRequest { place: place(wanted), ..Default::default() },
        )
    }

    #[test]
    fn voters_outside_the_requested_regions_are_an_error() {
        for found in [&[][..], &[("us", 3)], &[("eu", 2), ("us", 1)]] {
            assert_eq!(check(found, &[("eu", 3)]).unwrap_err().reason, Reason::KeyspaceExists);
        }
    }

    #[test]
    fn any_other_difference_from_a_requested_placement_is_a_warning() {
        let eu = [("eu", 3)];
        assert_eq!((check(&eu, &eu).unwrap(), check(&eu, &[]).unwrap()), (None, None));
        let warning = check(&eu, &[("eu", 2), ("us", 1)]).unwrap().unwrap();
        assert!(warning.contains("is eu=3, not eu=2,us=1"), "{warning}");
    }
}
