//! The flag `--receipt`.
//!
//! Its value is optional, as in `get --receipt KEY`, so clap accepts a value only after `=`. [`join_receipt`] makes
//! `--receipt short` work too.

use std::ffi::OsString;

use clap::ValueEnum;
use latitude_client::ReceiptDetail;

/// The level of detail of a printed receipt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum ReceiptArg {
    /// No receipt.
    None,
    /// One line with the level, the node and the staleness.
    Short,
    /// All fields.
    Full,
}

impl ReceiptArg {
    /// Whether a receipt is requested.
    pub(crate) fn is_wanted(self) -> bool {
        self != Self::None
    }

    /// The corresponding setting of the client library.
    pub(crate) fn detail(self) -> ReceiptDetail {
        match self {
            Self::None => ReceiptDetail::None,
            Self::Short => ReceiptDetail::Short,
            Self::Full => ReceiptDetail::Full,
        }
    }
}

/// Rewrites `--receipt short` as `--receipt=short`. Words after `--` are not flags, and stay unchanged.
pub(crate) fn join_receipt(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let is_detail = |word: &OsString| {
        word.to_str().is_some_and(|word| ReceiptArg::from_str(word, false).is_ok())
    };
    let mut joined: Vec<OsString> = Vec::new();
    let mut flags_end = false;
    for word in words {
        match joined.last_mut() {
            Some(last) if !flags_end && last == "--receipt" && is_detail(&word) => {
                last.push("=");
                last.push(word);
            }
            _ => {
                flags_end |= word == "--";
                joined.push(word);
            }
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detail_may_follow_the_flag_and_a_key_stays_a_key() {
        for (line, joined) in [
            ("get a --receipt short", "get a --receipt=short"),
            ("get --receipt full a", "get --receipt=full a"),
            ("get --receipt a", "get --receipt a"),
            ("get a --receipt", "get a --receipt"),
            ("get a --receipt=short none", "get a --receipt=short none"),
            ("put -- --receipt short", "put -- --receipt short"),
        ] {
            let words = join_receipt(line.split(' ').map(OsString::from));
            assert_eq!(words.join(" ".as_ref()), joined, "{line}");
        }
    }
}
