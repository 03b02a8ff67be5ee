//! Sets the home of a prefix, and waits for its replicas to move.

use std::time::Duration;

use latitude_rpc::pb::v1::{Home, HomeStatus, Survive};
use latitude_types::{Error, Reason, Result};
use tokio::time::{Instant, sleep};

use crate::api::admin::Admin;
use crate::api::keyspace::Keyspace;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Keyspace {
    /// Gives a key prefix a home region with [`Admin::set_home`]. Then it [waits](Admin::wait_for_homes) for up to the
    /// handle's timeout. Safe to repeat.
    pub async fn set_home(
        &self,
        prefix: impl AsRef<[u8]>,
        region: impl Into<String>,
        survive: Survive,
    ) -> Result<()> {
        let home = Home {
            prefix: prefix.as_ref().to_vec().into(),
            region: region.into(),
            survive: survive.into(),
        };
        let admin = self.client().admin();
        admin.set_home(self.full_name(), home.clone()).await?;
        admin.wait_for_homes(self.full_name(), &[home], self.options().timeout).await.map(drop)
    }
}

impl Admin {
    /// Waits until the replicas of these homes are in place, and all others are deleted. After `wait` it fails with
    /// [`Reason::DeadlineExceeded`], and the moves continue.
    pub async fn wait_for_homes(
        &self,
        keyspace: &str,
        homes: &[Home],
        wait: Duration,
    ) -> Result<Vec<HomeStatus>> {
        let began = Instant::now();
        loop {
            let waits_for = match self.homes(keyspace).await {
                Ok(mut listed) => {
                    listed.retain(|status| {
                        status.home.as_ref().is_some_and(|home| homes.contains(home))
                    });
                    match listed.iter().find(|status| !status.waits_for.is_empty()) {
                        Some(status) => status.waits_for.clone(),
                        None if listed.len() == homes.len() => return Ok(listed),
                        None => "the node does not list it, so another client may have changed it"
                            .into(),
                    }
                }
                Err(error) if error.is_retryable() => error.message,
                Err(error) => return Err(error),
            };
            if began.elapsed() >= wait {
                let message = format!(
                    "the home is set, but not ready: {waits_for}. Set it again to wait longer, and see \
                     `latitude admin plan`"
                );
                return Err(Error::unknown(Reason::DeadlineExceeded, message));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
