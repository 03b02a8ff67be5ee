//! Parses a shell line: splits it like a Unix shell, then applies the grammar of the command line.

use std::ffi::OsStr;
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use latitude_types::Level;

use super::state::State;
use crate::commands::ClusterCommand;
use crate::failure::Failure;
use crate::flags::receipt::{ReceiptArg, join_receipt};
use crate::flags::url::apply_url;
use crate::grammar::tips::with_tip;
use crate::message::{of_parser, shorten};

/// The name for the keyspace's default level.
const LEVEL_DEFAULT: &str = "default";

#[derive(Parser, Debug)]
#[command(name = "shell", multicall = true, disable_version_flag = true, max_term_width = 100)]
#[command(help_template = "Commands:\n{subcommands}\n", subcommand_required = true)]
struct Grammar {
    #[command(subcommand)]
    line: Line,
}

/// A command in the shell.
#[derive(Subcommand, Debug)]
#[expect(clippy::large_enum_variant, reason = "there is one at a time")]
pub(super) enum Line {
    /// The commands that also work on the command line.
    #[command(flatten)]
    Cluster(ClusterCommand),
    /// Switch to another keyspace
    #[command(visible_alias = "keyspace")]
    Use {
        /// The keyspace
        #[arg(value_name = "NAME")]
        keyspace: String,
    },
    /// Set the consistency level for the following commands
    Level {
        /// The level; `default` uses the default level of each keyspace
        #[arg(value_name = "LEVEL", value_parser = level())]
        level: LevelChoice,
    },
    /// Show, save, load, reset or turn off the shell's session
    #[command(subcommand)]
    Session(SessionCommand),
    /// Turn receipts on or off. A receipt shows how a request was served
    Receipt {
        /// The level of detail
        #[arg(value_name = "DETAIL")]
        detail: ReceiptArg,
    },
    /// Turn the timing of commands on or off
    Timing {
        /// The new setting
        #[arg(value_name = "SWITCH")]
        switch: Switch,
    },
    /// Exit the shell
    #[command(alias = "exit")]
    Quit,
}

/// The subcommands of `session` in the shell.
#[derive(Subcommand, Debug)]
pub(super) enum SessionCommand {
    /// Start a new, empty session
    New,
    /// Run commands without a session, until `session new` or `session load`
    Off,
    /// Print the session token, with which another client can continue the session
    Show,
    /// Write the session token to a file
    Save {
        /// The file to write
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Continue the session whose token is in a file
    Load {
        /// The file to read
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// A level, or `None` for the keyspace's default.
#[derive(Clone, Copy, Debug)]
pub(super) struct LevelChoice(pub(super) Option<Level>);

fn level() -> impl TypedValueParser<Value = LevelChoice> {
    let names = Level::ALL.map(Level::name).into_iter().chain([LEVEL_DEFAULT]);
    // Only `default` fails to parse as a level.
    PossibleValuesParser::new(names).map(|name| LevelChoice(name.parse().ok()))
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Switch {
    /// Print the duration of each command.
    On,
    /// Do not print durations.
    Off,
}

impl Switch {
    pub(super) fn is_on(self) -> bool {
        matches!(self, Self::On)
    }
}

/// A parsed line.
#[derive(Debug)]
pub(super) enum Parsed {
    /// An empty line or a comment.
    Nothing,
    /// A request for this help text.
    Help(String),
    Line(Box<Line>),
}

/// Parses a line. `built` keeps the grammar between lines, because building it takes far longer than a request.
pub(super) fn parse(
    text: &str,
    state: &State,
    built: &mut Option<Command>,
) -> Result<Parsed, Failure> {
    let words = super::words::split(text)?;
    if words.is_empty() {
        return Ok(Parsed::Nothing);
    }
    let words = join_receipt(words.into_iter().map(Into::into));
    let matches = built.get_or_insert_with(|| grammar(state)).try_get_matches_from_mut(&words);
    let matches = matches.and_then(|matches| apply_url(matches, || grammar(state), &words));
    match matches.and_then(|matches| Grammar::from_arg_matches(&matches)) {
        Ok(Grammar { line }) => {
            // The other commands may change the state, which has the defaults.
            built.take_if(|_| !matches!(line, Line::Cluster(_)));
            Ok(Parsed::Line(Box::new(line)))
        }
        Err(error) if !error.use_stderr() => Ok(Parsed::Help(of_parser(&error))),
        // Clap would print the whole help instead of an error message.
        Err(error) if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            Err(Failure::Usage("the command needs an argument: see `help COMMAND`".to_string()))
        }
        Err(error) => {
            let text = of_parser(&with_tip(error, &grammar(state), &words));
            // The error quotes a word, which can be as long as a value.
            let text = shorten(&text, 1000);
            let end = text.find("\n\nFor more information").unwrap_or(text.len());
            let text = text[..end].trim_start_matches("error: ").trim_end();
            Err(Failure::Usage(text.replace("Usage: <COMMAND>", "`help` lists the commands")))
        }
    }
}

/// The grammar, with the state as the defaults of flags.
pub(super) fn grammar(state: &State) -> Command {
    let mut grammar = Grammar::command();
    let names: Vec<String> =
        grammar.get_subcommands().map(|command| command.get_name().to_string()).collect();
    for name in names {
        grammar = grammar.mut_subcommand(&name, |command| {
            let long_timeout = matches!(name.as_str(), "import" | "export");
            let command = match command.get_after_help().map(ToString::to_string) {
                Some(examples) => command.after_help(adapt_examples(&examples)),
                None => command,
            };
            command.mut_args(|arg| with_default(arg, state, long_timeout))
        });
    }
    grammar
}

/// Adapts examples to the shell: removes the program name, and the lines that need pipes or redirections.
fn adapt_examples(examples: &str) -> String {
    let of_unix = |line: &&str| [" | ", " < ", " > "].iter().any(|sign| line.contains(sign));
    let lines: Vec<&str> = examples.lines().filter(|line| !of_unix(line)).collect();
    lines.join("\n").replace("  latitude ", "  ")
}

fn with_value(arg: Arg, value: Option<impl AsRef<OsStr>>) -> Arg {
    let arg = arg.env(None::<&'static str>);
    match value {
        Some(value) => arg.default_value(value.as_ref().to_owned()),
        None => arg,
    }
}

fn with_default(arg: Arg, state: &State, long_timeout: bool) -> Arg {
    // A positional keyspace or level is the argument of `use` or `level`, and has no default.
    if arg.is_positional() {
        return arg;
    }
    // The state already includes the environment variables from the start of the shell.
    let no_env = None::<&'static str>;
    match arg.get_id().as_str() {
        "keyspace" => arg.env(no_env).default_value(state.keyspace.clone()),
        "level" => match state.level {
            Some(level) => arg.default_value(level.name()),
            None => arg,
        },
        "receipt" => arg.default_value(name_of(state.receipt)),
        "output" => arg.default_value(name_of(state.format)),
        "to" => {
            let to: Vec<String> = state.to.iter().map(ToString::to_string).collect();
            arg.env(no_env).default_values(to)
        }
        "region" => match &state.region {
            Some(region) => arg.env(no_env).default_value(region.as_str().to_string()),
            None => arg.env(no_env),
        },
        "ca" => with_value(arg, state.tls.ca.as_deref()),
        "cert" => with_value(arg, state.tls.cert.as_deref()),
        "cert_key" => with_value(arg, state.tls.key.as_deref()),
        "user" => with_value(arg, state.tls.user.as_deref()),
        "login_password" => with_value(arg, state.tls.login_password.as_deref()),
        "url" => arg.env(no_env),
        "timeout" if !long_timeout => arg.default_value(format!("{}ms", state.timeout.as_millis())),
        _ => arg,
    }
}

fn name_of<V: ValueEnum>(value: V) -> String {
    let possible = value.to_possible_value().expect("no value is hidden");
    possible.get_name().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Command as CliCommand;
    use crate::commands::get::GetArgs;
    use crate::grammar::Cli;
    use crate::output::Format;

    fn state(flags: &str) -> State {
        let line = format!("latitude shell {flags}");
        match Cli::try_parse_from(line.split_whitespace()).unwrap().command {
            CliCommand::Shell(args) => State::of(args),
            other => panic!("{other:?} is not a shell"),
        }
    }

    fn get(line: &str, state: &State) -> GetArgs {
        let parsed = parse(line, state, &mut None).unwrap();
        let Parsed::Line(parsed) = parsed else { panic!("{line:?} is not a command") };
        let Line::Cluster(ClusterCommand::Get(args)) = *parsed else {
            panic!("{line:?} is not a get")
        };
        args
    }

    #[test]
    fn a_line_is_parsed_alike_after_any_other() {
        let (state, mut built) = (state("-k users"), None);
        let lines = [
            "get a -k other",
            "get a",
            "help get",
            "get",
            "put a b --url latitude://b:2/orders",
            "admin status",
            "nonsense",
        ];
        for line in lines.iter().chain(&lines) {
            let outcome = |built: &mut _| format!("{:?}", parse(line, &state, built));
            assert_eq!(outcome(&mut built), outcome(&mut None));
            assert!(built.is_some());
        }
        parse("use orders", &state, &mut built).unwrap();
        assert!(built.is_none(), "the next line needs other defaults");
    }

    #[test]
    fn the_grammar_is_valid() {
        grammar(&state("")).debug_assert();
        grammar(&state("--region eu --level causal --to a:1,b:2")).debug_assert();
    }

    #[test]
    fn the_state_supplies_the_flags_that_a_line_omits() {
        let state = state("-k users --level causal --to a:1,b:2 --timeout 7s --output json");
        let args = get("get alice", &state);
        assert_eq!(args.data.at.keyspace, "users");
        assert_eq!(args.data.at.level, Some(Level::Causal));
        assert_eq!((&args.data.connect.to, args.data.connect.timeout), (&state.to, state.timeout));
        assert_eq!(args.data.output.output, Format::Json);
        let args = get("get alice -k other --level strict --receipt --timeout 1s", &state);
        assert_eq!(args.data.at.keyspace, "other");
        assert_eq!(args.data.at.level, Some(Level::Strict));
        assert_eq!(args.data.receipt, ReceiptArg::Full);
        assert_eq!(get("get alice --receipt short", &state).data.receipt, ReceiptArg::Short);
    }

    #[test]
    fn the_keyspace_of_the_shell_does_not_move_locks() {
        let parsed = format!("{:?}", parse("lock job", &state("-k users"), &mut None).unwrap());
        assert!(parsed.contains(r#"lock_keyspace: "locks""#), "{parsed}");
    }

    #[test]
    fn words_are_split_as_a_unix_shell_does() {
        let args = get(r#"get 'a b' "c d" e\ f "" # and a comment"#, &state(""));
        assert_eq!(args.keys, ["a b", "c d", "e f", ""]);
        assert!(matches!(parse("  # only a comment", &state(""), &mut None), Ok(Parsed::Nothing)));
    }

    #[test]
    fn an_invalid_line_is_a_usage_error() {
        for line in ["get 'a", "get a\\", "get", "frobnicate", "level weak", "timing", "admin"] {
            let refused = parse(line, &state(""), &mut None).err();
            let Some(Failure::Usage(message)) = refused else { panic!("{line}: {refused:?}") };
            assert!(!message.is_empty() && !message.starts_with("error"), "{line}: {message}");
        }
    }
}
