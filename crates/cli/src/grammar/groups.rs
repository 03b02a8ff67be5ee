//! Lists the commands by subject in `latitude --help`. Clap itself has only one heading for them.

use clap::Command;

use super::HELP_WIDTH;

pub(super) const GROUPS: [(&str, &str); 6] = [
    ("Keys", "get put delete cas update txn scan count aggregate ttl touch persist"),
    ("Value types", "add reset set map flag"),
    ("Coordination", "watch consume consumer lock elect limit session"),
    ("Files and backups", "import export backup restore salvage"),
    ("Operating", "start init admin top explain certs recover"),
    ("Trying it out", "demo playground shell bench"),
];

/// Replaces the list of commands in the help of `root`. A command without a group goes under "Other".
pub(super) fn with_groups(root: Command) -> Command {
    let mut sections = String::new();
    for (heading, names) in GROUPS {
        let members = names.split(' ').filter_map(|name| root.find_subcommand(name));
        sections += &section(heading, members);
    }
    let grouped: Vec<_> = GROUPS.iter().flat_map(|(_, names)| names.split(' ')).collect();
    let others = root.get_subcommands().filter(|command| !grouped.contains(&command.get_name()));
    sections += &section("Other", others);
    let style = *root.get_styles().get_header();
    root.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{sections}{style}Options:{style:#}\n{{options}}{{after-help}}"
    ))
}

/// A heading and its commands, as clap styles and wraps them.
fn section<'a>(heading: &'static str, commands: impl Iterator<Item = &'a Command>) -> String {
    let mut list = Command::new(heading)
        .subcommands(commands.zip(0..).map(|(command, order)| command.clone().display_order(order)))
        .subcommand_help_heading(heading)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .max_term_width(HELP_WIDTH)
        .help_template("{all-args}");
    format!("{}\n", list.render_help().ansi())
}
