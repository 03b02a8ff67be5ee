//! Skips the JSON around the rows of a dump, such as `{"header":{…},"kvs":[ROWS],"count":2}`, in constant memory.

use super::splitter::Text;

/// The fields with which other databases mark one page of a longer result.
const MORE_ROWS: [&[u8]; 3] = [b"more", b"NextToken", b"LastEvaluatedKey"];
const MORE_ROWS_LEN_MAX: usize = 16;

/// Scans the documents of a file up to the field that has their rows. It does not see the value of that field.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    /// The field names that lead to the rows. There is at least one.
    path: Vec<String>,
    /// The number of open brackets.
    depth: usize,
    /// The number of names in `path` whose objects are open.
    entered: usize,
    text: Text,
    /// The beginning of the last string.
    name: Vec<u8>,
    /// Whether the next value belongs to the next name in `path`.
    is_selected: bool,
    /// Whether a document has begun, and its rows have not.
    lacks_rows: bool,
    /// Whether the document has a field other than `header`.
    has_body: bool,
    /// Whether the document has the header of etcd.
    has_raft_term: bool,
    /// Whether the last document says that more rows exist.
    pub(super) is_partial: bool,
}

/// The meaning of a byte outside of the rows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Found {
    Nothing,
    /// It opens an array of rows, or a single row.
    Rows,
    /// It ends a document that has no rows at the path.
    NoRows,
    /// It ends a reply of etcd that has only its header. etcd omits an empty list of rows.
    EmptyEtcd,
}

/// Whether the text is a reply of etcd without rows.
pub(super) fn is_empty_etcd(document: &[u8]) -> bool {
    let mut envelope = Envelope::new("kvs");
    let mut found = document.iter().map(|byte| envelope.scan(*byte));
    found.find(|found| *found != Found::Nothing) == Some(Found::EmptyEtcd)
}

impl Envelope {
    /// `path` has field names, separated by dots.
    pub(super) fn new(path: &str) -> Self {
        Self {
            path: path.split('.').map(ToString::to_string).collect(),
            depth: 0,
            entered: 0,
            text: Text::Outside,
            name: Vec::new(),
            is_selected: false,
            lacks_rows: false,
            has_body: false,
            has_raft_term: false,
            is_partial: false,
        }
    }

    pub(super) fn scan(&mut self, byte: u8) -> Found {
        let wanted = self.path[self.entered].as_bytes();
        let was_in_string = self.text != Text::Outside;
        self.text = self.text.after(byte);
        if was_in_string {
            // One byte more than the wanted name tells a longer name from it.
            if self.text != Text::Outside && self.name.len() <= wanted.len().max(MORE_ROWS_LEN_MAX)
            {
                self.name.push(byte);
            }
            return Found::Nothing;
        }
        self.lacks_rows |= self.depth == 0 && !byte.is_ascii_whitespace();
        // The value of such a field is true, a string or an object.
        if matches!(byte, b't' | b'"' | b'{') && self.depth <= 1 {
            self.is_partial =
                self.depth == 1 && (self.is_partial || MORE_ROWS.contains(&&self.name[..]));
        }
        if matches!(byte, b'"' | b',' | b'}') {
            self.name.clear();
        }
        match byte {
            b':' => {
                self.is_selected = self.depth == self.entered + 1 && self.name == wanted;
                self.has_body |= self.depth == 1 && self.name != b"header";
                self.has_raft_term |= self.depth == 2 && self.name == b"raft_term";
            }
            b',' => self.is_selected = false,
            b'{' | b'[' => return self.open(),
            b'}' | b']' => {
                self.is_selected = false;
                self.depth = self.depth.saturating_sub(1);
                self.entered = self.entered.min(self.depth.saturating_sub(1));
            }
            _ => {}
        }
        // Text between documents ends with its line.
        let ends_document = self.depth == 0 && matches!(byte, b'}' | b']' | b'\r' | b'\n');
        if ends_document { self.end_document() } else { Found::Nothing }
    }

    fn end_document(&mut self) -> Found {
        let found = match self.lacks_rows {
            true if self.has_raft_term && !self.has_body => Found::EmptyEtcd,
            true => Found::NoRows,
            false => Found::Nothing,
        };
        (self.lacks_rows, self.has_body, self.has_raft_term) = (false, false, false);
        found
    }

    fn open(&mut self) -> Found {
        if std::mem::take(&mut self.is_selected) {
            if self.entered + 1 == self.path.len() {
                self.lacks_rows = false;
                return Found::Rows;
            }
            self.entered += 1;
        }
        self.depth += 1;
        Found::Nothing
    }

    /// Whether a document has begun and not ended.
    pub(super) fn is_open(&self) -> bool {
        self.depth > 0 || self.lacks_rows
    }
}
