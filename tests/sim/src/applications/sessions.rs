//! Session stores: registers or maps with a TTL, which clients refresh and read at every level.
//!
//! All puts of a map have one field and one TTL, so it must behave exactly like a register.

use std::cell::RefCell;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use latitude_checker::expiry::{self, Bounds, Call, Put, Read};
use latitude_client::{Error, Keyspace, Level, Session, WriteTime};
use latitude_clock::MAX_CLOCK_OFFSET_DEFAULT;
use rand::RngExt;

use super::{Actor, checked_level, number, verdict};
use crate::violation::Check;
use crate::workload::version;

const KEYS: u32 = 4;
const TTL_OF_MAPS: Duration = Duration::from_millis(1_200);

/// The type of a store's keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Store {
    Registers,
    Maps,
}

impl Store {
    pub(super) fn keyspace(self) -> &'static str {
        match self {
            Self::Registers => "sessions",
            Self::Maps => "logins",
        }
    }

    async fn put(self, of: Keyspace, key: &str, value: i64) -> Result<WriteTime, Error> {
        let written = match self {
            Self::Registers => of.put(key, value.to_string()).await,
            Self::Maps => of.map_put(key, "user", value.to_string()).await,
        };
        Ok(written?.value)
    }

    async fn get(self, of: Keyspace, key: &str) -> Result<Option<Bytes>, Error> {
        Ok(match self {
            Self::Registers => of.get(key).await?.value.map(|value| value.bytes),
            Self::Maps => of.fields(key).await?.value.pop().map(|(_, value)| value),
        })
    }
}

/// The puts and reads of all clients.
#[derive(Default)]
pub(super) struct Sessions {
    puts: RefCell<Vec<Put>>,
    reads: RefCell<Vec<Read>>,
}

impl Sessions {
    pub(super) async fn run(
        &self,
        mut actor: Actor<'_>,
        store: Store,
        clocks_agree: bool,
    ) -> Result<()> {
        let levels =
            if clocks_agree { &Level::ALL[..] } else { &[Level::Strict, Level::Sequential] };
        let (host, session, client) = (actor.host, Session::new(), actor.client);
        while actor.goes_on().await {
            let (key, level) =
                (format!("s{}", actor.random.random_range(0..KEYS)), actor.one_of(levels));
            let keyspace = actor.keyspace(store.keyspace(), level).with_session(session.clone());
            let start = host.now();
            let call =
                || Call { session: client, level: checked_level(level), start, end: host.now() };
            if actor.random.random_ratio(1, 8) {
                let (value, ttl) = (actor.new_value(), actor.duration(200..3_000));
                let ttl = if store == Store::Maps { TTL_OF_MAPS } else { ttl };
                let version = match store.put(keyspace.with_ttl(ttl), &key, value).await {
                    Ok(written) => version(&written),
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
            } else if let Ok(read) = store.get(keyspace, &key).await {
                let value = read.map(|value| number(&value)).transpose()?;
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
