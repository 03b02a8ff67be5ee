//! Recognizes the dump of another database from its first row.

use std::io;

use tokio::io::AsyncRead;

use super::object::Object;
use super::splitter::{Separators, Splitter};
use super::table::unescaped_cells;
use super::tags::Tags;
use super::{Columns, LINE_LEN_MAX, Source, jsonl, nested};

/// A dump that needs more options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Shape {
    /// The source and its peculiarity, to follow "a dump of".
    pub description: &'static str,
    /// The flags that read it.
    pub flags: Vec<String>,
    /// The fields of a row, if the user must choose the key among them.
    pub key_candidates: Vec<String>,
}

impl Shape {
    /// Inspects the beginning of a file, and consumes nothing. `columns` are those that the user named.
    pub(crate) async fn recognize<R: AsyncRead + Unpin>(
        source: &mut Source<R>,
        columns: Option<&Columns>,
    ) -> io::Result<Option<Self>> {
        let found = source.peek(|head, is_all| {
            let document = first_row(head, None);
            (document.is_some() || is_all).then(|| Self::find(head, document, columns))
        });
        if let Some(shape) = found.await?.flatten() {
            return Ok(Some(shape));
        }
        // The first row may be longer than the usual lookahead. Each byte is scanned once until the document ends.
        let (mut splitter, mut scanned) = (Splitter::items(b'\n', None), 0);
        let found = source.peek_up_to(LINE_LEN_MAX, |head, is_all| {
            let has_ended = splitter.step(&head[scanned..]).ends.is_some();
            scanned = head.len();
            let document = if has_ended { first_row(head, None) } else { None };
            (has_ended || is_all).then(|| {
                Self::find(head, document, columns).or_else(|| {
                    nested::recognize(head, document, columns.unwrap_or(&Columns::default()))
                })
            })
        });
        Ok(found.await?.flatten())
    }

    /// The cells of the first line, if the file is a table with backslash escapes, as cqlsh writes it.
    pub(crate) async fn escaped_cells<R: AsyncRead + Unpin>(
        source: &mut Source<R>,
    ) -> io::Result<Option<Vec<String>>> {
        let head = source.fill().await?;
        // In ordinary CSV, a quote after a backslash is doubled, or ends a quoted cell.
        let is_escape = |text: &[u8]| text.starts_with(b"\\\"") && !b"\",\r\n".contains(&text[2]);
        if !head.windows(3).any(is_escape) {
            return Ok(None);
        }
        let line = head.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
        let cells = unescaped_cells(
            line,
            Separators { separator: b',', is_spaced: false, has_escapes: true },
        );
        let text = |cell| String::from_utf8_lossy(cell).into_owned();
        Ok((cells.len() > 1).then(|| cells.iter().map(text).collect()))
    }

    fn find(head: &[u8], document: Option<&[u8]>, columns: Option<&Columns>) -> Option<Self> {
        let shape = |description, flags: &[&'static str], key_candidates| {
            let flags = flags.iter().map(ToString::to_string).collect();
            Some(Self { description, flags, key_candidates })
        };
        let nested = |path: &str| first_row(head, Some(path));
        if let Some(row) = document.and_then(object) {
            if columns.is_none() && is_from_consul(&row) {
                let flags = ["--base64", "value", "--key-column", "Key", "--value", "Value"];
                let flags = if row.has("Key") { &flags[..] } else { &flags[..2] };
                return shape("Consul, whose values are in base64", flags, vec![]);
            }
            if jsonl::key(&row, columns.unwrap_or(&Columns::default())).is_ok() {
                return None;
            }
            if columns.is_none() && row.has("_id") {
                let description = "MongoDB, whose keys are in the field _id";
                return shape(description, &["--untag", "mongodb-text"], vec!["_id".to_string()]);
            }
        }
        if nested("kvs").and_then(object).is_some_and(|row| is_from_etcd(&row)) {
            let description = "etcd, whose rows are in the field kvs, in base64";
            return shape(description, &["--rows", "kvs", "--base64", "key,value"], vec![]);
        }
        ["Items", "Item"].into_iter().find_map(|path| {
            let (row, _) =
                Tags::Dynamodb.remove(std::str::from_utf8(nested(path)?).ok()?, "").ok()?;
            let names =
                object(row.as_bytes())?.fields().map(|(name, _)| name.to_string()).collect();
            let description = "DynamoDB, whose rows are nested and have type tags";
            shape(description, &["--rows", path, "--untag", "dynamodb"], names)
        })
    }
}

/// The first row at `path`, if it ends within `head`.
pub(super) fn first_row<'a>(head: &'a [u8], path: Option<&str>) -> Option<&'a [u8]> {
    let step = Splitter::items(b'\n', path).step(head);
    step.ends.map(|_| &head[step.skipped..step.skipped + step.taken])
}

pub(super) fn object(row: &[u8]) -> Option<Object<'_>> {
    Object::parse(std::str::from_utf8(row).ok()?).ok()
}

/// Whether `etcdctl get -w json` wrote the row.
pub(super) fn is_from_etcd(row: &Object<'_>) -> bool {
    row.has("create_revision") && row.has("mod_revision")
}

/// Whether the row is from etcd, and its key would expire there. etcd's HTTP API writes numbers as strings.
pub(super) fn has_lease(row: &Object<'_>) -> bool {
    let is_lease = |id: &str| !["0", "\"0\"", "null"].contains(&id);
    is_from_etcd(row) && row.fields().any(|(name, id)| name == "lease" && is_lease(id.get()))
}

/// Whether `consul kv export` or Consul's HTTP API wrote the row.
pub(super) fn is_from_consul(row: &Object<'_>) -> bool {
    if row.has("LockIndex") && row.has("ModifyIndex") && row.has("Value") {
        return true;
    }
    let known = ["key", "flags", "value", "namespace", "partition"];
    row.has("flags")
        && row.fields().all(|(name, _)| known.contains(&name))
        && matches!(row.base64("value"), Ok(Some(_)))
}
