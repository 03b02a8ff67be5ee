//! This node's copy of the directory, and its encoding for peers.
//!
//! The copy may be slightly stale: a range rejects a request that was routed by an old directory, and the router then
//! refreshes it. Right after a start the copy may be older than one that an earlier incarnation acted on.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use latitude_directory::{
    Counter, Directory, KeyspaceRecord, KeyspaceState, NodeRecord, RangeRecord,
    key as directory_key,
};
use latitude_range::{Reader, ScanRequest, Value, ValueType};
use latitude_storage::{Engine, View};
use latitude_types::{Error, Key, KeySpan, KeyspaceId, Level, RangeId, Reason};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::stored_directory;
use crate::cluster::identity::Membership;

/// This node's copy of the directory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Catalog {
    current: Arc<watch::Sender<Arc<Directory>>>,
    /// Changes when a refresh is requested.
    refresh_requests: Arc<watch::Sender<()>>,
    /// The highest version that any node has reported.
    reported_version: Arc<AtomicU64>,
    /// Whether this node has an open replica of the meta range.
    is_local: Arc<AtomicBool>,
    /// Whether this node started with a whole directory from its store.
    is_restored: Arc<AtomicBool>,
}

/// Keys and values of the meta range.
pub(crate) type MetaRows = Vec<(Vec<u8>, Vec<u8>)>;

/// The rows of the meta range, as sent between nodes.
#[derive(Serialize, Deserialize)]
pub(crate) struct WireRows {
    pub(crate) meta: Vec<u8>,
    pub(crate) rows: MetaRows,
}

/// The keyspace of the meta range. The directory has no record for it.
pub(crate) fn meta_keyspace() -> Arc<KeyspaceRecord> {
    Arc::new(KeyspaceRecord {
        id: KeyspaceId::META,
        name: String::new(),
        state: KeyspaceState::Active,
        ranges: vec![RangeId::META],
        place: Vec::new(),
        learners: Vec::new(),
        value_type: ValueType::Register,
        default_level: Level::Strict,
        log_only: true,
        value_len_max: 8 << 20,
        options: Default::default(),
    })
}

impl Catalog {
    pub(crate) fn new() -> Self {
        Self {
            current: Arc::new(watch::Sender::new(Arc::default())),
            refresh_requests: Arc::new(watch::Sender::new(())),
            reported_version: Arc::default(),
            is_local: Arc::default(),
            is_restored: Arc::default(),
        }
    }

    /// The latest known directory.
    pub(crate) fn current(&self) -> Arc<Directory> {
        Arc::clone(&self.current.borrow())
    }

    /// Subscribes to changes of the directory.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Directory>> {
        self.current.subscribe()
    }

    /// Requests a refresh, because a newer directory probably exists.
    pub(crate) fn request_refresh(&self) {
        self.refresh_requests.send_replace(());
    }

    /// Changes after each call of [`Catalog::request_refresh`].
    pub(crate) fn watch_refresh_requests(&self) -> watch::Receiver<()> {
        self.refresh_requests.subscribe()
    }

    /// Records that some node has this version of the directory.
    pub(crate) fn on_reported_version(&self, version: u64) {
        self.reported_version.fetch_max(version, Ordering::Relaxed);
    }

    /// The highest version that any node has reported.
    pub(crate) fn reported_version(&self) -> u64 {
        self.reported_version.load(Ordering::Relaxed)
    }

    /// Whether the catalog follows a replica of the meta range on this node, instead of other nodes.
    pub(crate) fn is_local(&self) -> bool {
        self.is_local.load(Ordering::Acquire)
    }

    pub(crate) fn set_local(&self, is_local: bool) {
        self.is_local.store(is_local, Ordering::Release);
    }

    /// Installs the directory that the store has.
    pub(crate) fn restore(&self, directory: Directory) {
        self.is_restored.store(directory.version() > 0, Ordering::Release);
        self.offer(directory);
    }

    /// Whether the catalog continues from the whole directory of the node's previous incarnation.
    pub(crate) fn is_restored(&self) -> bool {
        self.is_restored.load(Ordering::Acquire)
    }

    /// Installs `directory` if it is newer than the current one, or the catalog is empty.
    pub(crate) fn offer(&self, directory: Directory) {
        self.current.send_if_modified(|current| {
            let newer =
                directory.version() > current.version() || current.ranges().next().is_none();
            if newer {
                *current = Arc::new(directory);
            }
            newer
        });
    }

    /// Waits until `wanted` returns a value for the directory.
    pub(crate) async fn wait_for<T>(&self, mut wanted: impl FnMut(&Directory) -> Option<T>) -> T {
        let mut watch = self.watch();
        loop {
            if let Some(found) = wanted(&watch.borrow_and_update()) {
                return found;
            }
            self.request_refresh();
            if watch.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }
}

pub(crate) fn read_rows(snapshot: &dyn View) -> Result<MetaRows, Error> {
    let internal =
        |error: latitude_range::ApplyError| Error::new(Reason::Internal, error.to_string());
    let reader = Reader::new(RangeId::META, snapshot).map_err(internal)?;
    let everything = ScanRequest {
        span: KeySpan::all(),
        reverse: false,
        limit: usize::MAX,
        bytes_max: usize::MAX,
        keys_only: false,
    };
    let page = reader.scan(&everything).map_err(internal)?;
    let rows = page.rows.into_iter().filter_map(|row| match row.value {
        Some(Value::Register(Some(value))) => Some((row.key.to_vec(), value.to_vec())),
        _ => None,
    });
    Ok(rows.collect())
}

/// The nodes of the cluster according to the store. Prefers the local replica of the meta range.
pub(crate) fn stored_nodes(engine: &dyn Engine, membership: &Membership) -> Vec<NodeRecord> {
    let (meta, founders) = (membership.meta.clone(), &membership.founders);
    let stored = read_rows(&*engine.snapshot()).and_then(|rows| assemble(0, meta, founders, rows));
    match stored {
        Ok(directory) => directory.nodes().cloned().collect(),
        Err(_) => match stored_directory::load(engine, membership) {
            Ok(directory) => directory.nodes().cloned().collect(),
            Err(_) => founders.clone(),
        },
    }
}

/// Builds a directory from the rows of the meta range. During founding, the rows may lack some founders. They
/// are added here, because the node that writes their records must find the meta range's leader.
pub(crate) fn assemble(
    version: u64,
    meta: RangeRecord,
    founders: &[NodeRecord],
    mut rows: MetaRows,
) -> Result<Directory, Error> {
    let holds = |rows: &MetaRows, key: &Key| rows.iter().any(|(row, _)| row == key.as_bytes());
    // The counter is written after the records of all founders.
    if !holds(&rows, &directory_key::next(Counter::Node)) {
        for founder in founders {
            let key = directory_key::node(founder.id);
            if !holds(&rows, &key) {
                rows.push((key.as_bytes().to_vec(), founder.encode()));
            }
        }
    }
    let rows = rows.iter().map(|(key, value)| (key.as_slice(), value.as_slice()));
    Directory::from_rows(version, meta, rows)
        .map_err(|error| Error::new(Reason::Internal, error.to_string()))
}

impl WireRows {
    /// Decodes the record of the meta range and the rows that a peer has sent.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(RangeRecord, MetaRows), Error> {
        let malformed = |error: String| Error::new(Reason::Malformed, error);
        let Self { meta, rows } =
            postcard::from_bytes(bytes).map_err(|error| malformed(error.to_string()))?;
        let meta = RangeRecord::decode(&meta).map_err(|error| malformed(error.to_string()))?;
        if meta.id != RangeId::META {
            return Err(malformed(format!("{} is not the meta range", meta.id)));
        }
        Ok((meta, rows))
    }
}

/// Decodes a whole directory.
pub(crate) fn from_wire(
    version: u64,
    directory: &[u8],
    founders: &[NodeRecord],
) -> Result<Directory, Error> {
    let (meta, rows) = WireRows::decode(directory)?;
    assemble(version, meta, founders, rows)
}

/// Encodes a directory for a peer.
pub(crate) fn to_wire(directory: &Directory) -> Vec<u8> {
    let meta = directory.range(RangeId::META).map(|meta| meta.encode()).unwrap_or_default();
    let rows = WireRows { meta, rows: directory.rows() };
    postcard::to_vec(&rows).expect("our records serialize")
}

#[cfg(test)]
pub(crate) mod tests {
    use latitude_directory::{Address, Change, NodeState};
    use latitude_types::{Epoch, NodeId, StoreId};

    use super::*;

    pub(crate) fn founder(id: u32) -> NodeRecord {
        NodeRecord {
            id: NodeId(id),
            store: StoreId([id as u8; 16]),
            region: "eu".to_string(),
            zone: "a".to_string(),
            address: Address { default: format!("127.0.0.1:{id}"), from_region: Vec::new() },
            state: NodeState::Up,
        }
    }

    pub(crate) fn meta() -> RangeRecord {
        RangeRecord {
            id: RangeId::META,
            epoch: Epoch(1),
            keyspace: KeyspaceId::META,
            span: KeySpan::all(),
            voters: Vec::new(),
            learners: Vec::new(),
            value_type: ValueType::Register,
            value_len_max: 8 << 20,
            log_only: true,
            change: Change::default(),
        }
    }

    /// The nodes in the directory built from `rows`, in a cluster founded by n1 and n2.
    fn nodes(rows: &[(Key, Vec<u8>)]) -> Vec<NodeId> {
        let rows =
            rows.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.clone())).collect();
        let directory = assemble(1, meta(), &[founder(1), founder(2)], rows).unwrap();
        directory.nodes().map(|node| node.id).collect()
    }

    #[test]
    fn founders_are_known_before_their_records_are_written() {
        assert_eq!(nodes(&[]), [NodeId(1), NodeId(2)]);
        let first = (directory_key::node(NodeId(1)), founder(1).encode());
        assert_eq!(nodes(&[first]), [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn a_founded_cluster_takes_its_nodes_from_the_meta_range() {
        let third = (directory_key::node(NodeId(3)), founder(3).encode());
        let counter = (directory_key::next(Counter::Node), b"4".to_vec());
        assert_eq!(nodes(&[third, counter]), [NodeId(3)]);
    }

    /// The node could not reach the meta range, and would pass that directory on to its peers.
    #[test]
    fn a_directory_without_the_meta_range_is_refused() {
        let received = |meta: RangeRecord| {
            let rows = WireRows { meta: meta.encode(), rows: Vec::new() };
            from_wire(1, &postcard::to_vec(&rows).unwrap(), &[founder(1)])
        };
        assert!(received(meta()).is_ok());
        assert!(received(RangeRecord { id: RangeId(7), ..meta() }).is_err());
    }
}
