//! Strict reads at the leader.

use latitude_consistency::Token;
use latitude_range::EXPIRE_KEYS_MAX;
use latitude_rpc::pb::v1;
use latitude_types::{CommitTimestamp, Error, Key, Level, Outcome, Reason};
use tokio::time::{Instant, timeout_at};

use super::ReadEvidence;
use crate::host::stages::Stage;
use crate::kv::request::Operation;
use crate::kv::serve::{Answer, Serving, internal};
use crate::kv::{expiry, quorum};

impl Serving<'_> {
    /// Serves a linearizable read. After the request arrives, a quorum or the lease confirms that no other
    /// node leads.
    pub(crate) async fn strict_read(&self) -> Result<Answer, Error> {
        if self.reads_for_leader() {
            // Boxed, so that the future of a read at the leader stays small.
            return Box::pin(self.follower_read()).await;
        }
        let session_ts =
            self.request.session.as_ref().map_or(CommitTimestamp::ZERO, Token::session_ts);
        let waiting = Stage::Quorum.begin();
        let barrier = self.handle.strict_read_barrier(session_ts);
        let proof = tokio::select! {
            biased;
            proof = barrier => proof?,
            never = self.fold_early() => match never {},
            missing = quorum::lost(&self.kv.cluster, self.handle, self.give_up_at()) => {
                return Err(missing.unwrap_or_else(|| self.timeout_error()));
            }
        };
        drop(waiting);
        // Entries applied during this fold are harmless: the read index stays valid.
        self.wait_until_folded().await?;
        // Keys that become due during the read may stay, or a scan of steadily expiring keys would never end.
        let mut due_by = None;
        let mut first_read = None;
        loop {
            let read = self.read_base(move |serving, pass| {
                let base = serving.base(pass);
                let evidence =
                    ReadEvidence { staleness_ms: Some(0), ..ReadEvidence::in_log(proof) };
                serving.read_from(&base.reader().map_err(internal)?, evidence)
            });
            let mut answer = read.await?;
            if answer.may_be_locked() {
                let limit = (self.give_up_at(), Reason::DeadlineExceeded);
                match Box::pin(self.after_locks(answer, &mut first_read, limit)).await? {
                    Some(complete) => answer = complete,
                    None => continue,
                }
            }
            let due = self.due_keys(&answer, &mut due_by);
            if due.is_empty() {
                return Ok(answer);
            }
            // Only the log may remove a key. Otherwise a later read at a leader with a slower clock would return it.
            let expired = Box::pin(expiry::expire(self.kv, self.handle, due));
            match timeout_at(self.give_up_at(), expired).await {
                Ok(Ok(())) if Instant::now() < self.give_up_at() => {}
                Ok(Err(error)) => return Err(Error { outcome: Outcome::NotApplied, ..error }),
                _ => return Err(self.timeout_error()),
            }
        }
    }

    /// The keys in the answer of a strict read that are due by a Unix time, which the first of them sets.
    pub(super) fn due_keys(&self, answer: &Answer, by_ms: &mut Option<u64>) -> Vec<Key> {
        let now_ms = || self.kv.host.clock.estimate().unix_ms();
        let mut is_due = |expiry: &Option<v1::Expiry>| {
            expiry.is_some_and(|expiry| {
                expiry.remaining_ms == 0 && expiry.at_unix_ms <= *by_ms.get_or_insert_with(now_ms)
            }) && self.request.plan.level == Level::Strict
                && expiry::applies_to_reads(self.kv, self.handle.record.value_type)
        };
        match (&answer.result, &self.request.operation) {
            (
                v1::reply::Result::Get(v1::GetResult { expiry, .. })
                | v1::reply::Result::GetPart(v1::GetPartResult { expiry, .. }),
                Operation::Get { key },
            ) if is_due(expiry) => vec![key.clone()],
            (v1::reply::Result::Scan(page), _) => {
                let due = page.rows.iter().filter(|row| is_due(&row.expiry));
                due.filter_map(|row| Key::new(&row.key).ok()).take(EXPIRE_KEYS_MAX).collect()
            }
            _ => Vec::new(),
        }
    }
}
