//! Follows a JSON pointer in one pass over a document. It builds no `serde_json::Value`, which would round numbers.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The JSON text at a pointer. `None` if there is none, or if the document is not JSON.
pub(super) fn find<'a>(document: &'a [u8], pointer: &str) -> Option<&'a str> {
    let mut parser = serde_json::Deserializer::from_str(str::from_utf8(document).ok()?);
    let found = Pointer(pointer).deserialize(&mut parser).ok()?;
    parser.end().ok().and(found)
}

/// Splits a pointer into its first name, without escapes, and the rest. `None` if it is empty.
pub(super) fn split(pointer: &str) -> Option<(Cow<'_, str>, &str)> {
    let path = pointer.strip_prefix('/')?;
    let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
    match name.contains('~') {
        true => Some((name.replace("~1", "/").replace("~0", "~").into(), rest)),
        false => Some((name.into(), rest)),
    }
}

struct Pointer<'a>(&'a str);

impl<'de> DeserializeSeed<'de> for Pointer<'_> {
    type Value = Option<&'de str>;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Self::Value, D::Error> {
        match split(self.0) {
            Some((name, rest)) => parser.deserialize_any(Step { name, rest }),
            None => <&RawValue>::deserialize(parser).map(|found| Some(found.get())),
        }
    }
}

/// Enters one member of an object or an array, and skips the others.
struct Step<'a> {
    name: Cow<'a, str>,
    rest: &'a str,
}

#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> Visitor<'de> for Step<'_> {
    type Value = Option<&'de str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    /// If a name is repeated, its last value counts.
    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some(Name(name)) = members.next_key()? {
            if name == self.name {
                found = members.next_value_seed(Pointer(self.rest))?;
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let is_canonical = self.name == "0" || !self.name.starts_with(['0', '+']);
        let index = self.name.parse().ok().filter(|_| is_canonical);
        for _ in 0..index.unwrap_or(usize::MAX) {
            if elements.next_element::<IgnoredAny>()?.is_none() {
                return Ok(None);
            }
        }
        let Some(found) = elements.next_element_seed(Pointer(self.rest))? else { return Ok(None) };
        IgnoredAny.visit_seq(elements).map(|_| found)
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self::Value, E> {
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value as Json;

    use super::*;

    fn document() -> impl Strategy<Value = String> {
        r#" ?(null|true|-1|7|0\.5|"a") ?"#.prop_recursive(3, 24, 4, |value| {
            let member = (r"a|0|/|~1|\\u0061|", value.clone());
            let member = member.prop_map(|(name, value)| format!("\"{name}\":{value}"));
            prop_oneof![
                prop::collection::vec(value, 0..4).prop_map(|all| format!("[{}]", all.join(","))),
                prop::collection::vec(member, 0..5)
                    .prop_map(|all| format!("{{{}}}", all.join(","))),
            ]
        })
    }

    proptest! {
        #[test]
        fn a_pointer_finds_the_same_value_as_in_a_parsed_document(document in document(), tail in "[ ,]?") {
            let document = document + &tail;
            let parsed = serde_json::from_str::<Json>(&document).ok();
            let steps = ["", "/", "/a", "/0", "/1", "/01", "/+1", "/~1", "/~01"];
            for pointer in steps.iter().flat_map(|first| steps.map(|second| format!("{first}{second}"))) {
                let found = find(document.as_bytes(), &pointer).map(|text| text.parse::<Json>().unwrap());
                prop_assert_eq!(found.as_ref(), parsed.as_ref().and_then(|json| json.pointer(&pointer)));
            }
        }
    }

    #[test]
    fn a_deep_pointer_does_not_overflow_the_stack() {
        let document = "[".repeat(100_000) + &"]".repeat(100_000);
        assert_eq!(find(document.as_bytes(), &"/0".repeat(2048)), None);
    }
}
