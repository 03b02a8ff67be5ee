//! `latitude admin keyspace home`: sets, lists and removes the homes of key prefixes.

use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use latitude_client::Admin;
use latitude_client::wire::{Home, HomeStatus, Survive};
use serde_json::{Value as Json, json};

use crate::address::PlaceName;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{print_all, table};
use crate::output::{Format, Output};
use crate::text::{self, one_line};
use crate::units::duration;

/// The generated usage would list the region before the keyspace.
pub(super) const USAGE: &str = "latitude admin keyspace home [OPTIONS] <NAME> [<PREFIX> (<REGION> --survive <zone|region> | --remove)]";

pub(super) const EXAMPLES: &str = "\
Examples:
  latitude admin keyspace home users acme/ eu --survive zone
  latitude admin keyspace home users bolt/ us --survive region
  latitude admin keyspace home users
  latitude admin keyspace home users acme/ --remove";

/// The arguments of `latitude admin keyspace home`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("change").args(["home", "remove"]).requires("prefix")))]
pub(crate) struct HomeArgs {
    /// The keyspace
    #[arg(value_name = "NAME")]
    name: String,
    /// The key prefix; the longest prefix of a key decides [default: list the homes]
    #[arg(value_name = "PREFIX", requires = "change")]
    prefix: Option<String>,
    /// The home region
    #[arg(value_name = "REGION", requires = "survive")]
    home: Option<PlaceName>,
    /// The loss that the keys must survive
    #[arg(long, value_name = "LOSS", requires = "home", conflicts_with = "remove")]
    survive: Option<SurviveArg>,
    /// Remove the home of the prefix, and keep its keys
    #[arg(long)]
    remove: bool,
    /// Read PREFIX as hexadecimal
    #[arg(long)]
    hex: bool,
    /// How long to wait for the replicas to move
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = duration)]
    wait: Duration,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum SurviveArg {
    /// Three voters in three zones of the region, and no replica elsewhere.
    Zone,
    /// The leader in the region, and a voter in each of two other regions.
    Region,
}

impl HomeArgs {
    /// Whether the command gives a prefix a home.
    pub(crate) fn sets(&self) -> bool {
        self.home.is_some()
    }
}

pub(super) async fn run(
    args: HomeArgs,
    admin: &Admin,
    output: &mut Output<'_>,
) -> Result<Exit, Failure> {
    let HomeArgs { name, prefix, home, survive, remove, hex, wait } = args;
    let Some(prefix) = prefix else {
        print_all(&admin.homes(&name).await?, homes_table, home_json, output)?;
        return Ok(Exit::Success);
    };
    let prefix = text::bytes(&prefix, hex)?;
    if remove {
        let (removed, prefix) = (admin.remove_home(&name, &prefix).await?, one_line(&prefix));
        match output.format() {
            Format::Json => output.json(&json!({ "prefix": prefix, "removed": removed }))?,
            Format::Text if removed => {
                output.line(&format!("Removed the home of \"{prefix}\"."))?
            }
            Format::Text => output.line(&format!("\"{prefix}\" has no home of its own."))?,
        }
        return Ok(Exit::Success);
    }
    let survive = survive.map_or(Survive::Unspecified, |survive| match survive {
        SurviveArg::Zone => Survive::Zone,
        SurviveArg::Region => Survive::Region,
    });
    let region = home.map(String::from).unwrap_or_default();
    let home = Home { prefix, region, survive: survive as i32 };
    admin.set_home(&name, home.clone()).await?;
    print_all(&admin.wait_for_homes(&name, &[home], wait).await?, homes_table, home_json, output)?;
    Ok(Exit::Success)
}

fn homes_table(homes: &[HomeStatus]) -> String {
    let row = |status: &HomeStatus| {
        let home = status.home.clone().unwrap_or_default();
        [
            format!("\"{}\"", one_line(&home.prefix)),
            home.region.clone(),
            goal(&home).into(),
            status.ranges.to_string(),
            if status.waits_for.is_empty() { "ready".into() } else { status.waits_for.clone() },
        ]
    };
    table(["PREFIX", "REGION", "SURVIVES", "RANGES", "STATE"], homes.iter().map(row))
}

fn home_json(status: &HomeStatus) -> Json {
    let home = status.home.clone().unwrap_or_default();
    json!({
        "prefix": one_line(&home.prefix),
        "region": home.region,
        "survive": goal(&home),
        "ranges": status.ranges,
        "ready": status.waits_for.is_empty(),
        "waits_for": status.waits_for,
    })
}

fn goal(home: &Home) -> &'static str {
    match home.survive() {
        Survive::Zone => "zone",
        Survive::Region => "region",
        Survive::Unspecified => "unknown",
    }
}
