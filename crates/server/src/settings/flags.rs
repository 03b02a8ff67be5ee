//! The flags of `latitude start`: one for each row of the table, and eight that have no TOML key.

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;

use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use latitude_cli::address::{Address, PlaceName, by_region};
use latitude_cli::units::{ByteCount, Lifetime, Millis};

use super::schema::Row;
use super::storage::TableCompression;
use super::table::{Flags, ROWS};
use crate::start::{Detours, ReadMode};
use crate::telemetry::{LogFilter, LogFormat};

/// The flags of `latitude start`.
#[derive(Args, Clone, Default, Debug)]
pub(crate) struct StartFlags {
    /// Read settings from this TOML file. Paths in it are relative to the file
    #[arg(long, value_name = "FILE", env = "LATITUDE_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Print the effective settings as a TOML file, with defaults as comments, and exit
    #[arg(long, env = "LATITUDE_PRINT_CONFIG", value_parser = BoolishValueParser::new())]
    pub(crate) print_config: bool,

    #[command(flatten)]
    pub(super) settings: Flags,

    /// The region of a new node. Shells also export LATITUDE_REGION for clients, so it never moves an existing node
    #[arg(long, value_name = "REGION", hide = true)]
    #[arg(env = variable(&["LATITUDE_FIRST_REGION", "LATITUDE_REGION"]))]
    pub(super) first_region: Option<PlaceName>,

    /// Delay replication, return stale values and drop some replies, as far as each level allows. For testing applications
    #[arg(long, env = "LATITUDE_ADVERSARY", value_parser = BoolishValueParser::new(), help_heading = "Node")]
    pub(super) adversary: bool,

    /// Run for a test: print the address as JSON, and exit when standard input ends. By default, the store is then temporary, and its disk needs only 16MiB free
    #[arg(long, env = "LATITUDE_FIXTURE", value_parser = BoolishValueParser::new(), help_heading = "Node")]
    pub(super) fixture: bool,

    /// Serve nothing, and wait for `latitude recover`. Only after most replicas of a range are lost for good
    #[arg(long, env = "LATITUDE_RECOVER", value_parser = BoolishValueParser::new(), help_heading = "Node")]
    pub(super) recover: bool,

    /// Remove this damaged table, such as 000012.sst, although other nodes cannot restore its rows. A copy of the store stays
    #[arg(
        long,
        value_name = "TABLE",
        env = "LATITUDE_REMOVE_DAMAGED_TABLE",
        help_heading = "Node"
    )]
    #[arg(value_delimiter = ',', value_parser = table_name)]
    pub(super) remove_damaged_table: Vec<String>,

    /// For tests: shift this node's physical clock by this many milliseconds
    #[arg(
        long,
        value_name = "MS",
        env = "LATITUDE_CLOCK_SKEW_MS",
        hide = true,
        allow_hyphen_values = true
    )]
    pub(super) clock_skew_ms: Option<i64>,
}

/// An empty variable names no table.
fn table_name(text: &str) -> Result<String, &'static str> {
    let name = latitude_storage_rocksdb::table_in(text).or(text.is_empty().then_some(""));
    name.map(String::from).ok_or("expected the file name of a table, such as 000012.sst")
}

impl Args for Flags {
    fn augment_args(command: Command) -> Command {
        command.args(ROWS.iter().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for Flags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self::read(matches))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::read(matches);
        Ok(())
    }
}

fn flag(row: &Row) -> Arg {
    let mut help = row.paragraphs();
    if !row.default.is_empty() {
        help[0] += &format!(" [default: {}]", row.default);
    }
    let mut flag = Arg::new(row.name).long(row.flag()).value_name(row.value_name);
    flag = flag.help_heading(row.heading).help(help[0].clone());
    if help.len() > 1 {
        flag = flag.long_help(help.join("\n\n"));
    }
    let variables = row.variables();
    if !variables.is_empty() {
        flag = flag.env(variable(&variables));
    }
    (row.with_parser)(flag)
}

/// The first of these variables that is set, or else the last. Clap reads only one variable for a flag.
fn variable(names: &[impl AsRef<str>]) -> String {
    let is_set = |name: &&str| env::var_os(name).is_some_and(|value| !value.is_empty());
    let names = || names.iter().map(AsRef::as_ref);
    names().find(is_set).or(names().next_back()).unwrap_or_default().to_string()
}

/// The type of a setting, as a flag.
pub(super) trait FlagValue: Clone + Send + Sync + 'static {
    fn with_parser(flag: Arg) -> Arg;

    /// The value of the flag `id`, if the command line or a variable gives one.
    fn read(matches: &ArgMatches, id: &str) -> Option<Self> {
        matches.get_one(id).cloned()
    }
}

macro_rules! single_values {
    ($($ty:ty),+) => {$(
        impl FlagValue for $ty {
            fn with_parser(flag: Arg) -> Arg {
                flag.value_parser(value_parser!($ty))
            }
        }
    )+};
}

single_values!(u32, String, PathBuf, Address, PlaceName, ByteCount, Lifetime, Millis);
single_values!(Detours, ReadMode, TableCompression, LogFormat, LogFilter);

/// The flag alone means `true`.
impl FlagValue for bool {
    fn with_parser(flag: Arg) -> Arg {
        flag.value_parser(BoolishValueParser::new()).num_args(0..=1).default_missing_value("true")
    }
}

/// A setting that may have no value.
impl<T: FlagValue> FlagValue for Option<T> {
    fn with_parser(flag: Arg) -> Arg {
        T::with_parser(flag)
    }

    fn read(matches: &ArgMatches, id: &str) -> Option<Self> {
        T::read(matches, id).map(Some)
    }
}

/// A list, comma-separated or from a repeated flag.
impl<T: FlagValue> FlagValue for Vec<T> {
    fn with_parser(flag: Arg) -> Arg {
        T::with_parser(flag).action(ArgAction::Append).value_delimiter(',')
    }

    fn read(matches: &ArgMatches, id: &str) -> Option<Self> {
        Some(matches.get_many(id)?.cloned().collect())
    }
}

/// A list of `REGION=ADDR`.
impl FlagValue for BTreeMap<PlaceName, Address> {
    fn with_parser(flag: Arg) -> Arg {
        flag.value_parser(by_region::<Address>).action(ArgAction::Append).value_delimiter(',')
    }

    fn read(matches: &ArgMatches, id: &str) -> Option<Self> {
        Some(matches.get_many::<(PlaceName, Address)>(id)?.cloned().collect())
    }
}
