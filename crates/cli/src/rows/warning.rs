//! Rows that are valid, but probably not what the file's author meant. They are imported with a warning.

/// Why a row looks like a mistake.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum RowWarning {
    /// The key and value of a TSV row are in quotes, which that format keeps.
    Quoted,
    /// The row is `key`, `value`. An export can hold this row, so it cannot be refused.
    Header,
    /// Only the first of several cells has text.
    Title,
    /// A quoted cell spans lines that each look like a row.
    JoinedRows,
    /// The row is from etcd or Consul, and is not decoded.
    Base64,
    /// The key is a JSON object.
    ObjectKey,
    /// The key is a JSON object even with `--untag`.
    UntaggedObjectKey,
    /// A date of MongoDB became a number.
    NumericDate,
    /// A UUID of MongoDB kept its tag.
    BinaryUuid,
    /// The row has a field `_id`, and also `key` and `value`.
    UnusedId,
    /// An unquoted cell has a backslash before a quote.
    EscapedQuote,
    /// A cell has a backslash after its escapes are removed.
    Backslash,
    /// A formula lost its apostrophe, in a file that may not be an export of 0.6.0.
    Apostrophe,
    /// A formula kept its apostrophe, in a file that may be an export without the quotes of its header.
    KeptApostrophe,
}

impl RowWarning {
    /// The warning, to follow "line N of FILE".
    pub(crate) fn message(self) -> &'static str {
        match self {
            Self::Quoted => {
                "is in quotes, which are now part of its key and value: if a program added them, give the file a \
                 header and name the key column with --key-column"
            }
            Self::Header => {
                "looks like a header, but was read as the key \"key\": delete that key if it is not data"
            }
            Self::Title => {
                "looks like a title, because only its first cell has text, but was read as a row: delete its key if \
                 it is not data"
            }
            Self::Base64 => {
                "looks like base64, but was not decoded: pass --base64 value for Consul, or --base64 key,value for \
                 etcd"
            }
            Self::UnusedId => {
                "has an _id, but only its fields key and value were read: for whole documents, pass --key-column _id"
            }
            Self::ObjectKey => {
                "has a JSON object as its key: select a field inside it, as in --key-column id.S, or pass --untag"
            }
            Self::UntaggedObjectKey => {
                "has a JSON object as its key: select fields inside it, as in --key-column _id.user,_id.day or \
                 --key-column '_id.$binary.base64'"
            }
            Self::NumericDate => {
                "has a date that became a number, while other dates may be text: for one form, pass --untag \
                 mongodb-text"
            }
            Self::BinaryUuid => {
                "has a UUID that stays in base64: to store it as text, pass --untag mongodb-text"
            }
            Self::Apostrophe => {
                "has an apostrophe before a formula, which was removed: unless 0.6.0 exported the file, \
                 import it again with --keep-apostrophes"
            }
            Self::KeptApostrophe => {
                "has an apostrophe before a formula, which was kept: if the file is an export that another program has \
                 saved, write its header as key,\"value\" and import it again"
            }
            Self::EscapedQuote => {
                "has a backslash before a quote, and both were stored: if it is an escape, pass --backslash-escapes"
            }
            Self::Backslash => {
                "was stored with a backslash: check such values, because cqlsh writes a newline as \\n and may \
                 escape a backslash twice"
            }
            Self::JoinedRows => {
                "opens a quoted cell over several lines that look like rows: if they are, close the quote and import \
                 again"
            }
        }
    }
}
