//! The flags `--ttl` and `--keep-expiry` of writes.

use clap::Args;
use latitude_client::Keyspace;

use crate::units::Lifetime;

/// The time to live of a write.
#[derive(Args, Debug)]
pub(crate) struct TtlFlag {
    /// Expire the key this long after the write, like 30s, 15m, 12h or 7d. Without it, the keyspace's TTL applies.
    /// If there is none, a put of a register removes the expiry, and other writes keep it. An add to a register always keeps it
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    ttl: Option<Lifetime>,
}

impl TtlFlag {
    pub(crate) fn is_given(&self) -> bool {
        self.ttl.is_some()
    }

    /// Applies the flag to a keyspace handle.
    pub(crate) fn on(&self, keyspace: Keyspace) -> Keyspace {
        match self.ttl {
            Some(ttl) => keyspace.with_ttl(ttl.0),
            None => keyspace,
        }
    }
}

/// The expiry of a write that replaces the value of a register.
#[derive(Args, Debug)]
pub(crate) struct ExpiryFlags {
    #[command(flatten)]
    ttl: TtlFlag,
    /// Keep the expiry of a register that exists, so that a TTL applies only to a new key. Always writes through the Raft log
    #[arg(long)]
    keep_expiry: bool,
}

impl ExpiryFlags {
    /// Applies the flags to a keyspace handle.
    pub(crate) fn on(&self, keyspace: Keyspace) -> Keyspace {
        self.ttl.on(if self.keep_expiry { keyspace.keeping_expiry() } else { keyspace })
    }
}
