//! Readable keys of several parts, in which integers sort by value.
//!
//! ```text
//!   "a/b~"  a~2Fb~7E/    Each part ends with a slash, so no part is a prefix of another.
//!   42      ~b42/        The letter counts the digits: a is 1.
//!   -42     ~Y57/        Capitals sort first, and count down from Z. Each digit is subtracted from 9.
//! ```

use latitude_types::{Error, Reason, Result};

/// Builds a key, or a prefix of keys, from texts and integers. Integers sort by value. Texts sort alphabetically if they
/// have equal lengths and neither `/` nor `~`.
///
/// ```
/// assert_eq!(latitude_client::key!("acme", 42), "acme/~b42/");
/// ```
#[macro_export]
macro_rules! key {
    ($($part:expr),* $(,)?) => {
        $crate::build_key([$($crate::KeyPart::from($part)),*])
    };
}

/// One part of a [`key!`].
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum KeyPart {
    /// Any text.
    Text(String),
    /// An integer.
    Integer(i64),
    /// An integer above [`i64::MAX`].
    LargeInteger(u64),
}

macro_rules! parts_from {
    ($variant:ident: $($source:ty),*) => {$(
        impl From<$source> for KeyPart {
            fn from(part: $source) -> Self {
                Self::$variant(part.into())
            }
        }
    )*};
}

parts_from!(Text: &str, &String, String);
parts_from!(Integer: i8, i16, i32, i64, u8, u16, u32);

impl From<u64> for KeyPart {
    fn from(part: u64) -> Self {
        i64::try_from(part).map_or(Self::LargeInteger(part), Self::Integer)
    }
}

impl From<usize> for KeyPart {
    fn from(part: usize) -> Self {
        Self::from(part as u64)
    }
}

/// Like [`key!`], for any number of parts.
pub fn build_key(parts: impl IntoIterator<Item = KeyPart>) -> String {
    parts.into_iter().map(|part| part.encode()).collect()
}

/// Returns the parts of a key. Fails with [`Reason::ArgumentInvalid`] unless [`key!`] can build it.
pub fn parse_key(key: impl AsRef<[u8]>) -> Result<Vec<KeyPart>> {
    let key = key.as_ref();
    let text = str::from_utf8(key).ok();
    let parts: Option<Vec<_>> =
        text.and_then(|text| text.split_inclusive('/').map(KeyPart::decode).collect());
    parts.ok_or_else(|| {
        let message = format!("the key \"{}\" was not built by `key!`", key.escape_ascii());
        Error::new(Reason::ArgumentInvalid, message)
    })
}

impl KeyPart {
    fn encode(&self) -> String {
        let (is_negative, digits) = match self {
            Self::Text(text) => return text.replace('~', "~7E").replace('/', "~2F") + "/",
            Self::Integer(integer) => (*integer < 0, integer.unsigned_abs().to_string()),
            Self::LargeInteger(integer) => (false, integer.to_string()),
        };
        let extra_digits = digits.len() as u8 - 1;
        match is_negative {
            true => format!("~{}{}/", char::from(b'Z' - extra_digits), complement(&digits)),
            false => format!("~{}{digits}/", char::from(b'a' + extra_digits)),
        }
    }

    fn decode(encoded: &str) -> Option<Self> {
        let text = encoded.strip_suffix('/')?;
        let part = match text.as_bytes() {
            [b'~', b'a'..=b'z', ..] => Self::from(text[2..].parse::<u64>().ok()?),
            [b'~', b'A'..=b'Z', digits @ ..] if digits.iter().all(u8::is_ascii_digit) => {
                Self::Integer(format!("-{}", complement(&text[2..])).parse().ok()?)
            }
            _ => Self::Text(text.replace("~2F", "/").replace("~7E", "~")),
        };
        // This rejects wrong letters, leading zeros and unknown escapes.
        (part.encode() == encoded).then_some(part)
    }
}

fn complement(digits: &str) -> String {
    digits.bytes().map(|digit| char::from(b'9' - digit + b'0')).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value as Json;

    use super::*;

    fn part(json: &Json) -> KeyPart {
        let Some(digits) = json["int"].as_str() else {
            return json["text"].as_str().unwrap().into();
        };
        digits
            .parse::<u64>()
            .map_or_else(|_| KeyPart::Integer(digits.parse().unwrap()), KeyPart::from)
    }

    #[test]
    fn keys_match_the_vectors_of_all_sdks() {
        let vectors: Json =
            serde_json::from_str(include_str!("../../../sdk/key-vectors.json")).unwrap();
        let list = |name: &str| vectors[name].as_array().unwrap().iter();
        for vector in list("keys").chain(list("ascending")) {
            let parts: Vec<_> = vector["parts"].as_array().unwrap().iter().map(part).collect();
            let key = build_key(parts.clone());
            assert_eq!(vector["key"], key);
            assert_eq!(parse_key(key), Ok(parts));
        }
        assert!(list("ascending").is_sorted_by_key(|vector| vector["key"].as_str()));
        let texts = list("invalid_keys").map(|key| Vec::from(key.as_str().unwrap()));
        for key in texts
            .chain(list("invalid_keys_hex").map(|key| hex::decode(key.as_str().unwrap()).unwrap()))
        {
            assert!(parse_key(&key).is_err(), "{}", key.escape_ascii());
        }
        assert_eq!([key!(), key!("acme", -42, 7_usize)], ["", "acme/~Y57/~a7/"]);
    }
}
