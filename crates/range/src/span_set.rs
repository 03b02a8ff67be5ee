//! The spans that a transaction has scanned, and their division among ranges.

use latitude_types::{KEY_LEN_MAX, Key, KeySpan};
use serde::{Deserialize, Serialize};

/// Sorted spans that neither overlap nor touch. So the pages of a scan become one span.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Vec<KeySpan>")]
pub struct SpanSet(Vec<KeySpan>);

impl SpanSet {
    /// Whether there is no span.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The spans, in order.
    pub fn iter(&self) -> impl Iterator<Item = &KeySpan> {
        self.0.iter()
    }

    /// Whether a span has the key.
    pub fn contains(&self, key: &[u8]) -> bool {
        let started = &self.0[..self.0.partition_point(|span| span.start() <= key)];
        started.last().is_some_and(|span| span.contains(key))
    }

    /// The parts of the spans that are in `bounds`.
    #[must_use]
    pub fn within(&self, bounds: &KeySpan) -> Self {
        Self(self.iter().filter_map(|span| span.intersection(bounds)).collect())
    }
}

impl From<Vec<KeySpan>> for SpanSet {
    fn from(mut spans: Vec<KeySpan>) -> Self {
        spans.sort_unstable();
        spans.dedup_by(|next, merged| {
            let touches = merged.end().is_none_or(|end| next.start() <= end);
            if touches {
                let end = merged.end().zip(next.end()).map(|(first, second)| first.max(second));
                *merged = KeySpan::new(merged.start(), end).expect("the span only grows");
            }
            touches
        });
        Self(spans)
    }
}

impl FromIterator<KeySpan> for SpanSet {
    fn from_iter<I: IntoIterator<Item = KeySpan>>(spans: I) -> Self {
        Vec::from_iter(spans).into()
    }
}

/// The span of the keys from `start` to before `end`, with bounds that are valid keys. `None` if there is no such key.
pub fn span_of_keys(start: &[u8], end: Option<&[u8]>) -> Option<KeySpan> {
    let (first, behind) = (key_from(start)?, end.and_then(key_from));
    KeySpan::new(first.as_bytes(), behind.as_ref().map(Key::as_bytes))
}

/// The lowest key of a [span of keys](span_of_keys), or of a range's piece of it.
pub fn first_key(span: &KeySpan) -> Key {
    key_from(span.start()).expect("the span of a transaction has a key")
}

/// The lowest key at or above a bound.
fn key_from(bound: &[u8]) -> Option<Key> {
    match bound.len() {
        0 => Key::new(&[0]).ok(),
        1..=KEY_LEN_MAX => Key::new(bound).ok(),
        _ => Key::new(KeySpan::prefix(&bound[..KEY_LEN_MAX]).end()?).ok(),
    }
}

/// Cuts a span at the ends of ranges. `range_at` returns the span of the range with a key. If it knows none, the rest is
/// one piece, so the pieces always have every key.
pub fn pieces<'a>(
    span: KeySpan,
    range_at: impl Fn(&[u8]) -> Option<&'a KeySpan>,
) -> impl Iterator<Item = KeySpan> {
    let mut remaining = Some(span);
    std::iter::from_fn(move || {
        let rest = remaining.take()?;
        let cut = range_at(rest.start()).and_then(KeySpan::end).filter(|end| rest.contains(end));
        remaining = cut.and_then(|cut| KeySpan::new(cut, rest.end()));
        KeySpan::new(rest.start(), cut.or(rest.end()))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn bounds_become_keys_and_select_the_same_keys() {
        assert_eq!(span_of_keys(b"", None), KeySpan::new(&[0], None));
        assert_eq!(span_of_keys(b"", Some(&[0])), None);
        let mut behind_longest = vec![0xff; KEY_LEN_MAX + 1];
        assert_eq!(span_of_keys(&behind_longest, None), None);
        assert_eq!(span_of_keys(b"a", Some(&behind_longest)), KeySpan::new(b"a", None));
        behind_longest[0] = b'a';
        assert_eq!(span_of_keys(&behind_longest, None), KeySpan::new(b"b", None));
    }

    proptest! {
        #[test]
        fn cutting_and_merging_keep_exactly_the_keys(
            bounds in prop::collection::vec((0u8..20, prop::option::of(any::<[u8; 1]>())), 0..6),
        ) {
            let span = |(start, end): (u8, Option<[u8; 1]>)| {
                let end = end.map(|[end]| vec![end % 20]);
                KeySpan::new(&[start], end.as_deref())
            };
            let spans: Vec<_> = bounds.into_iter().filter_map(span).collect();
            let ranges = [(0, Some([5])), (5, Some([9]))].map(|bounds| span(bounds).unwrap());
            let range_at = |key: &[u8]| ranges.iter().find(|range| range.contains(key));
            let set: SpanSet = spans.iter().flat_map(|span| pieces(span.clone(), range_at)).collect();
            for key in 0..21 {
                prop_assert_eq!(set.contains(&[key]), spans.iter().any(|span| span.contains(&[key])));
            }
            prop_assert_eq!(set, SpanSet::from(spans));
        }
    }
}
