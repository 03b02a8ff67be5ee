//! The marks in version 3 of a position. Each is encoded as its difference from the previous one, because neighbouring
//! ranges have similar keys and times.

use std::collections::BTreeMap;

use latitude_types::{NodeId, OriginTimestamps, Timestamp};
use serde::{Deserialize, Serialize};

use super::{LEN_MAX, Mark, Since, has_too_many};

/// The order of the fields is part of the format.
#[derive(Serialize, Deserialize)]
pub(super) struct Difference {
    /// The key begins with this many bytes of the previous one.
    shared: usize,
    suffix: Vec<u8>,
    since: SinceStep,
    /// `None`: as in the previous mark.
    seen: Option<OriginSteps>,
    unfolded: Option<OriginSteps>,
}

#[derive(Serialize, Deserialize)]
enum SinceStep {
    Now,
    Start,
    After(Step),
    Past(Step),
}

/// A time: its milliseconds after an earlier one, and its counter.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Step(i64, u32);

/// Each origin's step from its time in the previous mark, and the floor.
#[derive(Serialize, Deserialize)]
struct OriginSteps(Vec<(NodeId, Step)>, Timestamp);

impl Step {
    fn between(base: Timestamp, time: Timestamp) -> Self {
        Self(time.ms() as i64 - base.ms() as i64, time.counter())
    }

    /// `None` unless the result is a timestamp.
    fn after(self, base: Timestamp) -> Option<Timestamp> {
        let ms = base.ms().checked_add_signed(self.0).filter(|ms| *ms <= Timestamp::MAX.ms())?;
        let time = Timestamp(Timestamp::from_ms(ms).0 | u64::from(self.1));
        (time.counter() == self.1).then_some(time)
    }
}

impl OriginSteps {
    fn between(base: &OriginTimestamps, times: &OriginTimestamps) -> Option<Self> {
        let step =
            |(node, time): &(NodeId, Timestamp)| (*node, Step::between(base.of(*node), *time));
        (base != times).then(|| Self(times.by_node.iter().map(step).collect(), times.floor))
    }

    fn after(steps: Option<Self>, base: &OriginTimestamps) -> Option<OriginTimestamps> {
        let Some(Self(steps, floor)) = steps else { return Some(base.clone()) };
        let time = |(node, step): (NodeId, Step)| Some((node, step.after(base.of(node))?));
        Some(OriginTimestamps {
            by_node: steps.into_iter().map(time).collect::<Option<_>>()?,
            floor,
        })
    }
}

/// The values from which the next mark differs.
#[derive(Default)]
struct Previous {
    key: Vec<u8>,
    time: Timestamp,
    seen: OriginTimestamps,
    unfolded: OriginTimestamps,
}

impl Previous {
    fn pass(&mut self, key: &[u8], mark: &Mark) {
        let (seen, unfolded) = (mark.seen.clone(), mark.unfolded.clone());
        *self = Self {
            key: key.to_vec(),
            time: mark.since.mark().unwrap_or(self.time),
            seen,
            unfolded,
        };
    }
}

pub(super) fn encode(marks: &BTreeMap<Vec<u8>, Mark>) -> Vec<Difference> {
    let (mut previous, mut differences) = (Previous::default(), Vec::new());
    for (key, mark) in marks {
        let shared =
            key.iter().zip(&previous.key).take_while(|(byte, before)| byte == before).count();
        differences.push(Difference {
            shared,
            suffix: key[shared..].to_vec(),
            since: match mark.since {
                Since::Now => SinceStep::Now,
                Since::Start => SinceStep::Start,
                Since::After(time) => SinceStep::After(Step::between(previous.time, time)),
                Since::Past(time) => SinceStep::Past(Step::between(previous.time, time)),
            },
            seen: OriginSteps::between(&previous.seen, &mark.seen),
            unfolded: OriginSteps::between(&previous.unfolded, &mark.unfolded),
        });
        previous.pass(key, mark);
    }
    differences
}

/// `None` if the marks are invalid, or would exceed the limits of the other versions.
pub(super) fn decode(differences: Vec<Difference>) -> Option<BTreeMap<Vec<u8>, Mark>> {
    let (mut previous, mut marks, mut bytes) = (Previous::default(), BTreeMap::new(), 0);
    for Difference { shared, suffix, since, seen, unfolded } in differences {
        let key = [previous.key.get(..shared)?, &suffix].concat();
        let mark = Mark {
            since: match since {
                SinceStep::Now => Since::Now,
                SinceStep::Start => Since::Start,
                SinceStep::After(step) => Since::After(step.after(previous.time)?),
                SinceStep::Past(step) => Since::Past(step.after(previous.time)?),
            },
            seen: OriginSteps::after(seen, &previous.seen)?,
            unfolded: OriginSteps::after(unfolded, &previous.unfolded)?,
        };
        bytes += key.len()
            + size_of::<Timestamp>() * (mark.seen.by_node.len() + mark.unfolded.by_node.len());
        if bytes > LEN_MAX || has_too_many(&mark) {
            return None;
        }
        previous.pass(&key, &mark);
        marks.insert(key, mark);
    }
    Some(marks)
}

#[cfg(test)]
mod tests {
    use latitude_types::{ClusterId, ClusterIdentity, KeySpan, KeyspaceId};

    use super::super::{MARKS_MAX, Position};
    use super::*;

    /// Each key has this length, and differs from the previous one only in its last bytes.
    fn marks(count: u32, key_len: usize) -> BTreeMap<Vec<u8>, Mark> {
        let mark = |number: u32| {
            let key = [&vec![b'k'; key_len - 4][..], &number.to_be_bytes()].concat();
            let (time, mut seen) = (
                Timestamp::from_ms((1 << 37) + u64::from(number) * 7),
                OriginTimestamps::default(),
            );
            (1..=3).for_each(|node| seen.advance(NodeId(node), time));
            (
                key,
                Mark {
                    since: Since::After(time.next()),
                    seen,
                    unfolded: OriginTimestamps::default(),
                },
            )
        };
        (0..count).map(mark).collect()
    }

    #[test]
    fn similar_marks_with_three_origins_take_under_twenty_bytes() {
        let marks = marks(300, 30);
        assert!(postcard::to_vec(&encode(&marks)).unwrap().len() < 300 * 20);
        assert_eq!(decode(encode(&marks)), Some(marks));
    }

    #[test]
    fn a_compact_position_does_not_expand_beyond_the_limits() {
        let is_accepted = |count, key_len| {
            let marks = marks(count, key_len);
            let span = KeySpan::new(marks.keys().next().unwrap(), None).unwrap();
            let cluster = ClusterIdentity { id: ClusterId([7; 16]), incarnation: 1 };
            let position =
                Position { marks, ..Position::new(cluster, KeyspaceId(16), span, Since::Now) };
            Position::decode(&position.encode_compact()).is_ok()
        };
        assert!(is_accepted(1_000, 4_096) && !is_accepted(1_024, 4_096));
        assert!(is_accepted(MARKS_MAX as u32, 4) && !is_accepted(MARKS_MAX as u32 + 1, 4));
    }
}
