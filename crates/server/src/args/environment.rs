//! The environment variables that stand in for flags.

use std::env;

use clap::{Arg, Command};

/// Gives a flag of `start` its variable: `--cache-size` has `LATITUDE_CACHE_SIZE`.
pub(super) fn with_variable(arg: Arg) -> Arg {
    let Some(long) = arg.get_long() else { return arg };
    let name = format!("LATITUDE_{}", long.to_uppercase().replace('-', "_"));
    match long {
        // `LATITUDE_REGION` ranks below the file and the store, so it has an argument of its own.
        "region" => arg,
        // A flag that already names a variable keeps it as the fallback.
        _ if arg.get_env().is_some() && env::var_os(&name).is_none_or(|value| value.is_empty()) => {
            arg
        }
        _ => arg.env(name),
    }
}

/// Makes a command and its subcommands ignore empty variables, which Compose files and Helm charts often leave.
pub(super) fn without_empty_variables(command: Command) -> Command {
    let ignore_empty = |arg: Arg| {
        let is_empty = arg.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
        if is_empty { arg.env(None::<&'static str>) } else { arg }
    };
    command.mut_args(ignore_empty).mut_subcommands(without_empty_variables)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use crate::args::Cli;

    #[test]
    fn every_flag_of_start_has_a_variable() {
        let grammar = Cli::command();
        let flags: Vec<_> = grammar.find_subcommand("start").unwrap().get_arguments().collect();
        let variable = |long| flags.iter().find(|flag| flag.get_long() == Some(long))?.get_env();
        assert_eq!(variable("cache-size").unwrap(), "LATITUDE_CACHE_SIZE");
        assert_eq!(variable("first-region").unwrap(), "LATITUDE_REGION");
        let without = flags.iter().filter(|flag| flag.get_env().is_none());
        assert_eq!(without.map(|flag| flag.get_id().as_str()).collect::<Vec<_>>(), ["region"]);
    }
}
