//! The flag `--url`, whose parts become the defaults of other flags. A flag overrides the URL, and the URL
//! overrides the environment.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Arg, ArgMatches, Args, Command};
use latitude_client::Url;

use crate::address::PlaceName;

/// The flag `--url`. Only [`parse_with_url`] reads it.
#[derive(Args, Default, Debug)]
pub(crate) struct UrlArg {
    /// Nodes, user, keyspace and level in one URL: latitude://ada@eu1:7400,us1:7400/orders?level=causal
    #[arg(
        long,
        value_name = "URL",
        env = "LATITUDE_URL",
        hide_env_values = true,
        help_heading = "Connection",
        global = true
    )]
    url: Option<String>,
}

/// Parses a command line, and parses it again with other defaults if it has a URL.
///
/// # Errors
/// If the line or the URL is malformed.
pub(crate) fn parse_with_url(
    grammar: Command,
    words: &[OsString],
) -> Result<ArgMatches, clap::Error> {
    apply_url(grammar.clone().try_get_matches_from(words)?, || grammar, words)
}

/// The second step of [`parse_with_url`]. `grammar` must not have parsed a line yet.
pub(crate) fn apply_url(
    matches: ArgMatches,
    grammar: impl FnOnce() -> Command,
    words: &[OsString],
) -> Result<ArgMatches, clap::Error> {
    let Some((name, given)) = matches.subcommand() else { return Ok(matches) };
    let text = given.try_get_one::<String>("url").ok().flatten();
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(matches) };
    let invalid = |message: String| clap::Error::raw(ErrorKind::InvalidValue, message + "\n");
    let url = text.parse::<Url>().map_err(|error| invalid(error.message))?;
    if let Some(Err(error)) = url.region.as_deref().map(str::parse::<PlaceName>) {
        return Err(invalid(format!("the URL cannot be used: {error}")));
    }
    // Skip nested subcommands: the `--keyspace` of `admin role create` has a different meaning.
    let grammar =
        grammar().mut_subcommand(name, |command| command.mut_args(|arg| with_default(arg, &url)));
    grammar.try_get_matches_from(words)
}

fn with_default(arg: Arg, url: &Url) -> Arg {
    let no_env = None::<&'static str>;
    let value = match arg.get_id().as_str() {
        "to" => return arg.env(no_env).default_values(url.seeds.clone()),
        "keyspace" => url.keyspace.clone(),
        "level" => url.level.map(|level| level.to_string()),
        "region" => url.region.clone(),
        "user" => url.user.clone(),
        "login_password" => url.password.clone(),
        "ca" => url.ca.clone(),
        "cert" => url.cert.clone(),
        "cert_key" => url.key.clone(),
        _ => None,
    };
    match value {
        Some(value) => arg.env(no_env).default_value(value),
        None => arg,
    }
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, FromArgMatches};
    use latitude_types::Level;

    use super::*;
    use crate::commands::admin::AdminCommand;
    use crate::commands::admin::role::RoleCommand;
    use crate::commands::{self, ClusterCommand};
    use crate::grammar::Cli;

    fn parse(line: &str) -> ClusterCommand {
        let line = format!("latitude {line} --url latitude://ada@a,b:2/orders?level=causal");
        let words: Vec<_> = line.split(' ').map(Into::into).collect();
        let cli =
            <Cli>::from_arg_matches(&parse_with_url(<Cli>::command(), &words).unwrap()).unwrap();
        let commands::Command::Cluster(cluster_command) = cli.command else { panic!("{line}") };
        cluster_command
    }

    #[test]
    fn a_url_supplies_omitted_flags() {
        let ClusterCommand::Get(get) = parse("get k --keyspace other") else {
            panic!("it is a get")
        };
        assert_eq!(
            (get.data.at.keyspace.as_str(), get.data.at.level),
            ("other", Some(Level::Causal))
        );
        assert_eq!(get.data.connect.to, ["a:7400".parse().unwrap(), "b:2".parse().unwrap()]);
        assert_eq!(get.data.connect.tls.user.as_deref(), Some("ada"));
    }

    #[test]
    fn the_keyspace_of_a_url_does_not_narrow_a_role() {
        let ClusterCommand::Admin(admin) = parse("admin role create r --allow read") else {
            panic!("it is admin")
        };
        assert_eq!(admin.connect.to.len(), 2);
        assert!(
            matches!(admin.command, AdminCommand::Role(RoleCommand::Create(role)) if role.keyspace.is_none())
        );
    }
}
