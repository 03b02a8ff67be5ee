//! Users and roles.

use clap::ValueEnum;
use latitude_client::Admin;
use latitude_client::wire::set_user_request::Change;
use latitude_client::wire::{Rate, RoleGrant, SetUserReply, SetUserRequest};
use latitude_rpc::ToWire;
use serde_json::json;

use super::print_all;
use crate::args::{CreateRoleArgs, GrantArgs, RightArg, RoleCommand, UserCommand, UserSettings};
use crate::commands::Context;
use crate::failure::Failure;
use crate::output::{Format, Output};
use crate::{password, render};

pub(super) async fn run_user(
    command: UserCommand,
    admin: &Admin,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let request = |name, change: Change, roles| SetUserRequest {
        name,
        change: change.into(),
        roles,
        ..SetUserRequest::default()
    };
    let request = match command {
        UserCommand::List => {
            let users = admin.users().await?.users;
            return print_all(&users, render::users, render::user_json, output);
        }
        UserCommand::Create { name, role, settings } => {
            with(request(name, Change::Create, role), settings, context)?
        }
        UserCommand::Set { name, settings, no_password, revoke_token } => {
            let nothing = request(name, Change::Alter, Vec::new());
            let mut request = with(nothing.clone(), settings, context)?;
            request.password = request.password.or(no_password.then(String::new));
            request.revoke_tokens = revoke_token;
            if request == nothing {
                return Err(Failure::Usage(
                    "say what is to change: see `latitude admin user set --help`".into(),
                ));
            }
            request
        }
        UserCommand::Grant(GrantArgs { name, roles }) => request(name, Change::Grant, roles),
        UserCommand::Revoke(GrantArgs { name, roles }) => request(name, Change::Revoke, roles),
        UserCommand::Drop { name } => request(name, Change::Remove, Vec::new()),
    };
    let name = request.name.clone();
    let SetUserReply { user, token } = admin.change_user(request).await?;
    match (user, output.format()) {
        (Some(user), _) if token.is_empty() => {
            print_all(&[user], render::users, render::user_json, output)?
        }
        // Only the token goes to stdout, for scripts.
        (Some(user), Format::Text) => {
            let id = user.token_ids.last().map_or("", String::as_str);
            output.note(&format!(
                "Token {id} of user {name}, for LATITUDE_TOKEN. It is shown only now:"
            ))?;
            output.line(&token)?;
        }
        (Some(user), Format::Json) => {
            let mut user = render::user_json(&user);
            user["token"] = token.into();
            output.json(&user)?;
        }
        (None, Format::Text) => output.line(&format!("Dropped user {name}."))?,
        (None, Format::Json) => output.json(&json!({ "user": name, "dropped": true }))?,
    }
    Ok(())
}

fn with(
    request: SetUserRequest,
    settings: UserSettings,
    context: &Context,
) -> Result<SetUserRequest, Failure> {
    Ok(SetUserRequest {
        password: settings.password.then(|| password::new(&request.name, context)).transpose()?,
        new_token: settings.token,
        cert_subject: settings.cert_subject,
        operations: settings
            .rate
            .map(|rate| Rate { burst: settings.burst.unwrap_or(rate.burst), ..rate }),
        bytes: settings.bandwidth,
        ..request
    })
}

pub(super) async fn run_role(
    command: RoleCommand,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    match command {
        RoleCommand::List => {
            let roles = admin.users().await?.roles;
            print_all(&roles, render::roles, render::role_json, output)
        }
        RoleCommand::Create(args) => {
            let replace = args.replace;
            let role = role(args);
            admin.create_role(role.clone(), replace).await?;
            print_all(&[role], render::roles, render::role_json, output)
        }
        RoleCommand::Drop { name } => {
            admin.drop_role(&name).await?;
            match output.format() {
                Format::Text => output.line(&format!("Dropped role {name}."))?,
                Format::Json => output.json(&json!({ "role": name, "dropped": true }))?,
            }
            Ok(())
        }
    }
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
