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

/// What a command goes on from, and what it may be given instead.
#[derive(Args, Debug)]
pub(crate) struct SessionFlags {
    /// Go on with the session in this file, and keep it there; a file that does not exist begins one
    #[arg(long, value_name = "FILE", help_heading = "Session")]
    pub session: Option<PathBuf>,
    /// Go on with the session of this token, as a receipt shows it; kept in no file
    #[arg(long, value_name = "BASE64", conflicts_with = "session", help_heading = "Session")]
    pub token: Option<String>,
    /// Take this weaker level instead if the one asked for cannot be served; by comma, in order
    #[arg(long, value_name = "LEVEL", value_parser = weaker_level(), value_delimiter = ',', help_heading = "Session")]
    pub accept: Vec<Level>,
}

/// What a read demands.
#[derive(Args, Debug)]
pub(crate) struct FreshnessFlags {
    /// Only an answer that is proved to be no staler than this
    #[arg(long, value_name = "DURATION", value_parser = duration, allow_hyphen_values = true, help_heading = "Session")]
    pub max_staleness: Option<Duration>,
}

/// What a write demands.
#[derive(Args, Debug)]
pub(crate) struct DurabilityFlags {
    /// Succeed only once so many replicas have it on disk; at strict and sequential a quorum has anyway
    #[arg(long, value_name = "N", help_heading = "Session")]
    pub ack_replicas: Option<u32>,
}

/// Strict is weaker than nothing.
fn weaker_level() -> impl TypedValueParser<Value = Level> {
    let weaker = Level::ALL.into_iter().filter(|level| *level != Level::Strict);
    PossibleValuesParser::new(weaker.map(Level::name))
        .map(|name| name.parse().expect("a possible value is the name of a level"))
}

/// The session that a command goes on with, if any.
#[derive(Debug)]
pub(crate) struct InSession {
    file: Option<SessionFile>,
    session: Option<Session>,
}

impl InSession {
    /// # Errors
    /// If what is named is no session.
    pub(crate) fn of(flags: &SessionFlags) -> Result<Self, Failure> {
        let file = flags.session.as_deref().map(SessionFile::open).transpose()?;
        let session = match (&file, &flags.token) {
            (Some(file), _) => Some(file.session().clone()),
            (None, Some(token)) => Some(Session::from_token(token)?),
            (None, None) => None,
        };
        Ok(Self { file, session })
    }

    /// The same keyspace, asked as the flags say.
    pub(crate) fn on(&self, keyspace: Keyspace, flags: &SessionFlags) -> Keyspace {
        let keyspace = keyspace.with_accept(flags.accept.iter().copied());
        match &self.session {
            Some(session) => keyspace.with_session(session.clone()),
            None => keyspace,
        }
    }

    /// Keeps what the session knows now. To be called before an answer is printed, so that what was seen
    /// is in the session; the answer is printed all the same.
    pub(crate) fn save(&mut self) -> Result<(), Failure> {
        match &mut self.file {
            Some(file) => file.save(),
            None => Ok(()),
        }
    }
}

/// The same keyspace, with what a read demands.
pub(crate) fn fresh(keyspace: Keyspace, flags: &FreshnessFlags) -> Keyspace {
    match flags.max_staleness {
        Some(staleness) => keyspace.with_max_staleness(staleness),
        None => keyspace,
    }
}

/// The keyspace with what a write demands.
pub(crate) fn durable(keyspace: Keyspace, flags: &DurabilityFlags) -> Keyspace {
    match flags.ack_replicas {
        Some(replicas) => keyspace.with_ack_replicas(replicas),
        None => keyspace,
    }
}
