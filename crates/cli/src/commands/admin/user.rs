//! `latitude admin user`: creates, changes, lists and drops users.

use std::time::SystemTime;

use clap::{Args, Subcommand, value_parser};
use latitude_client::Admin;
use latitude_client::wire::set_user_request::Change;
use latitude_client::wire::{Rate, SetUserReply, SetUserRequest, User};
use serde_json::{Value as Json, json};

use crate::commands::limit::rate_or_none;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::entry::unix_ms;
use crate::output::human::{node, span};
use crate::output::table::{or_dash, print_all, table};
use crate::output::{Format, Output};
use crate::password;
use crate::text::{date, one_line};
use crate::units::{ByteCount, Lifetime};

pub(super) const USER_EXAMPLES: &str = "\
A client authenticates with a certificate, a password or a token. `root` has all permissions, and authenticates with \
its certificate. Unauthenticated clients act as the user `anonymous`, if you create that user.

Examples:
  latitude admin role create app --allow read,write --keyspace orders --max-level causal
  latitude admin user create ada --role app --password
  latitude admin user create shop --role app --token --rate 1000/s --bandwidth 10MiB/s
  latitude admin user set shop --token --revoke-token 3fa94c07
  latitude admin user set ada --token --expires 8h
  latitude admin user revoke ada app";

/// The subcommands of `latitude admin user`.
#[derive(Subcommand, Debug)]
pub(crate) enum UserCommand {
    /// Create a user
    #[command(after_help = USER_EXAMPLES)]
    Create {
        /// The name of the user
        #[arg(value_name = "USER")]
        name: String,
        /// The roles to grant; comma-separated or repeated
        #[arg(long, value_name = "ROLE", value_delimiter = ',')]
        role: Vec<String>,
        #[command(flatten)]
        settings: UserSettings,
    },
    /// Change a user's password, tokens or limits
    #[command(after_help = USER_EXAMPLES)]
    Set {
        /// The user
        #[arg(value_name = "USER")]
        name: String,
        #[command(flatten)]
        settings: UserSettings,
        /// Remove the user's password
        #[arg(long, conflicts_with = "password")]
        no_password: bool,
        /// Revoke the tokens with these IDs, which `user list` shows
        #[arg(long, value_name = "ID", value_delimiter = ',')]
        revoke_token: Vec<String>,
    },
    /// Grant roles to a user
    Grant(GrantArgs),
    /// Revoke roles from a user
    Revoke(GrantArgs),
    /// Drop a user. Its certificates, password and tokens stop working
    Drop {
        /// The user
        #[arg(value_name = "USER")]
        name: String,
    },
    /// List the users with their roles
    List,
}

/// The credentials and limits of a user.
#[derive(Args, Default, Debug)]
pub(crate) struct UserSettings {
    /// Set a password of at least 8 characters, from a prompt or the first line of stdin
    #[arg(long)]
    password: bool,
    /// Create a token. It is shown only once
    #[arg(long)]
    token: bool,
    /// Expire the new token after this time, such as 8h or 90d [default: never]
    #[arg(long, value_name = "DURATION", requires = "token")]
    expires: Option<Lifetime>,
    /// The common name in the user's certificates; an empty value means the user's name
    #[arg(long, value_name = "NAME")]
    cert_subject: Option<String>,
    /// Limit the user's operations across all nodes, such as 1000/s, or `none`
    #[arg(long, value_name = "RATE", value_parser = rate_or_none)]
    rate: Option<Rate>,
    /// The maximum burst of operations [default: the count in --rate]
    #[arg(long, value_name = "COUNT", requires = "rate", value_parser = value_parser!(u64).range(1..))]
    burst: Option<u64>,
    /// Limit the bytes that the user reads and writes, such as 10MiB/s, or `none`
    #[arg(long, value_name = "RATE", value_parser = rate_or_none)]
    bandwidth: Option<Rate>,
}

/// The arguments of `latitude admin user grant` and `revoke`.
#[derive(Args, Debug)]
pub(crate) struct GrantArgs {
    /// The user
    #[arg(value_name = "USER")]
    name: String,
    /// The roles
    #[arg(value_name = "ROLE", required = true)]
    roles: Vec<String>,
}

pub(super) async fn run(
    command: UserCommand,
    admin: &Admin,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let request = |name, change: Change, roles| SetUserRequest {
        name,
        change: change.into(),
        roles,
        ..SetUserRequest::default()
    };
    let request = match command {
        UserCommand::List => {
            let users = admin.users().await?.users;
            print_all(&users, users_table, user_json, output)?;
            return Ok(Exit::Success);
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
                    "no change was given: see `latitude admin user set --help`".into(),
                ));
            }
            request
        }
        UserCommand::Grant(GrantArgs { name, roles }) => request(name, Change::Grant, roles),
        UserCommand::Revoke(GrantArgs { name, roles }) => request(name, Change::Revoke, roles),
        UserCommand::Drop { name } => request(name, Change::Remove, Vec::new()),
    };
    let (name, expires) = (request.name.clone(), request.new_token_ttl_ms.is_some());
    let restricts = may_restrict(&request);
    let SetUserReply { user, token, unconfirmed_nodes } = admin.change_user(request).await?;
    if expires && token.is_empty() {
        let message = "the node created no token, because it is too old for --expires: finish the upgrade, and run \
                       `latitude admin user set` with --token again. The other changes were made";
        return Err(Failure::Usage(message.into()));
    }
    match (user, output.format()) {
        (Some(user), _) if token.is_empty() => print_all(&[user], users_table, user_json, output)?,
        // Only the token goes to stdout, for scripts.
        (Some(user), Format::Text) => {
            let newest_expiring = user.token_expiries.last().filter(|_| expires);
            let id = newest_expiring.map(|expiry| &expiry.id).or(user.token_ids.last());
            let id = id.map(|id| token_text(&user, id)).unwrap_or_default();
            output.note(&format!(
                "Token {id} of user {name}, for LATITUDE_TOKEN. Save it, because it is shown only once:"
            ))?;
            output.line(&token)?;
        }
        (Some(user), Format::Json) => {
            let mut user = user_json(&user);
            user["token"] = token.into();
            output.json(&user)?;
        }
        (None, Format::Text) => output.line(&format!("Dropped user {name}."))?,
        (None, Format::Json) => output.json(
            &json!({ "user": name, "dropped": true, "unconfirmed_nodes": unconfirmed_nodes }),
        )?,
    }
    if restricts { exit_after_restriction(&unconfirmed_nodes, output) } else { Ok(Exit::Success) }
}

/// Whether a request can take a right or a credential away. The user's state does not count, so that a repeated command
/// checks the nodes again.
fn may_restrict(request: &SetUserRequest) -> bool {
    match request.change() {
        Change::Unspecified | Change::Create | Change::Grant => false,
        Change::Revoke | Change::Remove => true,
        Change::Alter => {
            request.password.is_some()
                || request.cert_subject.is_some()
                || !request.revoke_tokens.is_empty()
                || [request.operations, request.bytes].iter().flatten().any(|rate| rate.count > 0)
        }
    }
}

/// Ends a command that can take a right away. It is incomplete while a node may still grant that right.
pub(super) fn exit_after_restriction(
    unconfirmed_nodes: &[u32],
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    if unconfirmed_nodes.is_empty() {
        return Ok(Exit::Success);
    }
    let nodes: Vec<_> = unconfirmed_nodes.iter().map(|id| node(*id)).collect();
    output.note(&format!(
        "incomplete: the change is stored, but not confirmed by {}. A node keeps the old permissions until it reaches \
         the meta range, for at most its --permissions-max-age. Repeat the command to check again.",
        nodes.join(", ")
    ))?;
    Ok(Exit::No)
}

fn with(
    request: SetUserRequest,
    settings: UserSettings,
    context: &Context,
) -> Result<SetUserRequest, Failure> {
    Ok(SetUserRequest {
        password: settings.password.then(|| password::new(&request.name, context)).transpose()?,
        new_token: settings.token && settings.expires.is_none(),
        new_token_ttl_ms: settings.expires.map(Lifetime::ms),
        cert_subject: settings.cert_subject,
        operations: settings
            .rate
            .map(|rate| Rate { burst: settings.burst.unwrap_or(rate.burst), ..rate }),
        bytes: settings.bandwidth,
        ..request
    })
}

/// Users as a table.
fn users_table(users: &[User]) -> String {
    let row = |user: &User| {
        let tokens: Vec<_> = user.token_ids.iter().map(|id| token_text(user, id)).collect();
        [
            user.name.clone(),
            or_dash(user.roles.join(", ")),
            if user.has_password { "yes" } else { "-" }.to_string(),
            or_dash(tokens.join(", ")),
            or_dash(one_line(user.cert_subject.as_bytes())),
            limit(user.operations, |count| count.to_string()),
            limit(user.bytes, |count| ByteCount(count).to_string()),
        ]
    };
    table(
        ["USER", "ROLES", "PASSWORD", "TOKENS", "SUBJECT", "RATE", "BANDWIDTH"],
        users.iter().map(row),
    )
}

/// The id of a token, with its expiry.
#[expect(clippy::disallowed_methods, reason = "the command line does not run in a simulation")]
fn token_text(user: &User, id: &str) -> String {
    let Some(expiry) = user.token_expiries.iter().find(|expiry| expiry.id == id) else {
        return id.to_string();
    };
    match expiry.at_unix_ms.saturating_sub(unix_ms(SystemTime::now())) {
        0 => format!("{id} (expired)"),
        left_ms => format!("{id} (expires in {})", time_left(left_ms)),
    }
}

/// Rounds to the nearest unit, so that a new token of 8 hours does not show 7.
fn time_left(ms: u64) -> String {
    const HOUR_MS: u64 = 3_600_000;
    match ms.saturating_add(HOUR_MS / 2) / HOUR_MS {
        0..3 => span(ms),
        hours @ 3..72 => format!("{hours} h"),
        hours => format!("{} days", (hours + 12) / 24),
    }
}

fn limit(rate: Option<Rate>, unit: fn(u64) -> String) -> String {
    let Some(rate) = rate.and_then(|rate| latitude_types::Rate::try_from(rate).ok()) else {
        return "-".to_string();
    };
    let text = unit(rate.count()) + rate.to_string().trim_start_matches(char::is_numeric);
    if rate.burst() == rate.count() {
        text
    } else {
        format!("{text}, burst {}", unit(rate.burst()))
    }
}

/// A user as JSON.
fn user_json(user: &User) -> Json {
    let rate =
        |of: Rate| json!({ "count": of.count, "period_ms": of.period_ms, "burst": of.burst });
    let expiries = user.token_expiries.iter();
    let expiries = expiries.map(|of| json!({ "id": of.id, "expires_at": date(of.at_unix_ms) }));
    json!({
        "user": user.name,
        "roles": user.roles,
        "has_password": user.has_password,
        "token_ids": user.token_ids,
        "token_expiries": expiries.collect::<Vec<_>>(),
        "cert_subject": (!user.cert_subject.is_empty()).then_some(&user.cert_subject),
        "rate": user.operations.map(rate),
        "bandwidth": user.bytes.map(rate),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_request_that_can_take_something_away_needs_every_node() {
        let of = |change: Change| SetUserRequest { change: change.into(), ..Default::default() };
        let rate = |count| Some(Rate { count, ..Rate::default() });
        for (request, expected) in [
            (SetUserRequest { password: Some("password".into()), ..of(Change::Create) }, false),
            (of(Change::Grant), false),
            (SetUserRequest { new_token: true, ..of(Change::Alter) }, false),
            (SetUserRequest { operations: rate(0), ..of(Change::Alter) }, false),
            (of(Change::Revoke), true),
            (of(Change::Remove), true),
            (SetUserRequest { password: Some(String::new()), ..of(Change::Alter) }, true),
            (SetUserRequest { cert_subject: Some("shop".into()), ..of(Change::Alter) }, true),
            (SetUserRequest { revoke_tokens: vec!["3fa94c07".into()], ..of(Change::Alter) }, true),
            (SetUserRequest { bytes: rate(1), ..of(Change::Alter) }, true),
        ] {
            assert_eq!(may_restrict(&request), expected, "{request:?}");
        }
    }

    #[test]
    fn a_restriction_that_a_node_has_not_confirmed_is_incomplete() {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let exits = [&[][..], &[2, 3]].map(|nodes| {
            exit_after_restriction(nodes, &mut Output::new(Format::Text, &mut out, &mut err)).ok()
        });
        assert_eq!(exits, [Some(Exit::Success), Some(Exit::No)]);
        assert!(String::from_utf8(err).unwrap().contains("not confirmed by n2, n3."));
    }
}
