//! Flags that several commands share.

pub(crate) mod data;
pub(crate) mod filter;
pub(crate) mod place;
pub(crate) mod receipt;
pub(crate) mod session;
pub(crate) mod tls;
pub(crate) mod ttl;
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

/// The connection flags.
#[derive(Args, Debug)]
pub(crate) struct ConnectArgs {
    /// The nodes to connect to; comma-separated or repeated. One reachable node is enough
    #[arg(long, value_name = "ADDR", env = "LATITUDE_TO", default_value = Address::DEFAULT, value_delimiter = ',', help_heading = "Connection", global = true)]
    pub to: Vec<Address>,
    #[command(flatten)]
    pub url: UrlArg,
    /// The region of this client. It selects the addresses at which nodes are reached
    #[arg(
        long,
        value_name = "REGION",
        env = "LATITUDE_REGION",
        help_heading = "Connection",
        global = true
    )]
    pub region: Option<PlaceName>,
    /// The timeout of each request, including retries
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration, help_heading = "Connection", global = true)]
    pub timeout: Duration,
    #[command(flatten)]
    pub tls: TlsArgs,
}

/// The output flags.
#[derive(Args, Debug)]
pub(crate) struct OutputArgs {
    /// The format of results and errors
    #[arg(
        long,
        value_name = "FORMAT",
        default_value = "text",
        help_heading = "Output",
        global = true
    )]
    pub output: Format,
}

/// The flags for the keyspace and the consistency level.
#[derive(Args, Debug)]
pub(crate) struct KeyspaceArgs {
    /// The keyspace to use
    #[arg(long, short, value_name = "NAME", env = "LATITUDE_KEYSPACE", default_value = "default")]
    pub keyspace: String,
    /// The consistency level, listed from strongest to weakest [default: the keyspace's default level]
    #[arg(long, short, value_name = "LEVEL", value_parser = level())]
    pub level: Option<Level>,
}

/// Raises the default timeout, so that a long-running command survives the restart of a node.
pub(crate) fn long_timeout(timeout: clap::Arg) -> clap::Arg {
    timeout.default_value("60s")
}

/// Parses a level by name, and lists the names for help and completions.
pub(crate) fn level() -> impl TypedValueParser<Value = Level> {
    PossibleValuesParser::new(Level::ALL.map(Level::name))
        .map(|name| name.parse().expect("a possible value is the name of a level"))
}

pub(crate) fn seeds(addresses: &[Address]) -> impl Iterator<Item = &str> {
    addresses.iter().map(Address::as_str)
}
