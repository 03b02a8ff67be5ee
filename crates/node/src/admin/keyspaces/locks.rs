//! Creates the keyspaces `locks` and `consumers` at their first lock, because applications lack the right `admin`.

use std::sync::Arc;

use latitude_directory::{KeyspaceOptions, KeyspaceRecord, KeyspaceState};
use latitude_range::ValueType;
use latitude_rpc::pb::v1;
use latitude_types::{Error, KeyspaceId, Level, Outcome, Reason};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

use super::{COMMAND_TIMEOUT, VALUE_LEN, create_keyspace};
use crate::host::tasks::spawn_detached;
use crate::kv::lookup::{CONSUMERS, LOCKS};
use crate::kv::probe::wait_until_served;
use crate::kv::{Kv, quorum};

/// The settings that a keyspace will have, if its first lock creates it. A lock is checked against them before
/// anything is created.
pub(crate) fn record(name: &str) -> Option<KeyspaceRecord> {
    let group_separator = match name {
        LOCKS => Vec::new(),
        CONSUMERS => b"/".into(),
        _ => return None,
    };
    Some(KeyspaceRecord {
        id: KeyspaceId(u32::MAX),
        name: name.into(),
        state: KeyspaceState::Active,
        ranges: Vec::new(),
        place: Vec::new(),
        learners: Vec::new(),
        value_type: ValueType::Register,
        default_level: Level::Strict,
        log_only: true,
        value_len_max: VALUE_LEN.0,
        options: KeyspaceOptions { group_separator, ..KeyspaceOptions::default() },
    })
}

/// Creates the keyspace unless it exists. `creating` lets one of this node's requests do that at a time.
pub(crate) async fn create(
    kv: &Arc<Kv>,
    keyspace: KeyspaceRecord,
    creating: &Arc<Mutex<()>>,
    deadline: Instant,
) -> Result<(), Error> {
    let name = keyspace.name.clone();
    let created = async {
        let (guard, kv) = (Arc::clone(creating).lock_owned().await, Arc::clone(kv));
        // In a task, so that clients with short timeouts do not start the creation again and again.
        let task = spawn_detached("keyspace for locks", async move {
            let _guard = guard;
            create_unless_known(&kv, keyspace).await
        });
        task.await.unwrap_or_else(|error| Err(Error::new(Reason::Internal, error.to_string())))
    };
    let created = timeout_at(deadline, created).await.unwrap_or_else(|_| {
        Err(Error::new(Reason::DeadlineExceeded, "the deadline has passed: retry"))
    });
    // The outcome is that of the lock, which was not attempted.
    created.map_err(|error| Error {
        outcome: Outcome::NotApplied,
        message: format!(
            "the keyspace {name:?} is not ready for its first lock: {}",
            error.message
        ),
        ..error
    })
}

async fn create_unless_known(kv: &Kv, keyspace: KeyspaceRecord) -> Result<(), Error> {
    let name = &*keyspace.name;
    if kv.cluster.catalog.current().keyspace(name, None).is_ok() {
        return Ok(());
    }
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    quorum::check_meta(&kv.cluster)?;
    let request = v1::CreateKeyspaceRequest {
        name: name.into(),
        group_separator: keyspace.options.group_separator.into(),
        r#type: v1::ValueType::Register as i32,
        default_level: v1::Level::Strict as i32,
        log_only: true,
        ..v1::CreateKeyspaceRequest::default()
    };
    match create_keyspace(kv, request).await {
        Ok(_) => {
            tracing::info!("created the keyspace {name:?} for the first lock");
            Ok(())
        }
        // Another node was faster.
        Err(error) if error.reason == Reason::KeyspaceExists => {
            wait_until_served(kv, name, deadline).await
        }
        Err(error) => Err(error),
    }
}
