//! The directory as this node has it, and the task that keeps it current.
//!
//! A node with a replica of the meta range reads it from its own base whenever an entry is applied; any
//! other asks those nodes, all of them, because none knows whether it has the latest. Either way it may be a
//! little old: who acts on it is told so by the range he reaches, and asks for a newer one. Right after a
//! start it may be very old, older than what an earlier incarnation of the node has acted on: see
//! [`replicas`](crate::replica::stored).

use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use latitude_consensus::Group;
use latitude_directory::{
    Counter, Directory, KeyspaceRecord, KeyspaceState, NodeRecord, RangeRecord,
    key as directory_key,
};
use latitude_range::{Reader, ScanRequest, Value, ValueType};
use latitude_rpc::error_from_status;
use latitude_rpc::pb::peer as pb;
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{
    CommitTimestamp, Error, Key, KeySpan, KeyspaceId, Level, NodeId, RangeId, Reason,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::identity::Membership;
use crate::cluster::peers::Peers;
use crate::shared::Shared;

/// How often a node without the meta range asks, unless it is told that it is behind.
const ASK_EVERY: Duration = Duration::from_secs(1);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// While the nodes that have the meta range have not answered for so long, all others are asked as well.
const UNANSWERED: Duration = Duration::from_secs(3);
/// A question about a keyspace that is not known here waits, in each of two steps, at most this long ...
const REFRESH_PATIENCE: Duration = Duration::from_secs(1);
/// ... and so many round trips: for a new connection, the question, and the leader's round with a quorum.
const REFRESH_ROUND_TRIPS: u32 = 4;
/// A replica that does not lead is asked again for so long, and the same round trips: enough for a leader transfer.
const TRANSFER_WITHIN: Duration = Duration::from_millis(400);
/// After so long without an answer the next one is asked as well.
const HEDGE_AFTER: Duration = Duration::from_millis(150);

/// The directory as this node has it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Catalog {
    current: Arc<watch::Sender<Arc<Directory>>>,
    /// Changes when a newer one seems to exist.
    behind: Arc<watch::Sender<()>>,
}

/// Keys and values of the meta range.
type MetaRows = Vec<(Vec<u8>, Vec<u8>)>;

/// The rows of the meta range, as they travel between nodes.
#[derive(Serialize, Deserialize)]
struct WireRows {
    meta: Vec<u8>,
    rows: MetaRows,
}

/// The keyspace of the meta range, which is in no directory.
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
    })
}

impl Catalog {
    pub(crate) fn new() -> Self {
        Self {
            current: Arc::new(watch::Sender::new(Arc::default())),
            behind: Arc::new(watch::Sender::new(())),
        }
    }

    /// The directory as it is known now.
    pub(crate) fn current(&self) -> Arc<Directory> {
        Arc::clone(&self.current.borrow())
    }

    /// Watches it change.
    pub(crate) fn watch(&self) -> watch::Receiver<Arc<Directory>> {
        self.current.subscribe()
    }

    /// Says that a newer one seems to exist.
    pub(crate) fn is_behind(&self) {
        self.behind.send_replace(());
    }

    /// Takes a directory unless the one known is newer.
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

    /// Waits for a directory in which `wanted` finds something.
    pub(crate) async fn wait_for<T>(&self, mut wanted: impl FnMut(&Directory) -> Option<T>) -> T {
        let mut watch = self.watch();
        loop {
            if let Some(found) = wanted(&watch.borrow_and_update()) {
                return found;
            }
            self.is_behind();
            if watch.changed().await.is_err() {
                pending::<()>().await;
            }
        }
    }
}

/// The meta range's rows and the index they stand for, from one snapshot of this node's replica.
pub(crate) fn read(shared: &Shared, group: &Group) -> Result<(u64, MetaRows), Error> {
    let snapshot = shared.engine.snapshot();
    let version = group.applied_in(&*snapshot);
    let version = version.map_err(|error| Error::new(Reason::Internal, error.to_string()))?.index;
    Ok((version, read_rows(&*snapshot)?))
}

fn read_rows(snapshot: &dyn View) -> Result<MetaRows, Error> {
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

/// The nodes of a cluster as this node's store has them: from its replica of the meta range, if it has one.
pub(crate) fn stored_nodes(engine: &dyn Engine, membership: &Membership) -> Vec<NodeRecord> {
    let (meta, founders) = (membership.meta.clone(), &membership.founders);
    let stored = read_rows(&*engine.snapshot()).and_then(|rows| assemble(0, meta, founders, rows));
    match stored {
        Ok(directory) => directory.nodes().cloned().collect(),
        Err(_) => match known_before(engine, membership) {
            Ok(directory) => directory.nodes().cloned().collect(),
            Err(_) => founders.clone(),
        },
    }
}

/// Where the meta range and the nodes were, as a node without a replica of the meta range must know when it starts
/// again.
#[derive(Serialize, Deserialize)]
struct Noted {
    meta: Vec<u8>,
    nodes: Vec<Vec<u8>>,
}

/// What a node knows of its cluster when it starts: as it was noted last or, if it never was, when the node came in.
pub(crate) fn known_before(
    engine: &dyn Engine,
    membership: &Membership,
) -> Result<Directory, String> {
    let row = engine.get(Column::Node, &key::node::cluster()).map_err(|error| error.to_string())?;
    let Some(row) = row else {
        return Ok(Directory::of_meta(membership.meta.clone(), membership.founders.clone()));
    };
    let noted: Noted = postcard::from_bytes(&row).map_err(|error| error.to_string())?;
    let meta = RangeRecord::decode(&noted.meta).map_err(|error| error.to_string())?;
    let nodes = noted.nodes.iter().map(|node| NodeRecord::decode(node));
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>().map_err(|error| error.to_string())?;
    Ok(Directory::of_meta(meta, nodes))
}

/// Notes where the meta range and the nodes are, whenever that changes.
pub(crate) async fn keep_noted(shared: Arc<Shared>) {
    let mut watch = shared.catalog.watch();
    let mut last = None;
    loop {
        let directory = Arc::clone(&watch.borrow_and_update());
        if directory.version() > 0
            && let Some(meta) = directory.range(RangeId::META)
        {
            let nodes = directory.nodes().map(NodeRecord::encode).collect();
            let noted = postcard::to_stdvec(&Noted { meta: meta.encode(), nodes });
            let noted = noted.expect("our records serialize");
            if last.as_ref() != Some(&noted) {
                let mut batch = Batch::new();
                batch.put(Column::Node, key::node::cluster(), noted.clone());
                // It is durable with what is synced next. Lost, the one before it serves nearly as well.
                match shared.engine.write(batch) {
                    Ok(()) => last = Some(noted),
                    Err(error) => tracing::warn!(%error, "where the cluster is cannot be noted"),
                }
            }
        }
        tokio::select! {
            biased;
            () = shared.stop.cancelled() => return,
            changed = watch.changed() => if changed.is_err() { return },
        }
    }
}

/// The directory of the meta range's rows. As long as the cluster is being founded they may lack
/// founders, which are known all the same: the node that writes their records must find the meta range's
/// leader.
fn assemble(
    version: u64,
    meta: RangeRecord,
    founders: &[NodeRecord],
    mut rows: MetaRows,
) -> Result<Directory, Error> {
    let holds = |rows: &MetaRows, key: &Key| rows.iter().any(|(row, _)| row == key.as_bytes());
    // Written when every founder's record is.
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

/// Answers another node that asks for the directory.
pub(crate) async fn answer(
    shared: &Shared,
    request: &pb::DirectoryRequest,
) -> Result<pb::DirectoryReply, Error> {
    let no_replica =
        || Error::new(Reason::RangeNotHere, "this node has no replica of the meta range");
    if request.strict {
        let meta = shared.range(RangeId::META).ok_or_else(no_replica)?;
        meta.strict_read_barrier(CommitTimestamp::ZERO).await?;
    }
    let Some(group) = shared.registry.get(RangeId::META) else {
        return answer_by_hearsay(shared, request).ok_or_else(no_replica);
    };
    let applied = group.applied_position().0.index;
    if applied <= request.version {
        return Ok(pb::DirectoryReply { version: applied, directory: None });
    }
    let membership = shared
        .membership()
        .ok_or_else(|| Error::new(Reason::NotInitialized, "in no cluster yet"))?;
    let (version, rows) = read(shared, &group)?;
    let rows = WireRows { meta: membership.meta.encode(), rows };
    let bytes = postcard::to_stdvec(&rows).expect("our records serialize");
    Ok(pb::DirectoryReply { version, directory: Some(bytes.into()) })
}

/// What this node has heard from others, for one that has not found any of those.
fn answer_by_hearsay(
    shared: &Shared,
    request: &pb::DirectoryRequest,
) -> Option<pb::DirectoryReply> {
    let directory = shared.catalog.current();
    let version = directory.version();
    if request.strict || version == 0 {
        return None;
    }
    let is_news = version > request.version;
    let told = is_news.then(|| to_wire(&directory).into());
    Some(pb::DirectoryReply { version, directory: told })
}

/// Waits, for a moment, until the catalog is not older than this call. Whether it is not.
///
/// Only the leader of the meta range can tell. The replica that is thought to lead is asked first, and each other one a
/// little after the one before, so that a silent one keeps from nothing.
pub(crate) async fn refresh(shared: &Shared) -> bool {
    let meta = shared.range(RangeId::META);
    let own = meta.as_ref().map(|meta| meta.group.replica().node);
    let leader = meta.and_then(|meta| meta.group.leadership().leader).map(|leader| leader.node);
    let mut holders: Vec<_> = own.into_iter().chain(others_with_meta(shared)).collect();
    holders.sort_by_key(|node| Some(*node) != leader);
    let far =
        REFRESH_ROUND_TRIPS * shared.peers.get().map(Peers::round_trip_max).unwrap_or_default();
    let transferred = Instant::now() + TRANSFER_WITHIN + far;
    let asked = holders.into_iter().zip(0..).map(|(node, place)| async move {
        if place > 0 {
            sleep(HEDGE_AFTER * place).await;
        }
        loop {
            match proved_version(shared, node).await {
                // The leadership may be on its way to this node.
                Err(Reason::NotLeader | Reason::NoLeader) if Instant::now() < transferred => {
                    sleep(HEDGE_AFTER).await
                }
                proved => return proved.ok(),
            }
        }
    });
    let asked: FuturesUnordered<_> = asked.map(FutureExt::boxed).collect();
    let newest = async { pin!(asked.filter_map(ready)).next().await };
    let patience = REFRESH_PATIENCE + far;
    let Ok(Some(version)) = timeout(patience, newest).await else { return false };
    let reached =
        shared.catalog.wait_for(|directory| (directory.version() >= version).then_some(()));
    timeout(patience, reached).await.is_ok()
}

/// The version of the directory after a strict read at a node.
async fn proved_version(shared: &Shared, node: NodeId) -> Result<u64, Reason> {
    let request = pb::DirectoryRequest { version: u64::MAX, strict: true };
    let reply = if shared.node().is_ok_and(|own| own == node) {
        answer(shared, &request).await
    } else {
        let mut client = shared.peers().client(node).map_err(|_| Reason::Unreachable)?;
        let reply = client.directory(request).await;
        reply.map(tonic::Response::into_inner).map_err(|status| error_from_status(&status))
    };
    reply.map(|reply| reply.version).map_err(|error| error.reason)
}

/// The other nodes that have a replica of the meta range, as far as is known.
fn others_with_meta(shared: &Shared) -> Vec<NodeId> {
    let (own, directory) = (shared.node().ok(), shared.catalog.current());
    let replicas = directory.range(RangeId::META).into_iter().flat_map(|meta| meta.replicas());
    replicas.map(|replica| replica.node).filter(|node| Some(*node) != own).collect()
}

/// Keeps the catalog current for as long as the node runs.
pub(crate) async fn keep(shared: Arc<Shared>) {
    let stop = shared.stop.clone();
    tokio::select! {
        biased;
        () = stop.cancelled() => {}
        () = keep_current(shared) => {}
    }
}

async fn keep_current(shared: Arc<Shared>) {
    loop {
        match shared.registry.get(RangeId::META) {
            Some(group) => tokio::select! {
                biased;
                () = follow(&shared, &group) => {}
                () = ask_if_left_out(&shared, &group) => {}
            },
            None => tokio::select! {
                biased;
                () = own_replica(&shared) => {}
                () = ask_around(&shared) => {}
            },
        }
    }
}

/// Resolves when this node's own replica of the meta range has been opened.
async fn own_replica(shared: &Shared) {
    let mut behind = shared.catalog.behind.subscribe();
    while shared.registry.get(RangeId::META).is_none() {
        // The node that opens it says that it knows more.
        if behind.changed().await.is_err() {
            pending::<()>().await;
        }
    }
}

/// Follows this node's own replica of the meta range until it goes.
async fn follow(shared: &Shared, group: &Group) {
    let mut applied = pin!(group.watch_applied());
    loop {
        let read = shared.membership().map(|membership| {
            let (version, rows) = read(shared, group)?;
            assemble(version, membership.meta, &membership.founders, rows)
        });
        match read {
            Some(Ok(directory)) => shared.catalog.offer(directory),
            Some(Err(error)) => tracing::error!(%error, "the meta range cannot be read"),
            None => {}
        }
        if applied.next().await.is_none() {
            return;
        }
    }
}

/// Asks other nodes while this one's replica of the meta range may miss what they know: it hears no leader, or has been
/// removed. A removed member is not told so by its log.
async fn ask_if_left_out(shared: &Shared, group: &Group) {
    loop {
        sleep(ASK_EVERY).await;
        let (own, directory) = (group.replica(), shared.catalog.current());
        let rests = |meta: &Arc<RangeRecord>| {
            meta.voters.iter().chain(&meta.learners).any(|replica| *replica == own)
        };
        if group.leadership().leader.is_none() || !directory.range(RangeId::META).is_some_and(rests)
        {
            ask_everyone(shared).await;
        }
    }
}

/// Asks every other node once what it knows.
async fn ask_everyone(shared: &Shared) {
    let (own, directory) = (shared.node().ok(), shared.catalog.current());
    let others = directory.nodes().map(|node| node.id).filter(|node| Some(*node) != own);
    let asked = others.map(|node| async move {
        if let Some(Some(directory)) = ask(shared, node).await {
            shared.catalog.offer(directory);
        }
    });
    join_all(asked.collect::<Vec<_>>()).await;
}

/// Asks the nodes that have the meta range, each by itself, for ever: one that is cut off or has not caught up hides
/// nothing that another one knows. While none answers, the others are asked: the meta range may have moved.
async fn ask_around(shared: &Shared) {
    loop {
        let holders = others_with_meta(shared);
        let answered = Mutex::new(Instant::now());
        let asked = holders.iter().map(|node| keep_asking(shared, *node, &answered));
        let asked = async {
            join_all(asked).await;
            // There is no other one.
            pending::<()>().await;
        };
        let moved = async {
            loop {
                sleep(ASK_EVERY).await;
                if others_with_meta(shared) != holders {
                    return;
                }
                let silent = answered.lock().elapsed();
                if silent > UNANSWERED {
                    ask_everyone(shared).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = asked => {}
            () = moved => {}
        }
    }
}

async fn keep_asking(shared: &Shared, node: NodeId, answered: &Mutex<Instant>) {
    let mut behind = shared.catalog.behind.subscribe();
    loop {
        if let Some(news) = ask(shared, node).await {
            *answered.lock() = Instant::now();
            if let Some(directory) = news {
                shared.catalog.offer(directory);
            }
        }
        // Either the time is up or a request found out that the catalog is old, maybe while it was asked.
        let _ = timeout(ASK_EVERY, behind.changed()).await;
    }
}

/// What a node knows that is newer than what is known here, if anything. `None`: it has not answered.
async fn ask(shared: &Shared, node: NodeId) -> Option<Option<Directory>> {
    let membership = shared.membership()?;
    let mut client = shared.peers().client(node).ok()?;
    let version = shared.catalog.current().version();
    let request = pb::DirectoryRequest { version, strict: false };
    let reply = timeout(ASK_TIMEOUT, client.directory(request)).await.ok()?.ok()?;
    let pb::DirectoryReply { version, directory } = reply.into_inner();
    let Some(directory) = directory else { return Some(None) };
    let read = from_wire(version, &directory, &membership.founders);
    read.inspect_err(
        |error| tracing::warn!(peer = %node, %error, "a directory that cannot be read"),
    )
    .ok()
    .map(Some)
}

/// The directory that another node has told.
pub(crate) fn from_wire(
    version: u64,
    directory: &[u8],
    founders: &[NodeRecord],
) -> Result<Directory, Error> {
    let malformed = |error: String| Error::new(Reason::Malformed, error);
    let WireRows { meta, rows } =
        postcard::from_bytes(directory).map_err(|error| malformed(error.to_string()))?;
    let meta = RangeRecord::decode(&meta).map_err(|error| malformed(error.to_string()))?;
    if meta.id != RangeId::META {
        return Err(malformed(format!("{} is not the meta range", meta.id)));
    }
    assemble(version, meta, founders, rows)
}

/// The same directory, to be told.
pub(crate) fn to_wire(directory: &Directory) -> Vec<u8> {
    let meta = directory.range(RangeId::META).map(|meta| meta.encode()).unwrap_or_default();
    let rows = WireRows { meta, rows: directory.rows() };
    postcard::to_stdvec(&rows).expect("our records serialize")
}

#[cfg(test)]
mod tests {
    use latitude_directory::{Address, Change, NodeState};
    use latitude_types::{Epoch, NodeId, StoreId};

    use super::*;

    fn founder(id: u32) -> NodeRecord {
        NodeRecord {
            id: NodeId(id),
            store: StoreId([id as u8; 16]),
            region: "eu".to_string(),
            zone: "a".to_string(),
            address: Address { default: format!("127.0.0.1:{id}"), from_region: Vec::new() },
            state: NodeState::Up,
        }
    }

    fn meta() -> RangeRecord {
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

    /// The nodes of a directory after these rows, of a cluster founded by n1 and n2.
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
    fn once_a_cluster_is_founded_its_nodes_are_those_of_the_meta_range() {
        let third = (directory_key::node(NodeId(3)), founder(3).encode());
        let counter = (directory_key::next(Counter::Node), b"4".to_vec());
        assert_eq!(nodes(&[third, counter]), [NodeId(3)]);
    }

    /// The node would know no way to the meta range, and tell others of none.
    #[test]
    fn a_directory_without_the_meta_range_is_refused() {
        let told = |meta: RangeRecord| {
            let rows = WireRows { meta: meta.encode(), rows: Vec::new() };
            from_wire(1, &postcard::to_stdvec(&rows).unwrap(), &[founder(1)])
        };
        assert!(told(meta()).is_ok());
        assert!(told(RangeRecord { id: RangeId(7), ..meta() }).is_err());
    }
}
