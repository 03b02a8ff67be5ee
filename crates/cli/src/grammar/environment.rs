//! Treats empty environment variables as unset.

use std::env;

use clap::{Arg, Command};

/// Makes a command and its subcommands ignore empty variables, which Compose files and Helm charts often leave.
pub(crate) fn without_empty_variables(command: Command) -> Command {
    let ignore_empty = |arg: Arg| {
        let is_empty = arg.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
        if is_empty { arg.env(None::<&'static str>) } else { arg }
    };
    command.mut_args(ignore_empty).mut_subcommands(without_empty_variables)
}
