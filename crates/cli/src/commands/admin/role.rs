//! `latitude admin role`: creates, lists and drops roles.

use clap::{Args, Subcommand, ValueEnum};
use latitude_client::Admin;
use latitude_client::wire::{RoleGrant, SetRoleRequest};
use latitude_rpc::{FromWire, ToWire};
use latitude_types::Level;
use serde_json::{Value as Json, json};

use super::user::{USER_EXAMPLES, exit_after_restriction};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::level;
use crate::output::table::{or_dash, print_all, table};
use crate::output::{Format, Output};
use crate::text::one_line;

/// The subcommands of `latitude admin role`.
#[derive(Subcommand, Debug)]
pub(crate) enum RoleCommand {
    /// Create a role
    #[command(after_help = USER_EXAMPLES)]
    Create(CreateRoleArgs),
    /// Drop a role, and revoke it from all users
    Drop {
        /// The role
        #[arg(value_name = "ROLE")]
        name: String,
    },
    /// List the roles
    List,
}

/// A permission that a role can grant.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum RightArg {
    /// Read keys
    Read,
    /// Write keys
    Write,
    /// View the cluster's status, nodes, ranges and metrics
    Monitor,
    /// Change the cluster: keyspaces, nodes, ranges, users
    Admin,
}

/// The arguments of `latitude admin role create`.
#[derive(Args, Debug)]
pub(crate) struct CreateRoleArgs {
    /// The name of the role
    #[arg(value_name = "ROLE")]
    name: String,
    /// The permissions to grant; comma-separated or repeated
    #[arg(long, value_name = "RIGHT", value_delimiter = ',', required = true)]
    allow: Vec<RightArg>,
    /// Limit reads and writes to this keyspace [default: all keyspaces]
    #[arg(long, short, value_name = "NAME")]
    pub(crate) keyspace: Option<String>,
    /// Limit reads and writes to keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// The strongest consistency level that requests may use [default: strict]
    #[arg(long, value_name = "LEVEL", value_parser = level())]
    max_level: Option<Level>,
    /// Replace the role if it exists. The change applies to all its users
    #[arg(long)]
    replace: bool,
}

pub(super) async fn run(
    command: RoleCommand,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    match command {
        RoleCommand::List => {
            let roles = admin.users().await?.roles;
            print_all(&roles, roles_table, role_json, output)?;
        }
        RoleCommand::Create(args) => {
            let replace = args.replace;
            let role = role(args);
            let request = SetRoleRequest { role: Some(role.clone()), remove: false, replace };
            let unconfirmed = admin.change_role(request).await?.unconfirmed_nodes;
            print_all(&[role], roles_table, role_json, output)?;
            if replace {
                return exit_after_restriction(&unconfirmed, output);
            }
        }
        RoleCommand::Drop { name } => {
            let role = RoleGrant { name: name.clone(), ..RoleGrant::default() };
            let request = SetRoleRequest { role: Some(role), remove: true, replace: false };
            let unconfirmed = admin.change_role(request).await?.unconfirmed_nodes;
            match output.format() {
                Format::Text => output.line(&format!("Dropped role {name}."))?,
                Format::Json => output.json(
                    &json!({ "role": name, "dropped": true, "unconfirmed_nodes": unconfirmed }),
                )?,
            }
            return exit_after_restriction(&unconfirmed, output);
        }
    }
    Ok(Exit::Success)
}

fn role(args: CreateRoleArgs) -> RoleGrant {
    let right = |right: &RightArg| {
        right.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    };
    RoleGrant {
        name: args.name,
        rights: args.allow.iter().map(right).collect(),
        keyspace: args.keyspace.unwrap_or_default(),
        prefix: args.prefix.unwrap_or_default().into(),
        max_level: args.max_level.map_or(0, |level| level.to_wire()),
    }
}

/// Roles as a table.
fn roles_table(roles: &[RoleGrant]) -> String {
    let row = |role: &RoleGrant| {
        [
            role.name.clone(),
            role.rights.join(", "),
            if role.keyspace.is_empty() { "all".to_string() } else { role.keyspace.clone() },
            or_dash(one_line(&role.prefix)),
            max_level(role).to_string(),
        ]
    };
    table(["ROLE", "ALLOWS", "KEYSPACE", "PREFIX", "MAX LEVEL"], roles.iter().map(row))
}

/// A role as JSON.
fn role_json(role: &RoleGrant) -> Json {
    json!({
        "role": role.name,
        "rights": role.rights,
        "keyspace": (!role.keyspace.is_empty()).then_some(&role.keyspace),
        "prefix": one_line(&role.prefix),
        "max_level": max_level(role).name(),
    })
}

fn max_level(role: &RoleGrant) -> Level {
    Option::from_wire(role.max_level).ok().flatten().unwrap_or(Level::Strict)
}
