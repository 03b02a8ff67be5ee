//! The ids of batches, against the id tables of ranges.

use std::collections::BTreeSet;

use latitude_range::{IdTable, Lookup, StoredResult, WriteResult};
use latitude_rpc::error_to_pb;
use latitude_rpc::pb::v1;
use latitude_types::{ClientId, Error, OperationId, OperationKind, Reason, Timestamp};
use proptest::prelude::*;
use serde_json::json;

use super::{KEY, POST, head};
use crate::{Call, keep_rows_whole, response};

const ISSUED: &str = "id2-7-0123456789abcdef";

/// The ids for a batch that adds 1 to each of these counters.
fn ids(counters: &[usize], key: &str) -> Vec<OperationId> {
    ids_at("batch", counters, key)
}

fn batch(path: &str, counters: &[usize], key: &str) -> Vec<v1::Command> {
    let adds: Vec<_> =
        counters.iter().map(|counter| json!({ "key": counter.to_string(), "add": 1 })).collect();
    let head = head(&format!("{}\nidempotency-key: {key}", POST.replace("kv/a/k", path)));
    let call = Call::parse(&head, json!({ "operations": adds }).to_string().into(), "");
    let Ok(Call::Commands(commands, _)) = call else { panic!("{call:?}") };
    commands
}

fn ids_at(path: &str, counters: &[usize], key: &str) -> Vec<OperationId> {
    let commands = batch(path, counters, key);
    let convert = |id: v1::OperationId| OperationId {
        birth: Timestamp(id.birth),
        client: ClientId(id.client[..].try_into().unwrap()),
        sequence: id.sequence,
        kind: OperationKind::Log,
    };
    commands.into_iter().filter_map(|command| command.id).map(convert).collect()
}

/// Four counters in two ranges.
#[derive(Default)]
struct Counters {
    ranges: [IdTable; 2],
    sums: [usize; 4],
}

impl Counters {
    /// Returns whether the add is confirmed.
    fn add(&mut self, counter: usize, id: &OperationId) -> bool {
        let (table, fingerprint) = (&mut self.ranges[counter % 2], Some(counter as u64));
        match (table.look_up(id, fingerprint), id.tag()) {
            (Lookup::Known(_), _) => return true,
            (Lookup::New, None) => {}
            (Lookup::New, Some(tag)) if table.may_claim(id, tag) => table.claim(id, tag),
            _ => return false,
        }
        table.record(
            id,
            fingerprint,
            1,
            StoredResult { done: WriteResult::Mismatch { found: None } },
        );
        self.sums[counter] += 1;
        true
    }
}

proptest! {
    /// After each attempt, the client sends the whole batch, the unconfirmed rest, or all in reverse order.
    #[test]
    fn retries_of_a_shed_batch_neither_double_nor_drop_a_write(
        batch in prop::collection::vec(0..4_usize, 1..8),
        attempts in prop::collection::vec((any::<[bool; 8]>(), any::<[bool; 8]>(), 0..3), 1..6),
    ) {
        let (mut counters, mut confirmed) = (Counters::default(), BTreeSet::new());
        let mut sent: Vec<_> = (0..batch.len()).collect();
        let mut was_changed = false;
        for (is_shed, is_reply_lost, next) in attempts {
            let request: Vec<_> = sent.iter().map(|place| batch[*place]).collect();
            was_changed |= request != batch;
            for (place, id) in sent.iter().zip(ids(&request, KEY)) {
                if !is_shed[*place] {
                    let is_confirmed = counters.add(batch[*place], &id);
                    prop_assert!(is_confirmed || was_changed);
                    confirmed.extend((is_confirmed && !is_reply_lost[*place]).then_some(*place));
                }
            }
            for (counter, sum) in counters.sums.iter().enumerate() {
                let least = confirmed.iter().filter(|place| batch[**place] == counter).count();
                let most = batch.iter().filter(|added| **added == counter).count();
                prop_assert!((least..=most).contains(sum), "{least} <= {sum} <= {most}");
            }
            sent = (0..batch.len()).collect();
            match next {
                0 if confirmed.len() < batch.len() => sent.retain(|place| !confirmed.contains(place)),
                // A palindrome is the same request.
                1 if !batch.iter().eq(batch.iter().rev()) => sent.reverse(),
                _ => {}
            }
        }
    }
}

proptest! {
    /// Each attempt reaches an origin that knows no other, so none is refused. The fold counts each id once.
    #[test]
    fn resent_rows_of_a_local_batch_count_once_in_any_order(
        batch in prop::collection::vec(0..4_usize, 1..8),
        attempts in prop::collection::vec((any::<[bool; 4]>(), any::<bool>()), 1..6),
        path in prop::sample::select(&["batch", "batch?level=causal", "batch?level=eventual"]),
    ) {
        let written = |request: &[usize]| ids_at(path, request, ISSUED).into_iter().zip(request.to_vec());
        let first: BTreeSet<_> = written(&batch).collect();
        prop_assert_eq!(first.len(), batch.len(), "two equal adds count twice");
        for (is_resent, is_reversed) in attempts {
            let mut part: Vec<_> = batch.iter().copied().filter(|row| is_resent[*row]).collect();
            if is_reversed {
                part.reverse();
            }
            prop_assert!(part.is_empty() || written(&part).all(|write| first.contains(&write)));
        }
    }
}

#[test]
fn other_writes_to_a_row_are_rivals_and_log_writes_keep_one_client() {
    let [once, twice] = [&[0][..], &[0, 0]].map(|rows| ids_at("batch?level=causal", rows, ISSUED));
    assert!(once[0].rivals().any(|rivals| rivals.contains(&twice[0])));
    for (path, key) in
        [("batch?level=strict", ISSUED), ("batch?level=causal", "id-7-0123456789abcdef")]
    {
        let ids = ids_at(path, &[0, 1], key);
        assert_eq!((ids[0].client, ids[0].sequence + 1), (ids[1].client, ids[1].sequence));
    }
    // Every later release must derive this id too.
    assert_eq!(
        format!("{}:{:x}", once[0].client, once[0].sequence),
        "018d58127e8f95174c9260a13c554177:7a6767ba2d8bd801"
    );
}

/// A retry may reach a node of another release, so every release must derive these sequences.
#[test]
fn a_batch_has_a_tag_and_a_single_log_write_has_none() {
    assert_eq!(ids(&[0, 1], KEY)[1].sequence, 0x7a67_baef_58d6_b002);
    assert_eq!(ids(&[0], KEY)[0].sequence, 1);
}

#[test]
fn quotes_are_not_part_of_a_key() {
    for key in [KEY, "id-7-0123456789abcdef"] {
        assert_eq!(ids(&[0], key), ids(&[0], &format!("\"{key}\"")));
    }
}

/// The statuses of a batch whose writes have ended with these errors.
fn statuses(level: &str, writes: &[(usize, Option<Error>)]) -> Vec<u16> {
    let counters: Vec<_> = writes.iter().map(|(counter, _)| *counter).collect();
    let reply = |error: Option<&Error>| v1::Reply {
        result: error.map(|error| v1::reply::Result::Error(error_to_pb(error))),
        ..Default::default()
    };
    let mut replies: Vec<_> = writes.iter().map(|(_, error)| reply(error.as_ref())).collect();
    keep_rows_whole(&batch(&format!("batch?level={level}"), &counters, ISSUED), &mut replies);
    let status = |reply: &v1::Reply| match &reply.result {
        Some(v1::reply::Result::Error(error)) => response::failure(error).0.as_u16(),
        _ => 200,
    };
    replies.iter().map(status).collect()
}

#[test]
fn a_response_asks_to_retry_all_local_writes_to_a_row_or_none() {
    let shed = || Some(Error::new(Reason::RateLimited, ""));
    let invalid = || Some(Error::new(Reason::ArgumentInvalid, ""));
    let unknown = || Some(Error::unknown(Reason::DeadlineExceeded, ""));
    for (first, second, expected) in [
        (None, shed(), [504, 200, 504]),
        (unknown(), None, [504, 200, 504]),
        (unknown(), shed(), [504, 200, 504]),
        (invalid(), shed(), [504, 200, 504]),
        (shed(), shed(), [429, 200, 429]),
        (invalid(), None, [400, 200, 200]),
    ] {
        assert_eq!(statuses("causal", &[(0, first), (1, None), (0, second)]), expected);
    }
    assert_eq!(statuses("strict", &[(0, None), (0, shed())]), [200, 429]);
}
