//! The commands on users and roles.

use clap::{Args, Subcommand, ValueEnum, value_parser};
use latitude_client::wire;
use latitude_types::Level;

use super::level;
use super::limit::rate_or_none;

pub(super) const USER_EXAMPLES: &str = "\
A client proves its user with a certificate, a password or a token. `root` may do everything, with its \
certificate. Clients that prove nothing are the user `anonymous`, if you make one.

Examples:
  latitude admin role create app --allow read,write --keyspace orders --prefix eu/ --max-level causal
  latitude admin user create ada --role app --password
  latitude admin user create shop --role app --token --rate 1000/s --bandwidth 10MiB/s
  latitude admin user set shop --token --revoke-token 3fa94c07
  latitude admin user revoke ada app";

/// How a user logs in, and its limits.
#[derive(Args, Default, Debug)]
pub struct UserSettings {
    /// Give it a password of at least 8 characters: asked for on a terminal, else the first line of stdin
    #[arg(long)]
    pub password: bool,
    /// Make a token for it, which is shown once
    #[arg(long)]
    pub token: bool,
    /// The common name of its certificates; empty: the user's name
    #[arg(long, value_name = "NAME")]
    pub cert_subject: Option<String>,
    /// The limit of its operations on all nodes together, like 1000/s, or none
    #[arg(long, value_name = "RATE", value_parser = rate_or_none)]
    pub rate: Option<wire::Rate>,
    /// The most operations that it saves up [default: the count of --rate]
    #[arg(long, value_name = "COUNT", requires = "rate", value_parser = value_parser!(u64).range(1..))]
    pub burst: Option<u64>,
    /// The limit of the bytes that it writes and reads, like 10MiB/s, or none
    #[arg(long, value_name = "RATE", value_parser = rate_or_none)]
    pub bandwidth: Option<wire::Rate>,
}

/// What an operator does with users.
#[derive(Subcommand, Debug)]
pub enum UserCommand {
    /// Make a user
    #[command(after_help = USER_EXAMPLES)]
    Create {
        /// The name
        #[arg(value_name = "USER")]
        name: String,
        /// Its roles, by comma or repeated
        #[arg(long, value_name = "ROLE", value_delimiter = ',')]
        role: Vec<String>,
        /// How it logs in, and its limits.
        #[command(flatten)]
        settings: UserSettings,
    },
    /// Change a user's password, tokens or limits
    #[command(after_help = USER_EXAMPLES)]
    Set {
        /// The user
        #[arg(value_name = "USER")]
        name: String,
        /// What changes.
        #[command(flatten)]
        settings: UserSettings,
        /// Remove its password
        #[arg(long, conflicts_with = "password")]
        no_password: bool,
        /// Revoke tokens, by the ids that `user list` shows
        #[arg(long, value_name = "ID", value_delimiter = ',')]
        revoke_token: Vec<String>,
    },
    /// Give a user roles
    Grant(GrantArgs),
    /// Take roles away from a user
    Revoke(GrantArgs),
    /// Remove a user: its certificates, password and tokens open nothing any more
    Drop {
        /// The user
        #[arg(value_name = "USER")]
        name: String,
    },
    /// List the users with their roles
    List,
}

/// A user and some roles.
#[derive(Args, Debug)]
pub struct GrantArgs {
    /// The user
    #[arg(value_name = "USER")]
    pub name: String,
    /// The roles
    #[arg(value_name = "ROLE", required = true)]
    pub roles: Vec<String>,
}

/// What an operator does with roles.
#[derive(Subcommand, Debug)]
pub enum RoleCommand {
    /// Make a role
    #[command(after_help = USER_EXAMPLES)]
    Create(CreateRoleArgs),
    /// Remove a role, also from the users that have it
    Drop {
        /// The role
        #[arg(value_name = "ROLE")]
        name: String,
    },
    /// List the roles
    List,
}

/// Something that a role allows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum RightArg {
    /// Read keys
    Read,
    /// Write keys
    Write,
    /// See the cluster's status, nodes, ranges and metrics
    Monitor,
    /// Change the cluster: keyspaces, nodes, ranges, users
    Admin,
}

/// The arguments of `latitude admin role create`.
#[derive(Args, Debug)]
pub struct CreateRoleArgs {
    /// The name
    #[arg(value_name = "ROLE")]
    pub name: String,
    /// What it allows, by comma or repeated
    #[arg(long, value_name = "RIGHT", value_delimiter = ',', required = true)]
    pub allow: Vec<RightArg>,
    /// The keyspace to read and write [default: all]
    #[arg(long, short, value_name = "NAME")]
    pub keyspace: Option<String>,
    /// Only keys that begin like this
    #[arg(long, value_name = "PREFIX")]
    pub prefix: Option<String>,
    /// The strongest level that requests may ask for [default: strict]
    #[arg(long, value_name = "LEVEL", value_parser = level())]
    pub max_level: Option<Level>,
    /// Change a role that exists, for all its users
    #[arg(long)]
    pub replace: bool,
}
