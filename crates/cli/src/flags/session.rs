//! The flags for sessions, staleness and durability, and their effect on a keyspace handle.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use latitude_client::{Keyspace, Session};
use latitude_types::Level;

use crate::failure::Failure;
use crate::session_file::SessionFile;
use crate::units::duration;

/// The flags for the session and for fallback levels.
#[derive(Args, Debug)]
pub(crate) struct SessionFlags {
    /// Continue the session in this file, and update the file. A missing file starts a new session
    #[arg(long, value_name = "FILE", help_heading = "Session")]
    pub session: Option<PathBuf>,
    /// Continue the session of this token, as printed in a receipt. The updated token is not saved
    #[arg(long, value_name = "BASE64", conflicts_with = "session", help_heading = "Session")]
    pub token: Option<String>,
    /// Fall back to these weaker levels if the requested level is unavailable; comma-separated, in order
    #[arg(long, value_name = "LEVEL", value_parser = weaker_level(), value_delimiter = ',', help_heading = "Session")]
    pub accept: Vec<Level>,
}

/// The staleness bound of a read.
#[derive(Args, Debug)]
pub(crate) struct FreshnessFlags {
    /// Require a result that is provably no staler than this
    #[arg(long, value_name = "DURATION", value_parser = duration, allow_hyphen_values = true, help_heading = "Session")]
    pub max_staleness: Option<Duration>,
}

/// The durability requirement of a write.
#[derive(Args, Debug)]
pub(crate) struct DurabilityFlags {
    /// Wait until N replicas have the write on disk. Strict and sequential writes always wait for a quorum
    #[arg(long, value_name = "N", help_heading = "Session")]
    pub ack_replicas: Option<u32>,
}

/// Parses a fallback level. Strict cannot be one, because it is the strongest.
fn weaker_level() -> impl TypedValueParser<Value = Level> {
    let weaker = Level::ALL.into_iter().filter(|level| *level != Level::Strict);
    PossibleValuesParser::new(weaker.map(Level::name))
        .map(|name| name.parse().expect("a possible value is the name of a level"))
}

/// The session of a command, if it has one.
#[derive(Debug)]
pub(crate) struct CommandSession {
    file: Option<SessionFile>,
    session: Option<Session>,
}

impl CommandSession {
    /// Opens the session that the flags name.
    ///
    /// # Errors
    /// If the file or the token is invalid.
    pub(crate) fn of(flags: &SessionFlags) -> Result<Self, Failure> {
        let file = flags.session.as_deref().map(SessionFile::open).transpose()?;
        let session = match (&file, &flags.token) {
            (Some(file), _) => Some(file.session().clone()),
            (None, Some(token)) => Some(Session::from_token(token)?),
            (None, None) => None,
        };
        Ok(Self { file, session })
    }

    /// Applies the session and the fallback levels to a keyspace handle.
    pub(crate) fn on(&self, keyspace: Keyspace, flags: &SessionFlags) -> Keyspace {
        let keyspace = keyspace.with_accept(flags.accept.iter().copied());
        match &self.session {
            Some(session) => keyspace.with_session(session.clone()),
            None => keyspace,
        }
    }

    /// Saves the session to its file. Call it before printing a result, so that the file covers everything
    /// that the user has seen. Print the result even if saving fails.
    pub(crate) fn save(&mut self) -> Result<(), Failure> {
        match &mut self.file {
            Some(file) => file.save(),
            None => Ok(()),
        }
    }
}

/// Applies `--max-staleness` to a keyspace handle.
pub(crate) fn fresh(keyspace: Keyspace, flags: &FreshnessFlags) -> Keyspace {
    match flags.max_staleness {
        Some(staleness) => keyspace.with_max_staleness(staleness),
        None => keyspace,
    }
}

/// Applies `--ack-replicas` to a keyspace handle.
pub(crate) fn durable(keyspace: Keyspace, flags: &DurabilityFlags) -> Keyspace {
    match flags.ack_replicas {
        Some(replicas) => keyspace.with_ack_replicas(replicas),
        None => keyspace,
    }
}
