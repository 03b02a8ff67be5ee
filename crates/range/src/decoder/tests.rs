use latitude_crdt::{Content, Edit, Op, ValueType};
use latitude_storage::Engine;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::{KeySpan, NodeId, RangeId, Timestamp};

use super::*;
use crate::fuzz::{delta, entry, operation};
use crate::row::counts;
use crate::{
    Body, History, Operation, Range, RangeMeta, Reader, Rewind, ScanRequest, Staged, VisibleDeltas,
    Write,
};

const RANGE: RangeId = RangeId(4);
/// A set of this many elements is large, and one of half as many is not.
const LARGE: usize = 1_200;

struct Store {
    engine: MemoryEngine,
    range: Range,
    history: History,
    ms: u64,
}

fn key(name: &str) -> Key {
    Key::new(name.as_bytes()).unwrap()
}

fn add(count: usize) -> Op {
    let add = (0..count).map(|index| format!("{index:08}").into()).collect();
    Op::Edit(Box::new(Edit { add, ..Edit::default() }))
}

impl Store {
    fn new(value_type: ValueType) -> Self {
        let engine = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let meta = RangeMeta::new(RANGE, KeyspaceId(16), KeySpan::all(), 1024, false);
        let mut staged = Staged::new(&engine);
        Range::create(&RangeMeta { value_type, ..meta }, &mut staged);
        engine.write(staged.into_batch()).unwrap();
        let range = Range::open(RANGE, &engine).unwrap();
        let mut store = Self { engine, range, history: History::default(), ms: 8 };
        store.apply(Body::Admit(NodeId(2)));
        store
    }

    fn apply(&mut self, body: Body) {
        self.ms += 1;
        let mut staged = Staged::new(&self.engine).keeping_replaced(true);
        let applied = self.range.apply(&entry(self.ms, body), &mut staged).unwrap();
        assert!(applied.replies.iter().all(|reply| reply.result.is_ok()));
        self.history.append(staged.take_replaced());
        self.engine.write(staged.into_batch()).unwrap();
    }

    fn write(&mut self, name: &str, op: Op) {
        let write = Operation { key: key(name), removed_ids: vec![], ..operation(self.ms, op) };
        self.apply(Body::Write(Write { segments: vec![], operations: vec![write] }));
    }

    fn reader(&self) -> Reader<'_> {
        Reader::new(RANGE, &self.engine).unwrap()
    }
}

/// Whether a read exceeds its allowance, and the number of rows that it decodes.
fn limited<T>(
    reader: Reader<'_>,
    read: impl Fn(&Reader<'_>) -> Result<T, ApplyError>,
) -> (bool, usize) {
    let allowance = Allowance::default();
    counts::take();
    let failed = read(&reader.decoding(Decoder::Limited(&allowance))).is_err();
    assert_eq!(failed, allowance.is_exceeded());
    (failed, counts::take().0)
}

#[test]
fn a_limited_read_stops_before_it_decodes_too_much() {
    let mut store = Store::new(ValueType::Set);
    for (name, count) in [("a", LARGE / 2), ("b", LARGE / 2), ("large", LARGE)] {
        store.write(name, add(count));
    }
    assert_eq!(limited(store.reader(), |reader| reader.get(&key("a"))), (false, 1));
    assert_eq!(limited(store.reader(), |reader| reader.get(&key("large"))), (true, 0));
    let span = KeySpan::new(b"a", Some(b"c")).unwrap();
    let scan = ScanRequest { span, reverse: false, limit: 9, bytes_max: 1 << 20, keys_only: true };
    assert_eq!(limited(store.reader(), |reader| reader.scan(&scan)), (true, 1));

    let mut registers = Store::new(ValueType::Register);
    registers.write("k", Op::Put { value: vec![0; 2 * SMALL_WORK_BYTES_MAX].into() });
    assert_eq!(limited(registers.reader(), |reader| reader.get(&key("k"))), (false, 1));
}

#[test]
#[expect(clippy::disallowed_methods, reason = "it tests the reader itself")]
fn deltas_and_replaced_rows_count_too() {
    let mut store = Store::new(ValueType::Set);
    let mut deltas = VisibleDeltas::default();
    deltas.insert(Arc::new(delta(1, add(4 * LARGE))));
    let get = |reader: &Reader<'_>| reader.get(&key("k"));
    assert_eq!(limited(store.reader().with_deltas(deltas), get), (true, 0));

    store.write("k", add(LARGE));
    let time = Timestamp::from_ms(store.ms);
    store.write("k", Op::Delete);
    let lookup = |key: &Key| store.history.replaced_after(key, time);
    let rewind = Rewind::new(store.range.meta(), time, &lookup);
    assert_eq!(limited(store.reader().rewinding(&rewind), get), (true, 1));
}

#[test]
fn readers_share_a_row_only_if_their_snapshots_have_the_same_one() {
    let (mut store, shared) = (Store::new(ValueType::Set), SharedRows::default());
    let get = |store: &Store| {
        let reader = store.reader().decoding(Decoder::Shared(&shared));
        reader.get_shared(&key("k")).unwrap().unwrap()
    };
    store.write("k", add(LARGE));
    counts::take();
    let rows: Vec<_> = (0..50).map(|_| get(&store)).collect();
    assert!(rows.iter().all(|row| Arc::ptr_eq(row, &rows[0])));
    let copy = store.reader().decoding(Decoder::Shared(&shared)).get(&key("k")).unwrap();
    assert_eq!((copy.as_ref(), counts::take().0), (Some(&*rows[0]), 1));

    // The new row has the same length.
    store.write("k", add(1));
    assert_eq!(Some(Arc::unwrap_or_clone(get(&store))), store.reader().get(&key("k")).unwrap());
    assert_eq!(shared.rows.lock().unwrap().len(), 1);
}

#[test]
fn the_shared_rows_stay_within_their_limits() {
    let mut store = Store::new(ValueType::Set);
    store.write("k", add(1));
    let row = store.reader().get(&key("k")).unwrap().unwrap();
    for (len, kept) in [(1, SHARED_ROWS_MAX), (SHARED_BYTES_MAX / 4, 3), (SHARED_BYTES_MAX, 1)] {
        let content = Content::Plain(vec![0; len].into());
        let encoded = Bytes::from(ValueRow { content, ..row.clone() }.encode());
        let shared = SharedRows::default();
        for keyspace in 0..=SHARED_ROWS_MAX as u32 {
            shared.decode(KeyspaceId(keyspace), &key("k"), encoded.clone()).unwrap();
        }
        assert_eq!(shared.rows.lock().unwrap().len(), kept);
    }
}
