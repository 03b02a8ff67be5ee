//! Edits of valid inputs: flip a bit, replace bytes, resize a field, or copy a slice from another input.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::pool::Pool;

/// The maximum length of an edited input, in bytes.
const LEN_MAX: usize = 64 << 10;

/// Tokens that parsers treat specially: boundary values as text and as varints, delimiters, escapes and
/// unusual Unicode.
const SPECIAL_TOKENS: &[&[u8]] = &[
    b"0",
    b"-1",
    b"9223372036854775807",
    b"18446744073709551615",
    b"18446744073709551616",
    b"1e999",
    b"\x00",
    b"\x7f",
    b"\xff",
    b"\xff\xff\xff\xff\x0f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\x7f",
    b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01",
    b"\"",
    b"\\",
    b"\\u",
    b"'",
    b"\n",
    b"\r",
    b"\t",
    b" ",
    b",",
    b";",
    b":",
    b"=",
    b"-",
    b"#",
    b"[",
    b"]",
    b"{",
    b"}",
    "é".as_bytes(),
    "\u{feff}".as_bytes(),
    "\u{2028}".as_bytes(),
    "\u{1f600}".as_bytes(),
];

/// An input from the pool, and the edits to apply to it.
#[derive(Clone, Debug)]
pub(crate) struct Recipe {
    base: Index,
    edits: Vec<Edit>,
}

#[derive(Clone, Debug)]
enum Edit {
    Flip {
        at: Index,
        bit: u8,
    },
    /// Replaces `len` bytes with other bytes.
    Replace {
        at: Index,
        len: usize,
        with: Vec<u8>,
    },
    /// Resizes a length-prefixed field, as postcard and protobuf encode it.
    Resize {
        at: Index,
        to: usize,
    },
    /// Inserts a slice of an input from the pool, once or several times.
    Copy {
        base: Index,
        from: Index,
        len: usize,
        to: Index,
        times: usize,
    },
}

/// Generates recipes with one to five edits.
pub(crate) fn recipes() -> impl Strategy<Value = Recipe> {
    let index = any::<Index>;
    let special = select(SPECIAL_TOKENS).prop_map(<[u8]>::to_vec);
    let bytes = prop_oneof![2 => special, 1 => vec(any::<u8>(), 0..5)];
    let times = prop_oneof![9 => Just(1usize), 1 => 2..5000usize];
    let len = || prop_oneof![0..4usize, 0..64usize];
    let edit = prop_oneof![
        (index(), 0..8u8).prop_map(|(at, bit)| Edit::Flip { at, bit }),
        (index(), 0..4usize, bytes).prop_map(|(at, len, with)| Edit::Replace { at, len, with }),
        (index(), prop_oneof![0..9usize, 0..9000usize])
            .prop_map(|(at, to)| Edit::Resize { at, to }),
        (index(), index(), len(), index(), times)
            .prop_map(|(base, from, len, to, times)| Edit::Copy { base, from, len, to, times }),
    ];
    (index(), vec(edit, 1..6)).prop_map(|(base, edits)| Recipe { base, edits })
}

impl Recipe {
    /// Builds the edited input.
    pub(crate) fn build(&self, pool: &Pool) -> Vec<u8> {
        let mut input = pool.pick(&self.base).to_vec();
        for edit in &self.edits {
            edit.apply(&mut input, pool);
        }
        input.truncate(LEN_MAX);
        input
    }
}

impl Edit {
    fn apply(&self, input: &mut Vec<u8>, pool: &Pool) {
        // The end of the input is a valid position too.
        let position = |at: &Index, len: usize| at.index(len + 1);
        match self {
            Self::Flip { at, bit } => {
                if !input.is_empty() {
                    let at = at.index(input.len());
                    input[at] ^= 1 << bit;
                }
            }
            Self::Replace { at, len, with } => {
                let at = position(at, input.len());
                let end = input.len().min(at + len);
                input.splice(at..end, with.iter().copied());
            }
            Self::Resize { at, to } => {
                if input.is_empty() {
                    return;
                }
                let at = at.index(input.len());
                let end = at + 1 + usize::from(input[at]);
                if input[at] < 0x80 && end <= input.len() {
                    let mut resized = input[at + 1..end].to_vec();
                    resized.resize(*to, b'a');
                    input.splice(at..end, varint(*to).into_iter().chain(resized));
                }
            }
            Self::Copy { base, from, len, to, times } => {
                let source = pool.pick(base);
                let from = position(from, source.len());
                let slice = &source[from..source.len().min(from + len)];
                let times = (*times).min(LEN_MAX / slice.len().max(1));
                let to = position(to, input.len());
                input.splice(to..to, slice.repeat(times));
            }
        }
    }
}

/// Encodes a length as a varint, as postcard and protobuf do.
fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
