//! A session store: registers with a TTL, which clients refresh and read at every level.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Result;
use latitude_checker::expiry::{self, Bounds, Call, Put, Read};
use latitude_client::{Level, Session};
use latitude_clock::MAX_CLOCK_OFFSET_DEFAULT;
use rand::RngExt;

use super::{Actor, checked_level, number, verdict};
use crate::violation::Check;
use crate::workload::version;

pub(super) const KEYSPACE: &str = "sessions";
const KEYS: u32 = 4;

/// The puts and reads of all clients.
#[derive(Default)]
pub(super) struct Sessions {
    puts: RefCell<Vec<Put>>,
    reads: RefCell<Vec<Read>>,
}

impl Sessions {
    pub(super) async fn run(&self, mut actor: Actor<'_>, clocks_agree: bool) -> Result<()> {
        let levels =
            if clocks_agree { &Level::ALL[..] } else { &[Level::Strict, Level::Sequential] };
        let (host, session, client) = (actor.host, Session::new(), actor.client);
        while actor.goes_on().await {
            let (key, level) =
                (format!("s{}", actor.random.random_range(0..KEYS)), actor.one_of(levels));
            let keyspace = actor.keyspace(KEYSPACE, level).with_session(session.clone());
            let start = host.now();
            let call =
                || Call { session: client, level: checked_level(level), start, end: host.now() };
            if actor.random.random_ratio(1, 8) {
                let (value, ttl) = (actor.new_value(), actor.duration(200..3_000));
                let version = match keyspace.with_ttl(ttl).put(&key, value.to_string()).await {
                    Ok(written) => version(&written.value),
                    Err(error) if error.may_have_applied() => None,
                    Err(_) => continue,
                };
                self.puts.borrow_mut().push(Put {
                    key,
                    value,
                    ttl: Some(ttl),
                    version,
                    call: call(),
                });
            } else if let Ok(read) = keyspace.get(&key).await {
                let value = read.value.map(|value| number(&value.bytes)).transpose()?;
                self.reads.borrow_mut().push(Read { key, value, is_final: false, call: call() });
            }
        }
        Ok(())
    }

    pub(super) fn judge(&self) -> Result<()> {
        let two_offsets: Duration = 2 * MAX_CLOCK_OFFSET_DEFAULT;
        // A sequential read uses no clock, and may be stale.
        let bounded = [Level::Strict, Level::Causal, Level::Eventual];
        let late = bounded.map(|level| (checked_level(level), two_offsets)).into();
        let bounds = Bounds { early: two_offsets, late };
        verdict(Check::Expiry, expiry::check(&self.puts.borrow(), &self.reads.borrow(), &bounds))
    }
}
