//! A map from disjoint spans of keys to values. Nodes apply a split at different times, so streams find the range of a
//! delta by its key.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

use latitude_types::{KeySpan, KeyspaceId};

/// The spans of one keyspace, by their first key.
type ByStart<T> = BTreeMap<Vec<u8>, (KeySpan, T)>;

/// Disjoint spans of keys, each with a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Spans<T>(BTreeMap<KeyspaceId, ByStart<T>>);

impl<T> Default for Spans<T> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<T: Clone> Spans<T> {
    /// The value of a key.
    pub fn at(&self, keyspace: KeyspaceId, key: &[u8]) -> Option<&T> {
        let (span, value) = last_up_to(self.0.get(&keyspace)?, key)?;
        span.contains(key).then_some(value)
    }

    /// The value of the last keys below `end`, or of the keyspace's last keys.
    pub fn below(&self, keyspace: KeyspaceId, end: Option<&[u8]>) -> Option<&T> {
        let bounds = (Unbounded, end.map_or(Unbounded, Excluded));
        let (_, (span, value)) = self.0.get(&keyspace)?.range::<[u8], _>(bounds).next_back()?;
        span.end().is_none_or(|own| end.is_some_and(|end| end <= own)).then_some(value)
    }

    /// The spans that share a key with `span`, in order.
    pub fn overlapping<'a>(
        &'a self,
        keyspace: KeyspaceId,
        span: &KeySpan,
    ) -> impl Iterator<Item = &'a (KeySpan, T)> {
        let from_start = self.0.get(&keyspace).into_iter().flat_map(|spans| {
            let first =
                last_up_to(spans, span.start()).filter(|(first, _)| first.contains(span.start()));
            let start = first.map_or(span.start(), |(first, _)| first.start());
            spans.range::<[u8], _>((Included(start), Unbounded)).map(|(_, found)| found)
        });
        from_start.take_while(|(found, _)| span.end().is_none_or(|end| found.start() < end))
    }

    /// The values of the keys of `span`; `None` if a key has none.
    pub fn covering(&self, keyspace: KeyspaceId, span: &KeySpan) -> Option<Vec<&T>> {
        let (mut values, mut next) = (Vec::new(), span.start());
        for (found, value) in self.overlapping(keyspace, span) {
            values.push(found.contains(next).then_some(value)?);
            match found.end().filter(|end| span.contains(end)) {
                Some(end) => next = end,
                None => return Some(values),
            }
        }
        None
    }

    /// Sets the value of the keys of `span`. Other keys keep theirs.
    pub fn set(&mut self, keyspace: KeyspaceId, span: &KeySpan, value: T) {
        self.clear(keyspace, span);
        self.0.entry(keyspace).or_default().insert(span.start().to_vec(), (span.clone(), value));
    }

    /// Removes the values of the keys of `span`. Other keys keep theirs.
    pub fn clear(&mut self, keyspace: KeyspaceId, span: &KeySpan) {
        let touched: Vec<_> = self.overlapping(keyspace, span).cloned().collect();
        let Some(spans) = self.0.get_mut(&keyspace) else { return };
        for (old, value) in touched {
            spans.remove(old.start());
            spans.extend(
                old.without(span).map(|rest| (rest.start().to_vec(), (rest, value.clone()))),
            );
        }
        if spans.is_empty() {
            self.0.remove(&keyspace);
        }
    }

    /// All spans, in order.
    pub fn iter(&self) -> impl Iterator<Item = (KeyspaceId, &KeySpan, &T)> {
        self.0.iter().flat_map(|(keyspace, spans)| {
            spans.values().map(|(span, value)| (*keyspace, span, value))
        })
    }
}

fn last_up_to<'a, T>(spans: &'a ByStart<T>, key: &[u8]) -> Option<&'a (KeySpan, T)> {
    spans.range::<[u8], _>((Unbounded, Included(key))).next_back().map(|(_, found)| found)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: u8 = 4;

    /// Every sequence of three changes, against an array with a value for each key.
    #[test]
    fn spans_agree_with_a_map_of_single_keys() {
        let keyspace = KeyspaceId::FIRST_USER;
        let all: Vec<_> =
            (0..KEYS).flat_map(|start| (start + 1..=KEYS).map(move |end| start..end)).collect();
        let span = |keys: &std::ops::Range<u8>| {
            KeySpan::new(&[keys.start], (keys.end < KEYS).then_some(&[keys.end])).unwrap()
        };
        let choices = 2 * all.len();
        for sequence in 0..choices.pow(3) {
            let (mut spans, mut model) = (Spans::default(), [None; KEYS as usize]);
            for step in 0..3 {
                let choice = sequence / choices.pow(step) % choices;
                let (keys, value) = (&all[choice / 2], choice.is_multiple_of(2).then_some(step));
                match value {
                    Some(value) => spans.set(keyspace, &span(keys), value),
                    None => spans.clear(keyspace, &span(keys)),
                }
                keys.clone().for_each(|key| model[usize::from(key)] = value);
            }
            for keys in &all {
                let value = |key: u8| model[usize::from(key)].as_ref();
                assert_eq!(spans.at(keyspace, &[keys.start]), value(keys.start));
                assert_eq!(spans.below(keyspace, span(keys).end()), value(keys.end - 1));
                assert_eq!(spans.at(KeyspaceId::META, &[keys.start]), None);
                let mut expected: Option<Vec<_>> = keys.clone().map(value).collect();
                expected.iter_mut().for_each(Vec::dedup);
                assert_eq!(spans.covering(keyspace, &span(keys)), expected, "{spans:?}");
            }
        }
    }
}
