//! Users and roles: tables for people, objects for machines.

use latitude_client::wire::{self, RoleGrant, User};
use latitude_rpc::FromWire;
use latitude_types::{Level, Rate};
use serde_json::{Value as Json, json};

use super::admin::table;
use crate::text::one_line;
use crate::units::ByteCount;

/// Users as a table.
pub fn users(users: &[User]) -> String {
    let row = |user: &User| {
        [
            user.name.clone(),
            or_dash(user.roles.join(", ")),
            if user.has_password { "yes" } else { "-" }.to_string(),
            or_dash(user.token_ids.join(", ")),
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

fn limit(rate: Option<wire::Rate>, unit: fn(u64) -> String) -> String {
    let Some(rate) = rate.and_then(|rate| Rate::try_from(rate).ok()) else {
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
pub fn user_json(user: &User) -> Json {
    let rate =
        |of: wire::Rate| json!({ "count": of.count, "period_ms": of.period_ms, "burst": of.burst });
    json!({
        "user": user.name,
        "roles": user.roles,
        "has_password": user.has_password,
        "token_ids": user.token_ids,
        "cert_subject": (!user.cert_subject.is_empty()).then_some(&user.cert_subject),
        "rate": user.operations.map(rate),
        "bandwidth": user.bytes.map(rate),
    })
}

/// Roles as a table.
pub fn roles(roles: &[RoleGrant]) -> String {
    let row = |role: &RoleGrant| {
        [
            role.name.clone(),
            role.rights.join(", "),
            if role.keyspace.is_empty() { "all".to_string() } else { role.keyspace.clone() },
            or_dash(one_line(&role.prefix)),
            level(role).to_string(),
        ]
    };
    table(["ROLE", "ALLOWS", "KEYSPACE", "PREFIX", "UP TO LEVEL"], roles.iter().map(row))
}

/// A role as JSON.
pub fn role_json(role: &RoleGrant) -> Json {
    json!({
        "role": role.name,
        "rights": role.rights,
        "keyspace": (!role.keyspace.is_empty()).then_some(&role.keyspace),
        "prefix": one_line(&role.prefix),
        "max_level": level(role).name(),
    })
}

fn level(role: &RoleGrant) -> Level {
    Option::from_wire(role.max_level).ok().flatten().unwrap_or(Level::Strict)
}

fn or_dash(text: String) -> String {
    if text.is_empty() { "-".to_string() } else { text }
}
