//! Reads the states that runners store in the keyspace `consumers`. Clients write them, so a row may contain anything.

use bytes::Bytes;
use latitude_range::{LockOp, Op, Position};
use latitude_rpc::consumer::{Letter, State, is_name, position_parts};
use latitude_rpc::pb::v1;
use latitude_types::{Error, KEY_LEN_MAX, Key, KeySpan, Level, Timestamp};
use prost::Message;

use super::Kv;
use super::lookup::CONSUMERS;
use super::own_scans::{rows_of, scan};

/// The rows in one scan. After a full page, the remaining dead letters of a consumer are skipped.
const PAGE_ROWS: u32 = 256;

pub(crate) struct Consumer {
    pub(crate) name: String,
    pub(crate) keyspace: String,
    pub(crate) is_running: bool,
    pub(crate) is_failing: bool,
    pub(crate) every_change: bool,
    /// The time from which its lag counts. `None`: it has none.
    pub(crate) behind_since: Option<Timestamp>,
    /// It needs the deletions in each span after its time. Empty if it will get a reset anyway.
    pub(crate) marks: Vec<(KeySpan, Timestamp)>,
    /// The keys at which its position is divided.
    pub(crate) bounds: Vec<Vec<u8>>,
}

pub(crate) async fn read_all(kv: &Kv) -> Result<Vec<Consumer>, Error> {
    let (mut consumers, mut locked, mut next) = (Vec::new(), String::new(), Some(Bytes::new()));
    while let Some(start) = next {
        // An eventual read needs no quorum, and wakes no range.
        let rows = v1::Scan { start, limit: PAGE_ROWS, ..v1::Scan::default() };
        let page = scan(kv, CONSUMERS, Level::Eventual, rows).await?;
        for row in &page.rows {
            // The keys of a consumer sort as `dead/…`, `lock`, `retry`, `state`.
            match split(&row.key) {
                Some((name, "lock")) => name.clone_into(&mut locked),
                Some((name, "state")) => consumers.extend(decode(kv, name, row, locked == name)),
                _ => {}
            }
        }
        next = page.resume.map(|resume| match split(&resume) {
            Some((name, rest)) if rest.starts_with("dead/") => format!("{name}/lock").into(),
            _ => resume.clone(),
        });
    }
    Ok(consumers)
}

/// The keyspace and the keys whose deletions a write in the keyspace `consumers` can hold.
pub(crate) fn held_by(key: &Key, op: &Op) -> Option<(String, KeySpan)> {
    let value = match op {
        Op::Put { value }
        | Op::CompareAndSet { new_value: Some(value), .. }
        | Op::Lock(LockOp::Take { value }) => value,
        Op::Update(update) => update.given()?,
        _ => return None,
    };
    let (_, "state") = split(key.as_bytes())? else { return None };
    let State { keyspace, prefix, .. } = State::decode(value.clone()).ok()?;
    // The keyspace need not exist yet, but no keyspace has a name of another length.
    (1..=KEY_LEN_MAX).contains(&keyspace.len()).then(|| (keyspace, KeySpan::prefix(&prefix)))
}

fn split(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key).ok()?.split_once('/').filter(|(name, _)| is_name(name))
}

/// One page of a consumer's dead letters, and the start of the next page. The first one has an empty start.
pub(crate) async fn dead_letters(
    kv: &Kv,
    name: &str,
    start: Bytes,
) -> Result<(Vec<Letter>, Option<Bytes>), Error> {
    let all = rows_of(&KeySpan::prefix(format!("{name}/dead/").as_bytes()));
    let rows = v1::Scan { start: start.max(all.start.clone()), limit: PAGE_ROWS, ..all };
    let page = scan(kv, CONSUMERS, Level::Strict, rows).await?;
    let letter = |row: v1::Row| Letter::decode(row.value).ok();
    Ok((page.rows.into_iter().filter_map(letter).collect(), page.resume))
}

fn decode(kv: &Kv, name: &str, row: &v1::Row, is_running: bool) -> Option<Consumer> {
    let state = State::decode(row.value.clone()).ok()?;
    let (stored, is_failing) = (Timestamp(row.version.as_ref()?.time), !state.error.is_empty());
    let waiting_since = (state.waiting_since > 0).then_some(Timestamp(state.waiting_since));
    Some(Consumer {
        name: name.into(),
        keyspace: state.keyspace.chars().filter(char::is_ascii_graphic).take(64).collect(),
        is_running,
        is_failing,
        every_change: state.every_change,
        behind_since: waiting_since.or((is_failing || !is_running).then_some(stored)),
        marks: marks(kv, &state, stored).unwrap_or_default(),
        bounds: bounds(&state).unwrap_or_default(),
    })
}

fn bounds(state: &State) -> Option<Vec<Vec<u8>>> {
    let position = Position::decode(position_parts(&state.position)?.1).ok()?;
    let pieces = position.within(position.span());
    Some(pieces.iter().skip(1).map(|(span, _)| span.start().to_vec()).collect())
}

fn marks(kv: &Kv, state: &State, stored: Timestamp) -> Option<Vec<(KeySpan, Timestamp)>> {
    // The runner may have scanned keys whose marks it has not stored yet.
    let began = if state.began > 0 { Timestamp(state.began) } else { stored };
    // The writer's right to read was checked only for the prefix, and a position can cover more.
    let span = KeySpan::prefix(&state.prefix);
    let position = match position_parts(&state.position).unwrap_or_default() {
        (_, []) => return Some(vec![(span, began)]),
        (_, marks) => Position::decode(marks).ok()?,
    };
    let directory = kv.cluster.catalog.current();
    let keyspace = directory.keyspace(&state.keyspace, None).ok()?;
    if Some(position.cluster) != kv.cluster.id() || position.keyspace != keyspace.id {
        return None;
    }
    let pieces = position.within(&span).into_iter();
    Some(pieces.map(|(span, since)| (span, since.mark().unwrap_or(began))).collect())
}
