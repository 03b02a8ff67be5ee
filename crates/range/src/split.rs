//! Divides a range in two. No row of a key moves: the spans in the two ranges' metadata decide which range owns it.

use latitude_types::{Epoch, KeySpan};

use crate::command::Split;
use crate::meta::RangeMeta;

impl Split {
    /// Shrinks the parent, whose last entry is this split, and returns the child. `None`: the split has no effect.
    pub(crate) fn divide(&self, parent: &mut RangeMeta) -> Option<RangeMeta> {
        if self.epoch != parent.epoch {
            return None;
        }
        let left = KeySpan::new(parent.span.start(), Some(self.at.as_bytes()))?;
        let right = KeySpan::new(self.at.as_bytes(), parent.span.end())?;
        parent.epoch = Epoch(parent.epoch.0.checked_add(1)?);
        parent.span = left;
        Some(RangeMeta {
            id: self.child,
            span: right,
            floor: parent.last_commit_ts,
            merging: None,
            ..parent.clone()
        })
    }
}

#[cfg(test)]
mod tests {
    use latitude_crdt::Op;
    use latitude_storage::Engine;
    use latitude_storage::memory::{MemoryDisk, MemoryEngine};
    use latitude_types::{
        ClientId, CommitTimestamp, Key, KeyspaceId, Level, NodeId, OperationId, OperationKind,
        RangeId, Timestamp,
    };

    use super::*;
    use crate::{Applied, Body, Entry, Operation, Range, Refusal, Staged, Write};

    const PARENT: RangeId = RangeId(4);
    const CHILD: RangeId = RangeId(9);
    const MEMBERS_AT: u64 = 7;

    fn store() -> MemoryEngine {
        let store = MemoryEngine::open(&MemoryDisk::new()).unwrap();
        let span = KeySpan::new(b"c", Some(b"y")).unwrap();
        let mut staged = Staged::new(&store);
        Range::create(&RangeMeta::new(PARENT, KeyspaceId::FIRST_USER, span, 9, false), &mut staged);
        store.write(staged.into_batch()).unwrap();
        store
    }

    /// Applies an entry from its bytes, to a range that is opened from its rows.
    fn apply(store: &MemoryEngine, range: RangeId, ms: u64, body: Body) -> Applied {
        let commit_ts = CommitTimestamp { time: Timestamp::from_ms(ms), node: NodeId(1) };
        let entry =
            Entry { commit_ts, range, epoch: Epoch(1), keyspace: KeyspaceId::FIRST_USER, body };
        let entry = Entry::decode(&entry.encode()).unwrap().for_membership(MEMBERS_AT);
        let mut staged = Staged::new(store);
        let mut applied = Range::open(range, store).unwrap().apply(&entry, &mut staged).unwrap();
        applied.child.iter_mut().for_each(|child| child.stage(&mut staged));
        store.write(staged.into_batch()).unwrap();
        applied
    }

    fn at(key: &str) -> Split {
        Split {
            at: Key::new(key.as_bytes()).unwrap(),
            child: CHILD,
            epoch: Epoch(1),
            members_at: MEMBERS_AT,
        }
    }

    fn put_x(sequence: u64) -> Body {
        let operation = Operation {
            id: OperationId {
                birth: Timestamp::from_ms(1),
                client: ClientId([1; 16]),
                sequence,
                kind: OperationKind::Log,
            },
            answered_below: 0,
            level: Level::Strict,
            key: Key::new(b"x").unwrap(),
            op: Op::Put { value: "v".into() },
            removed_ids: Vec::new(),
            must_fold: Default::default(),
            deps: Default::default(),
            extensions: Vec::new(),
        };
        Body::Write(Write { segments: Vec::new(), operations: vec![operation] })
    }

    #[test]
    fn m34_a_split_has_no_effect_in_another_state_than_its_proposer_checked() {
        let others = [Split { members_at: 6, ..at("m") }, Split { epoch: Epoch(2), ..at("m") }];
        for split in ["a", "c", "y", "z"].map(at).into_iter().chain(others) {
            let store = store();
            assert_eq!(
                apply(&store, PARENT, 10, Body::Split(split.clone())).child,
                None,
                "{split:?}"
            );
            assert_eq!(Range::open(PARENT, &store).unwrap().meta().span.to_string(), "[c, y)");
        }
    }

    #[test]
    fn m36_a_retry_finds_its_first_result_in_the_child() {
        let store = store();
        let put = |range, ms, sequence| apply(&store, range, ms, put_x(sequence)).replies.remove(0);
        let first = put(PARENT, 10, 1);
        apply(&store, PARENT, 20, Body::Split(at("m")));
        assert_eq!(put(PARENT, 30, 2).result, Err(Refusal::Moved));
        assert_eq!(put(CHILD, 15, 2).result, Err(Refusal::StaleTimestamp));
        let again = put(CHILD, 25, 1);
        assert_eq!((again.duplicate, again.result), (true, first.result));
        assert!(put(CHILD, 26, 2).result.is_ok());
    }

    /// These bytes are in logs.
    #[test]
    fn the_layout_never_changes() {
        assert_eq!(postcard::to_vec(&at("m")).unwrap(), [1, b'm', 9, 1, 7]);
    }
}
