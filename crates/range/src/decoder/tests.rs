use latitude_crdt::{CONTENT_LEN_MAX, Content, Edit, Op, ValueType};
use latitude_storage::Engine;
use latitude_storage::memory::{MemoryDisk, MemoryEngine};
use latitude_types::{KeySpan, NodeId, RangeId, Timestamp};

use super::*;
use crate::fuzz::{delta, entry, operation};
use crate::row::counts;
use crate::{
    Body, Delta, History, Operation, Range, RangeMeta, Reader, Rewind, ScanRequest, Staged,
    VisibleDeltas, Write,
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
fn the_count_of_a_shared_row_follows_its_writes_and_a_small_row_is_forgotten() {
    let (mut store, shared) = (Store::new(ValueType::Set), SharedRows::default());
    for (op, count) in [(add(LARGE), LARGE), (add(LARGE + 1), LARGE + 1), (Op::Delete, 0)] {
        store.write("k", op);
        let reader = store.reader().decoding(Decoder::Shared(&shared));
        for _ in 0..2 {
            assert_eq!(reader.count(&reader.get_shared(&key("k")).unwrap().unwrap()), count);
        }
        assert_eq!(shared.last_of(KeyspaceId(16), &key("k")).is_some(), count > 0);
    }
}

#[test]
fn a_local_write_removes_the_same_ids_without_a_copy_of_the_set() {
    let (mut store, shared) = (Store::new(ValueType::Set), SharedRows::default());
    store.write("k", add(LARGE));
    let stored = store.reader().get(&key("k")).unwrap().unwrap();
    let name = |index: usize| Bytes::from(format!("{index:08}"));
    let remove = |index| Op::SetRemove { element: name(index) };
    // Element 0 is removed, element 1 gets many copies, and one element is new.
    let mut deltas = VisibleDeltas::default();
    let removed_ids = vec![stored.content.elements()[0].id];
    deltas.insert(Arc::new(Delta { removed_ids, ..delta(100, remove(0)) }));
    for (sequence, index) in (101..).zip([1, 1, 1, 1, 1, 1, LARGE]) {
        let delta = delta(sequence, Op::SetAdd { element: name(index) });
        deltas.insert(Arc::new(Delta { removed_ids: vec![], ..delta }));
    }
    let reader = store.reader().with_deltas(deltas).decoding(Decoder::Shared(&shared));
    let whole = reader.get(&key("k")).unwrap().unwrap();
    let edit = Edit { remove: vec![name(9), name(0), name(2)], ..Edit::default() };
    let ops = [0, 1, 2, LARGE, LARGE + 1]
        .into_iter()
        .flat_map(|index| [remove(index), Op::SetAdd { element: name(index) }])
        .chain([Op::Edit(Box::new(edit)), Op::Delete]);
    let id = delta(200, Op::Delete).id;
    for op in ops {
        let part = reader.get_for_write(&key("k"), &op).unwrap().unwrap();
        assert_eq!(part.state().ids_removed_by(&id, &op), whole.state().ids_removed_by(&id, &op));
        assert_eq!(part.content.elements().len() < 20, op != Op::Delete, "{op:?}");
        assert_eq!(ValueRow { content: whole.content.clone(), ..part }, whole);
    }
}

#[test]
fn a_local_write_finds_a_map_full_if_its_row_and_its_deltas_fill_it_together() {
    let put =
        |field: &'static str, len| Op::MapPut { field: field.into(), value: vec![0; len].into() };
    let (mut store, shared) = (Store::new(ValueType::Map), SharedRows::default());
    store.write("k", put("stored", CONTENT_LEN_MAX / 2));
    for (unfolded_len, has_room) in [(1, true), (CONTENT_LEN_MAX / 2, false)] {
        let mut deltas = VisibleDeltas::default();
        deltas.insert(Arc::new(delta(100, put("unfolded", unfolded_len))));
        let reader = store.reader().with_deltas(deltas).decoding(Decoder::Shared(&shared));
        let op = put("new", 1);
        let seen = reader.get_for_write(&key("k"), &op).unwrap().unwrap();
        assert_eq!(seen.content.has_room_for(ValueType::Map, &op, &[]), has_room);
    }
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
