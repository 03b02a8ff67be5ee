//! Fuzz tests for directories from peers, identities in a damaged store, and timeout headers.

use latitude_directory::{Address, Change, Directory, NodeRecord, NodeState, RangeRecord};
use latitude_kit::fuzz::fuzz;
use latitude_range::ValueType;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_storage::{Batch, Column, Engine, View, key};
use latitude_types::{
    ClusterId, ClusterIdentity, Epoch, Generation, KeySpan, KeyspaceId, NodeId, RangeId, ReplicaId,
    StoreId,
};

use crate::api::http::parse_timeout;
use crate::cluster::catalog;
use crate::cluster::identity::{Identity, Membership, Plan};
use crate::cluster::stored_directory;

const STORE: StoreId = StoreId([1; 16]);

fn founder() -> NodeRecord {
    NodeRecord {
        id: NodeId(1),
        store: STORE,
        region: "eu".into(),
        zone: "a".into(),
        address: Address { default: "h:1".into(), from_region: vec![("us".into(), "g:2".into())] },
        state: NodeState::Up,
    }
}

fn meta() -> RangeRecord {
    RangeRecord {
        id: RangeId::META,
        epoch: Epoch(1),
        keyspace: KeyspaceId::META,
        span: KeySpan::all(),
        voters: vec![ReplicaId { node: NodeId(1), generation: Generation(1) }],
        learners: Vec::new(),
        value_type: ValueType::Register,
        value_len_max: 8 << 20,
        log_only: true,
        change: Change::default(),
    }
}

#[test]
fn directories() {
    let known = Directory::of_meta(meta(), [founder()]);
    fuzz([catalog::to_wire(&known)], |bytes| {
        let again = |known| catalog::from_wire(9, &catalog::to_wire(known), &[founder()]);
        let Ok(read) = catalog::from_wire(9, bytes, &[founder()]) else { return false };
        // A row's key may name a different node than its value. Encoding corrects that.
        let received = again(&read).expect("a decoded directory can be encoded");
        assert_eq!(again(&received), Ok(received));
        true
    });
}

#[test]
fn identities_in_a_store() {
    let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
    let founders = vec![founder()];
    let membership = Membership { cluster, node: NodeId(1), meta: meta(), founders };
    let plan = Plan { cluster, founders: vec![founder()], meta: meta() };
    let identity = Identity {
        store: STORE,
        starts: 3,
        membership: Some(membership.clone()),
        plan: Some(plan),
        quarantine: Some("it lost writes".into()),
    };
    let row = |identity: &Identity| {
        let mut batch = Batch::new();
        identity.stage(&mut batch);
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        engine.write(batch).unwrap();
        engine.get(Column::Node, &key::node::ident()).unwrap().unwrap()
    };
    fuzz([row(&identity)], |bytes| {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let mut batch = Batch::new();
        batch.put(Column::Node, key::node::ident(), bytes.to_vec());
        batch.put(Column::Node, key::node::cluster(), bytes.to_vec());
        engine.write(batch).unwrap();
        let _ = stored_directory::load(&engine, &membership);
        let Ok(read) = Identity::load(&engine, STORE) else { return false };
        let mut batch = Batch::new();
        read.stage(&mut batch);
        engine.write(batch).unwrap();
        assert_eq!(Identity::load(&engine, STORE), Ok(read));
        true
    });
}

#[test]
fn deadlines_of_calls() {
    fuzz(["5S", "250m", "99999999H", "7u"], |bytes| {
        std::str::from_utf8(bytes).is_ok_and(|text| parse_timeout(text).is_some())
    });
}
