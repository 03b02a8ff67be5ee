//! Flags that several commands share.

pub(crate) mod data;
pub(crate) mod receipt;
pub(crate) mod session;
pub(crate) mod tls;
pub(crate) mod url;

use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use latitude_types::Level;

use self::tls::TlsArgs;
use self::url::UrlArg;
use crate::address::{Address, PlaceName};
use crate::output::Format;
use crate::units::duration;

/// Which nodes to ask, and for how long.
#[derive(Args, Debug)]
pub(crate) struct ConnectArgs {
    /// Nodes to ask, by comma or repeated; one that answers is enough
    #[arg(long, value_name = "ADDR", env = "LATITUDE_TO", default_value = Address::DEFAULT, value_delimiter = ',', help_heading = "Connection", global = true)]
    pub to: Vec<Address>,
    /// A URL in the place of flags.
    #[command(flatten)]
    pub url: UrlArg,
    /// The region this command runs in: it decides by which addresses nodes are reached
    #[arg(
        long,
        value_name = "REGION",
        env = "LATITUDE_REGION",
        help_heading = "Connection",
        global = true
    )]
    pub region: Option<PlaceName>,
    /// How long to wait for an answer, retries included
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration, help_heading = "Connection", global = true)]
    pub timeout: Duration,
    /// How to prove who asks.
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// How to print.
#[derive(Args, Debug)]
pub(crate) struct OutputArgs {
    /// How to print answers and errors
    #[arg(
        long,
        value_name = "FORMAT",
        default_value = "text",
        help_heading = "Output",
        global = true
    )]
    pub output: Format,
}

/// Which keys, and at which level.
#[derive(Args, Debug)]
pub(crate) struct KeyspaceArgs {
    /// The keyspace the keys are in
    #[arg(long, short, value_name = "NAME", env = "LATITUDE_KEYSPACE", default_value = "default")]
    pub keyspace: String,
    /// The consistency asked for, strongest first [default: the keyspace's]
    #[arg(long, short, value_name = "LEVEL", value_parser = level())]
    pub level: Option<Level>,
}

/// A command of many requests outlives a node that restarts.
pub(crate) fn patient(timeout: clap::Arg) -> clap::Arg {
    timeout.default_value("60s")
}

/// Reads a level by its name, and tells help and completions the names there are.
pub(crate) fn level() -> impl TypedValueParser<Value = Level> {
    PossibleValuesParser::new(Level::ALL.map(Level::name))
        .map(|name| name.parse().expect("a possible value is the name of a level"))
}

pub(crate) fn seeds(addresses: &[Address]) -> impl Iterator<Item = &str> {
    addresses.iter().map(Address::as_str)
}
