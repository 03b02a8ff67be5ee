//! The progress of a restore, in a keyspace of its own in the target cluster. So any machine can continue the restore,
//! and `admin status` can warn of it.
//!
//! | key | value |
//! | --- | --- |
//! | `.lock` | held by the running command |
//! | `.moment` | the chosen moment |
//! | the name of each restored keyspace | its [`State`] |

use std::time::Duration;

use anyhow::Context as _;
use latitude_backup::Moment;
use latitude_client::wire::CreateKeyspaceRequest;
use latitude_client::{Client, Guard, Keyspace, Level, Reason, Timestamp};
use latitude_directory::{is_restore_keyspace, restore_keyspace};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::RestoreArgs;
use super::plan::Plan;
use super::saturated::Saturated;
use crate::failure::Failure;

const LOCK: &str = ".lock";
const MOMENT: &str = ".moment";
/// After a kill, the next run waits this long for the lock.
const LOCK_TTL: Duration = Duration::from_secs(10);
/// The pause between two requests for a lock that is held.
const LOCK_PAUSE: Duration = Duration::from_millis(250);

/// The progress of one keyspace.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct State {
    /// The id of the keyspace that the restore writes to. 0: it has written nothing yet.
    pub(super) keyspace_id: u32,
    /// The number of files that have been replayed.
    pub(super) files: usize,
    #[serde(default)]
    pub(super) saturated: Saturated,
}

/// A restore, which may not have begun.
pub(super) struct Job(Keyspace);

impl Job {
    /// The same selection of data gives the same job, also from a copy of the place.
    pub(super) fn of(client: &Client, args: &RestoreArgs) -> Self {
        let selection = serde_json::json!([args.keyspace, args.rename, args.at, args.no_expiry]);
        let digest = Sha256::digest(selection.to_string());
        let id = u64::from_be_bytes(*digest.first_chunk().expect("a SHA-256 has 32 bytes"));
        Self::named(client, &restore_keyspace(id))
    }

    fn named(client: &Client, name: &str) -> Self {
        Self(client.keyspace(name).with_level(Level::Strict).without_session())
    }

    /// The moment that an earlier run has chosen, and the name of the job's keyspace.
    pub(super) async fn moment(&self) -> Result<Option<(Moment, &str)>, Failure> {
        let moment = |(time, manifest, digest)| Moment { time: Timestamp(time), manifest, digest };
        Ok(self.read(MOMENT).await?.map(|stored| (moment(stored), self.0.name())))
    }

    pub(super) async fn state(&self, keyspace: &str) -> Result<State, Failure> {
        Ok(self.read(keyspace).await?.unwrap_or_default())
    }

    pub(super) async fn set_state(&self, keyspace: &str, state: &State) -> Result<(), Failure> {
        self.write(keyspace, state).await
    }

    /// The one of these keyspaces that belongs to another restore of `keyspace`.
    pub(super) async fn rival<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        keyspace: &str,
    ) -> Result<Option<&'a str>, Failure> {
        for name in names.filter(|name| is_restore_keyspace(name) && *name != self.0.name()) {
            if Self::named(self.0.client(), name).read::<State>(keyspace).await?.is_some() {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    /// Records the job unless it exists, and takes its lock.
    pub(super) async fn claim(&self, plan: &Plan) -> Result<Guard, Failure> {
        let request = CreateKeyspaceRequest {
            name: self.0.name().into(),
            log_only: true,
            ..Default::default()
        };
        match self.0.client().admin().create_keyspace(request).await {
            Err(error) if error.reason != Reason::KeyspaceExists => return Err(error.into()),
            _ => {}
        }
        let running =
            || Failure::Usage("the same restore is running elsewhere: wait for it".into());
        let deadline = Instant::now() + 2 * LOCK_TTL;
        let lock = loop {
            match self.0.try_lock(LOCK, LOCK_TTL).await {
                Ok(Some(lock)) => break lock,
                Ok(None) if Instant::now() < deadline => sleep(LOCK_PAUSE).await,
                Ok(None) => return Err(running()),
                Err(error) if error.reason == Reason::KeyspaceUnknown => {
                    return Err(Failure::Usage("the same restore has just ended elsewhere".into()));
                }
                Err(error) => return Err(error.into()),
            }
        };
        match self.moment().await? {
            Some((moment, _)) if moment != plan.moment => return Err(running()),
            Some(_) => {}
            None => {
                let Moment { time, manifest, digest } = plan.moment;
                self.write(MOMENT, &(time.0, manifest, digest)).await?;
            }
        }
        for saved in &plan.keyspaces {
            self.0.put_if_absent(&saved.settings.name, to_json(&State::default())).await?;
        }
        Ok(lock)
    }

    pub(super) async fn end(&self) -> Result<(), Failure> {
        self.0.client().admin().drop_keyspace(self.0.name()).await?;
        Ok(())
    }

    async fn read<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, Failure> {
        let value = match self.0.get(key).await {
            Err(error) if error.reason == Reason::KeyspaceUnknown => None,
            answer => answer?.value,
        };
        let parsed = value.map(|value| serde_json::from_slice(&value.bytes)).transpose();
        Ok(parsed.with_context(|| format!("the key {key} of {} was changed", self.0.name()))?)
    }

    async fn write(&self, key: &str, value: &impl Serialize) -> Result<(), Failure> {
        self.0.put(key, to_json(value)).await?;
        Ok(())
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("numbers serialize")
}
