//! The flag `--receipt`.
//!
//! Its value is optional, as in `get --receipt KEY`, so clap accepts a value only after `=`. [`join_receipt`] makes
//! `--receipt short` work too.

use std::ffi::OsString;

use clap::ValueEnum;
use latitude_client::ReceiptDetail;

/// How much to tell of how a request was served.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum ReceiptArg {
    /// Nothing.
    None,
    /// One line: the level, the node, how fresh.
    Short,
    /// Everything the server knows.
    Full,
}

impl ReceiptArg {
    /// Whether anything is to be told.
    pub(crate) fn is_wanted(self) -> bool {
        self != Self::None
    }

    /// As the client takes it.
    pub(crate) fn detail(self) -> ReceiptDetail {
        match self {
            Self::None => ReceiptDetail::None,
            Self::Short => ReceiptDetail::Short,
            Self::Full => ReceiptDetail::Full,
        }
    }
}

/// The words of a command line, with `--receipt short` as `--receipt=short`. Behind `--` nothing is a flag.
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
