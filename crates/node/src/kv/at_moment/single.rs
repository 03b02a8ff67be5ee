//! Reads several ranges for a single request: a `get_many`, a snapshot or a full page. Its moment never reaches a client.

use std::time::Duration;

use futures::future::BoxFuture;
use latitude_consistency::{Caller, Token};
use latitude_directory::KeyspaceRecord;
use latitude_rpc::pb::v1;
use latitude_types::{Error, Kind, Level, Reason, Timestamp};
use tokio::time::{Instant, timeout_at};

use super::Read;
use crate::kv::Kv;
use crate::kv::deadlines::Wait;
use crate::kv::request::{Operation, Request};

/// How long a sequential read without a session waits for the fold of its node's local writes.
const IMPLICIT_FOLD: Wait = Wait { fixed: Duration::from_millis(800), round_trips: 0 };

/// The result of a read at one moment.
pub(in crate::kv) struct Shown {
    pub(in crate::kv) result: v1::reply::Result,
    pub(in crate::kv) time: Timestamp,
    /// The dependencies of the rows.
    pub(in crate::kv) observed: Token,
    /// That of one range, with the capped origins of all.
    pub(in crate::kv) receipt: v1::Receipt,
}

/// Reads the keys or the page of a request. Boxed, because it calls the router that calls it.
pub(in crate::kv) fn read<'a>(
    kv: &'a Kv,
    command: &'a v1::Command,
    mut request: Box<Request>,
    keyspace: &'a KeyspaceRecord,
    give_up: Instant,
) -> BoxFuture<'a, Result<Shown, Error>> {
    Box::pin(async move {
        // Only a strict moment is known to meet a staleness bound.
        if request.staleness_max.is_some() {
            request.plan.level = Level::Strict;
        }
        let mut command = v1::Command {
            report_stages: command.report_stages,
            request_id: command.request_id.clone(),
            traceparent: command.traceparent.clone(),
            ..v1::Command::default()
        };
        // The receipts of the parts name their ranges.
        command.set_receipt(match request.receipt {
            v1::ReceiptDetail::Full => v1::ReceiptDetail::Full,
            _ => v1::ReceiptDetail::Short,
        });
        let command = &command;
        if request.session_is_implicit && request.plan.level == Level::Sequential {
            let half = Instant::now() + give_up.saturating_duration_since(Instant::now()) / 2;
            let give_up = half.min(IMPLICIT_FOLD.deadline(&kv.cluster.peers));
            match (Read { kv, command, request: &request, keyspace, give_up }).once().await {
                // The client never required those writes, and a sequential read may be stale.
                Err(error) if matches!(error.kind(), Kind::Unavailable | Kind::Deadline) => {}
                result => return result,
            }
            request.session = None;
        }
        Read { kv, command, request: &request, keyspace, give_up }.once().await
    })
}

impl Read<'_> {
    async fn once(&self) -> Result<Shown, Error> {
        let cluster = self.kv.cluster.id().ok_or_else(|| self.kv.cluster.not_joined())?;
        let empty = Token::new(cluster);
        let mut moment = self.begin(self.request.session.as_ref().unwrap_or(&empty)).await?;
        moment.caller = match &self.request.operation {
            Operation::GetMany { keys } if self.by_range(keys)?.len() == 1 => {
                Caller::RequestOfOneRange
            }
            _ => Caller::Request,
        };
        // A part has until the request's deadline, and its error names the cause.
        let until = self.give_up + Duration::from_millis(1);
        let agreed = timeout_at(until, Box::pin(self.until_agreed(moment, &empty))).await;
        let (parts, result) = agreed.map_err(|_| {
            let message = "the deadline passed before the keys were read at one moment";
            Error::new(Reason::DeadlineExceeded, message)
        })??;
        let mut receipt = parts.receipt.unwrap_or_default();
        receipt.capped.sort_by_key(|capped| (capped.node, capped.last));
        receipt.capped.dedup();
        Ok(Shown { result, time: parts.moment.time(), observed: parts.session, receipt })
    }
}
