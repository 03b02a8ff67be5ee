//! The two ways to send an operation: the SDK, and plain gRPC to one node.

use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use latitude_checker::history::{MicroOp, Value, Version};
use latitude_client::{Error, Keyspace, Level, Receipt, Session, WriteTime};
use latitude_types::Writer;

use super::workload::Workload;
use super::{node, sdk};
use crate::raw::Raw;

/// The way in which a process reaches the cluster.
#[derive(Clone)]
pub(super) enum Transport {
    /// The SDK, which routes requests and retries them.
    Sdk(Keyspace),
    /// Plain gRPC to one node, with this timeout and no retries.
    Node(Raw, Duration),
}

/// The state of a key, as of a process's last operation on it.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub value: Value,
    /// Identifies the siblings that were read, so that the next write replaces them. Empty for other types.
    pub context: Bytes,
}

impl Default for Seen {
    fn default() -> Self {
        Self { value: Value::Absent, context: Bytes::new() }
    }
}

/// The result of an operation.
pub(super) enum Completion {
    /// It took effect, with the value that a read returned.
    Ok {
        done: MicroOp,
        /// The version of the value written or found; none if a read found nothing.
        version: Option<Version>,
        /// As in [`Seen`].
        context: Bytes,
        receipt: Option<Box<Receipt>>,
    },
    /// The condition did not hold.
    Mismatch {
        /// The version of the value found instead.
        version: Option<Version>,
    },
    Failed(Error),
}

impl Transport {
    /// Runs an operation in a session. `seen` is the value that a conditional write expects.
    pub(super) async fn execute(
        &self,
        workload: Workload,
        level: Level,
        session: &mut Session,
        micro_op: &MicroOp,
        seen: &Seen,
    ) -> Result<Completion> {
        match self {
            Self::Sdk(keyspace) => {
                let keyspace = keyspace.clone().with_level(level).with_session(session.clone());
                sdk::execute(workload, &keyspace, micro_op, seen).await
            }
            Self::Node(raw, within) => {
                let command = node::command(workload, level, session, *within, micro_op, seen)?;
                node::execute(workload, raw, command, session, micro_op).await
            }
        }
    }
}

/// Converts a write time to a history version, which is comparable across keys and sorts as in the store.
pub(super) fn version(version: &WriteTime) -> Option<Version> {
    let WriteTime { time, writer, sequence } = *version;
    Some(Version(match writer {
        // At equal times, a log write sorts above a local write.
        Writer::Node(node) => vec![time.0, 1, u64::from(node.0), sequence],
        Writer::Client(client) => {
            let client = u128::from_be_bytes(client.0);
            vec![time.0, 0, (client >> 64) as u64, client as u64, sequence]
        }
    }))
}

pub(super) fn read(key: &str, value: Value) -> MicroOp {
    MicroOp::Read { key: key.to_owned(), value }
}
