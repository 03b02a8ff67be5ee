//! Serves `DeletePrefix` with ordinary commands, so rights, admission and the access log apply to it as to them.
//!
//! ```text
//!   page ─┬─ a Commit for each batch of its keys ─┬─▶ the number of keys, and the next page
//!         └─ a Scan from its end on ──────────────┘
//! ```
//!
//! The keys travel through the client. So a retry or a late copy has the same batches with the same ids, and cannot
//! delete a key that was written after the reply.

mod page;

use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;
use futures::{StreamExt, stream};
use latitude_directory::KeyspaceRecord;
use latitude_range::ValueType;
use latitude_rpc::ToWire;
use latitude_rpc::pb::v1;
use latitude_rpc::pb::v1::command::Operation as Wire;
use latitude_rpc::pb::v1::reply::Result as Answer;
use latitude_rpc::pb::v1::transact_write::Operation as Write;
use latitude_types::{Error, KeySpan, Outcome, Reason};
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_128;

pub(super) use self::page::Page;
use super::{Gateway, bulk};
use crate::auth::access::Principal;
use crate::auth::quota::Quota;
use crate::host::metrics::CommandLabels;

/// The most batches of a page that are in flight at a time.
const CONCURRENT_MAX: usize = 16;
/// The pause after a batch has lost a conflict.
const CONFLICT_PAUSE: Duration = Duration::from_millis(20);

/// One command that deletes a page.
pub(super) struct Deletion<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) principal: &'a Principal,
    pub(super) quota: Option<&'a Quota>,
    pub(super) command: &'a v1::Command,
    pub(super) wire: &'a v1::DeletePrefix,
    pub(super) started: Instant,
}

impl Deletion<'_> {
    pub(super) async fn serve(self, labels: &mut CommandLabels) -> Result<v1::Reply, Error> {
        if self.wire.prefix.is_empty() {
            let message = "the prefix is empty, so it would match every key: name a prefix, or drop the keyspace";
            return Err(Error::new(Reason::ArgumentInvalid, message));
        }
        let Page { batches, rest } = Page::decode(&self.wire.page)?;
        let kv = self.gateway.kv.get()?;
        let (keyspace, request) = kv.parse(&self.part(self.scan_from(&[])), self.started).await?;
        let level = request.plan.level;
        labels.set_level(level);
        if !level.writes_through_log() {
            let message = format!(
                "the deletion of a prefix needs the level strict or sequential, but the request is {level}"
            );
            return Err(Error::new(Reason::LevelNotForCondition, message));
        }
        let part = |operation| v1::Command {
            keyspace_id: keyspace.id.0,
            level: level.to_wire(),
            ..self.part(operation)
        };
        let deletes = batches.iter().enumerate().map(|(index, batch)| {
            self.delete(part(self.commit_of(batch, &keyspace)), index, request.deadline)
        });
        let deletes = stream::iter(Vec::from_iter(deletes)).buffer_unordered(CONCURRENT_MAX);
        let scan = rest.as_ref().map(|start| self.run(part(self.scan_from(start))));
        let (results, scanned) =
            futures::join!(deletes.collect::<Vec<_>>(), OptionFuture::from(scan));

        let mut tokens = Vec::from_iter(all_or_error(results)?.into_iter().map(|it| it.token));
        let next = match scanned {
            None => Page::default(),
            Some(Ok(reply)) => {
                self.quota.iter().for_each(|quota| quota.charge(&self.gateway.auth, &reply));
                let Some(Answer::Scan(found)) = reply.result else { return Err(unexpected()) };
                tokens.push(reply.token);
                let directory = kv.cluster.catalog.current();
                let range_of = |key: &[u8]| directory.range_at(keyspace.id, key).map(|it| it.id);
                Page::of_scan(&found, self.wire.prefix.len(), range_of)
            }
            Some(Err(error)) if batches.is_empty() => return Err(error),
            // The client gets its count, and the next command repeats the scan.
            Some(Err(_)) => Page { batches: Vec::new(), rest },
        };
        let deleted = batches.iter().map(Vec::len).sum::<usize>() as u64;
        let result = v1::DeletePrefixResult { deleted, next_page: next.encode() };
        let token = tokens.into_iter().reduce(|all, one| self.gateway.join_tokens(&all, &one));
        Ok(v1::Reply {
            token: token.unwrap_or_else(|| self.command.token.clone()),
            result: Some(Answer::DeletePrefix(result)),
            ..v1::Reply::default()
        })
    }

    /// Commits the batch with this index. After a conflict, every copy of the command continues with the same new id.
    async fn delete(
        &self,
        mut commit: v1::Command,
        index: usize,
        deadline: Instant,
    ) -> Result<v1::Reply, Error> {
        for attempt in 1.. {
            commit.id = self.command.id.as_ref().map(|id| id_of_batch(id, index, attempt));
            match self.run(commit.clone()).await {
                Err(error) if error.reason == Reason::Conflict && !error.may_have_applied() => {}
                Ok(v1::Reply { result: Some(Answer::Commit(result)), .. }) if !result.applied => {
                    return Err(unexpected());
                }
                result => return result,
            }
            if Instant::now() + CONFLICT_PAUSE >= deadline {
                break;
            }
            sleep(CONFLICT_PAUSE).await;
        }
        let message = "transactions kept some of the keys locked until the deadline";
        Err(Error::new(Reason::DeadlineExceeded, message))
    }

    /// Serves a part, and counts it for the access log even if the client cancels the command.
    async fn run(&self, command: v1::Command) -> Result<v1::Reply, Error> {
        let mut labels = CommandLabels::of(&command);
        let mut part = Counted { deletion: self, command, result: None };
        let served =
            self.gateway.serve_boxed(self.principal, &mut part.command, self.started, &mut labels);
        let result = served.await;
        part.result.insert(result).clone()
    }

    /// A command with the options of the client's. It may go to any range.
    fn part(&self, operation: Wire) -> v1::Command {
        let command = self.command;
        v1::Command {
            tag: command.tag,
            keyspace: command.keyspace.clone(),
            keyspace_id: command.keyspace_id,
            level: command.level,
            token: command.token.clone(),
            timeout_ms: command.timeout_ms,
            receipt: command.receipt,
            request_id: command.request_id.clone(),
            ack_replicas: command.ack_replicas,
            region: command.region.clone(),
            deleted_prefix_len: self.wire.prefix.len() as u32,
            operation: Some(operation),
            ..v1::Command::default()
        }
    }

    fn key(&self, suffix: &[u8]) -> Bytes {
        [&self.wire.prefix[..], suffix].concat().into()
    }

    fn scan_from(&self, suffix: &[u8]) -> Wire {
        let keys_max = self.quota.map_or(u64::MAX, Quota::keys_at_once).min(page::KEYS_MAX as u64);
        Wire::Scan(v1::Scan {
            start: self.key(suffix),
            end: KeySpan::prefix(&self.wire.prefix).end().map(Bytes::copy_from_slice),
            limit: keys_max as u32,
            max_bytes: page::KEY_BYTES_MAX,
            keys_only: true,
            ..v1::Scan::default()
        })
    }

    fn commit_of(&self, batch: &[Bytes], keyspace: &KeyspaceRecord) -> Wire {
        let write = |suffix: &Bytes| {
            let key = self.key(suffix);
            let operation = Some(match keyspace.value_type {
                // A flag has no delete: it is absent when it is off.
                ValueType::Flag => Write::FlagDisable(v1::FlagDisable { key }),
                _ => Write::Delete(v1::Delete { key, context: Bytes::new() }),
            });
            let write = Some(v1::TransactWrite { ttl_ms: None, operation });
            v1::CommitWrite { write, ..v1::CommitWrite::default() }
        };
        let writes = batch.iter().map(write).collect();
        Wire::Commit(v1::Commit { conditions: Vec::new(), writes })
    }
}

/// A part that the access log counts when it is dropped.
struct Counted<'a> {
    deletion: &'a Deletion<'a>,
    command: v1::Command,
    result: Option<Result<v1::Reply, Error>>,
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let Deletion { gateway, principal, .. } = self.deletion;
        // Outside a runtime, the whole node is being dropped.
        if tokio::runtime::Handle::try_current().is_ok() {
            bulk::count_command(&gateway.auth, principal, &self.command, self.result.as_ref());
        }
    }
}

/// Each batch counts as a client of its own, so the client's later writes retire none of these ids.
///
/// HAZARD: a retry may go to a node of another version, so every version must derive the same id.
fn id_of_batch(id: &v1::OperationId, index: usize, attempt: u64) -> v1::OperationId {
    let numbers = [id.birth, id.sequence, index as u64].map(u64::to_be_bytes);
    let client = xxh3_128(&[&id.client[..], numbers.as_flattened()].concat()).to_be_bytes();
    let client = Bytes::copy_from_slice(&client);
    v1::OperationId { birth: id.birth, client, sequence: attempt, answered_below: 1 }
}

/// The replies of all batches, or the error that a retry is least likely to overcome.
fn all_or_error(results: Vec<Result<v1::Reply, Error>>) -> Result<Vec<v1::Reply>, Error> {
    let has_effect = results.iter().any(|it| it.as_ref().err().is_none_or(Error::may_have_applied));
    let errors = results.iter().filter_map(|result| result.as_ref().err());
    match errors.min_by_key(|error| error.is_retryable()).cloned() {
        Some(error) if has_effect => Err(Error { outcome: Outcome::Unknown, ..error }),
        Some(error) => Err(error),
        None => results.into_iter().collect(),
    }
}

fn unexpected() -> Error {
    Error::unknown(Reason::Internal, "a part of the deletion has returned an unexpected result")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_id_of_a_batch_never_changes_and_ignores_confirmed_replies() {
        let id = v1::OperationId { birth: 1, client: "c".into(), sequence: 2, answered_below: 9 };
        let hashed = b"c\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03";
        let client = Bytes::copy_from_slice(&xxh3_128(hashed).to_be_bytes());
        let expected = v1::OperationId { birth: 1, client, sequence: 4, answered_below: 1 };
        assert_eq!(id_of_batch(&id, 3, 4), expected);
    }

    #[test]
    fn a_failure_beside_a_deleted_batch_has_an_unknown_outcome() {
        let failure = |reason| Err(Error::new(reason, "refused"));
        let both = vec![failure(Reason::NoQuorum), failure(Reason::PermissionDenied)];
        let error = all_or_error(both).unwrap_err();
        assert_eq!((error.reason, error.outcome), (Reason::PermissionDenied, Outcome::NotApplied));
        let one = vec![Ok(v1::Reply::default()), failure(Reason::NoQuorum)];
        assert_eq!(all_or_error(one).unwrap_err().outcome, Outcome::Unknown);
    }
}
