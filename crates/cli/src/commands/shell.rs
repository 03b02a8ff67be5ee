//! `latitude shell`: runs commands line by line, and keeps state between them.
//!
//! ```text
//!   terminal (prompt, history, completion) ─┐
//!                                           ├─▶ line (words ─▶ clap) ─▶ commands ─▶ output
//!   stdin, if it is not a terminal ─────────┘     ▲
//!                                               state: the defaults of flags
//! ```
//!
//! Lines use the same parsers as the command line. The state only changes the defaults of their flags.

mod completion;
#[cfg(test)]
mod fuzz;
mod line;
mod session;
mod state;
mod terminal;
mod words;

use std::io::{self, IsTerminal};
use std::rc::Rc;

use clap::Args;
use latitude_client::Session;
use tokio::runtime::Runtime;
use tokio::time::Instant;

use self::line::{Line, Parsed};
use self::state::State;
use self::terminal::{Read, Terminal};
use crate::commands;
use crate::context::{self, Context};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::flags::receipt::ReceiptArg;
use crate::flags::{ConnectArgs, KeyspaceArgs, OutputArgs};
use crate::input::Lines;
use crate::output::Output;
use crate::rows::LINE_LEN_MAX;

pub(super) const EXAMPLES: &str = "\
Type `help` to list the commands. Data and admin commands work as on the command line. The flags of `latitude shell` \
are the defaults for every line; `use`, `level` and `receipt` change them, and a flag on a line overrides them. \
Ctrl-C cancels the running command or ends a watch or a lock, and Ctrl-D exits.

Put a word in quotes if it has a space, a quote or a backslash, or begins with #, as in '{\"a\":1}'. A line that would \
lose such a character is refused. A # before a space begins a comment.

All lines share one session, so each command sees the effects of earlier reads and writes, at any level. `session \
save` and `session load` transfer the session to another shell. `session off` and --no-session turn it off.

If stdin or stdout is not a terminal, the shell runs stdin as a script. It runs every line, unless you pass \
--stop-on-error, and exits with the code of the first failure. A missing key or a failed condition is not a failure. \
At the prompt, `use` rejects an unknown keyspace. In a script it warns and switches anyway, so that later lines \
cannot write to the previous keyspace.

History is saved in $XDG_STATE_HOME/latitude/history (by default under ~/.local/state). Lines that start with a \
space are not saved.

Examples:
  latitude shell
  latitude shell --to 10.0.0.1:7400 --keyspace users --level sequential
  latitude shell --stop-on-error < commands.txt";

/// The arguments of `latitude shell`.
#[derive(Args, Debug)]
pub struct ShellArgs {
    /// In a script, stop at the first line that fails
    #[arg(long)]
    stop_on_error: bool,
    /// Run each line without a session: it does not wait for earlier writes, and may not see them
    #[arg(long)]
    no_session: bool,
    /// Print a receipt that shows how each request was served
    #[arg(long, value_name = "DETAIL", default_value = "none", help_heading = "Output")]
    receipt: ReceiptArg,
    #[command(flatten)]
    at: KeyspaceArgs,
    #[command(flatten)]
    pub(super) output: OutputArgs,
    #[command(flatten)]
    connect: ConnectArgs,
}

/// Runs the shell until its input ends.
pub(super) fn run(mut args: ShellArgs, output: &mut Output<'_>) -> Result<Exit, Failure> {
    // Prompt for the password once, before the line editor takes over the terminal.
    let tls = &mut args.connect.tls;
    if let (Some(user), None) =
        (tls.user.as_ref().filter(|user| !user.is_empty()), &tls.login_password)
    {
        tls.login_password = Some(crate::password::of(user)?);
    }
    // A worker thread keeps connections alive while this thread waits for input.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .map_err(|error| anyhow::anyhow!("the async runtime cannot be started: {error}"))?;
    let (stop_on_error, no_session) = (args.stop_on_error, args.no_session);
    let mut shell = Shell::new(State::of(args), &runtime);
    if no_session {
        shell.context.end_session();
    }
    let exit = if io::stdin().is_terminal() && io::stdout().is_terminal() {
        shell.run_interactive(output)
    } else {
        shell.run_lines(io::stdin(), stop_on_error, output)
    };
    drop(shell);
    runtime.shutdown_background();
    exit
}

struct Shell<'a> {
    state: State,
    /// See [`line::parse`].
    grammar: Option<clap::Command>,
    context: Rc<Context>,
    runtime: &'a Runtime,
}

/// The result of one line.
enum Done {
    /// The shell continues.
    Next(Exit),
    Quit,
}

impl<'a> Shell<'a> {
    fn new(state: State, runtime: &'a Runtime) -> Self {
        let context = Context::of_shell();
        context.begin_session(state.to.clone(), Session::new());
        Self { state, grammar: None, context: Rc::new(context), runtime }
    }

    /// Reads and runs lines from the terminal.
    fn run_interactive(&mut self, output: &mut Output<'_>) -> Result<Exit, Failure> {
        self.context.set_at_prompt();
        let lookup =
            completion::Lookup::new(self.runtime.handle().clone(), Rc::clone(&self.context));
        let mut terminal = Terminal::open(lookup, output)?;
        output.error_line("Type `help` to list the commands. Tab completes, and Ctrl-D exits.")?;
        loop {
            output.flush()?;
            match terminal.read(&self.state)? {
                Read::Line(line) => match self.run_line(&line, true, output) {
                    Ok(Done::Next(_)) => {}
                    Ok(Done::Quit) => return Ok(Exit::Success),
                    Err(failure) => drop(failure.report(&mut output.of(self.state.format))),
                },
                Read::Interrupted => {}
                Read::End => return Ok(Exit::Success),
            }
        }
    }

    /// Runs the lines of a script.
    fn run_lines(
        &mut self,
        script: impl io::Read + Unpin,
        stop_on_error: bool,
        output: &mut Output<'_>,
    ) -> Result<Exit, Failure> {
        let mut first_failure = Exit::Success;
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::FileTooLarge => {
                Failure::Usage(format!("stdin is not a script of commands: {error}"))
            }
            _ => anyhow::anyhow!("stdin cannot be read: {error}").into(),
        };
        let mut lines = Lines::open(script, LINE_LEN_MAX).map_err(unreadable)?;
        for number in 1u64.. {
            let Some(bytes) = lines.read().map_err(unreadable)? else { break };
            let done = match std::str::from_utf8(&bytes) {
                Ok(line) => self.run_line(line, false, output),
                Err(_) => Err(Failure::Usage("the line is not valid UTF-8".to_string())),
            };
            let exit = match done {
                Ok(Done::Next(exit)) => exit,
                Ok(Done::Quit) => break,
                Err(failure) => {
                    let exit = failure.report(&mut output.of(self.state.format));
                    output.of(self.state.format).note(&format!("failed at line {number}"))?;
                    exit
                }
            };
            // Flush each line's output before the next line runs, which may fail.
            output.flush()?;
            // Exit code 1 is a negative result, not a failure.
            if !matches!(exit, Exit::Success | Exit::No) {
                if first_failure == Exit::Success {
                    first_failure = exit;
                }
                if stop_on_error {
                    break;
                }
            }
        }
        Ok(first_failure)
    }

    fn run_line(
        &mut self,
        text: &str,
        is_interactive: bool,
        output: &mut Output<'_>,
    ) -> Result<Done, Failure> {
        let started = Instant::now();
        let command = match line::parse(text, &self.state, &mut self.grammar)? {
            Parsed::Nothing => return Ok(Done::Next(Exit::Success)),
            Parsed::Help(help) => {
                output.raw(help.as_bytes())?;
                return Ok(Done::Next(Exit::Success));
            }
            Parsed::Line(command) => command,
        };
        let exit = match *command {
            Line::Quit => return Ok(Done::Quit),
            Line::Cluster(command) => {
                self.context.set_typed(shlex::split(text).unwrap_or_default());
                let (format, reads) = (command.format(), command.reads());
                let cancels = is_interactive && !command.runs_until_stopped();
                let mut output = output.of(format);
                let run = commands::run_on_cluster(command, &self.context, &mut output);
                let exit = self.runtime.block_on(async {
                    tokio::select! {
                        // Install the handler first, or Ctrl-C at a password prompt could kill the shell.
                        biased;
                        () = cancelled(&self.context), if cancels => Ok(None),
                        exit = run => exit.map(Some),
                    }
                });
                match exit {
                    Ok(Some(exit)) => exit,
                    Ok(None) => {
                        output.note(match reads {
                            true => "cancelled",
                            false => "cancelled: a write in flight may still be applied",
                        })?;
                        Exit::Success
                    }
                    // Report the error in the output format of its own line.
                    Err(failure) if format != self.state.format => failure.report(&mut output),
                    Err(failure) => return Err(failure),
                }
            }
            Line::Use { keyspace } => {
                match self.require_keyspace(&keyspace) {
                    Ok(()) => {}
                    Err(failure) if is_interactive => return Err(failure),
                    // A script switches anyway. Otherwise its next lines would write to the previous keyspace, and it
                    // may be about to create this one.
                    Err(failure) => {
                        output.of(self.state.format).note(&format!("warning: {failure}"))?
                    }
                }
                self.state.keyspace = keyspace;
                Exit::Success
            }
            Line::Level { level } => {
                self.state.level = level.0;
                Exit::Success
            }
            Line::Session(command) => {
                let mut output = output.of(self.state.format);
                session::run(command, &self.context, &self.state, &mut output)?;
                Exit::Success
            }
            Line::Receipt { detail } => {
                self.state.receipt = detail;
                Exit::Success
            }
            Line::Timing { switch } => {
                self.state.timing = switch.is_on();
                return Ok(Done::Next(Exit::Success));
            }
        };
        if self.state.timing {
            let ms = started.elapsed().as_micros() as f64 / 1000.0;
            output.of(self.state.format).note(&format!("took {ms:.3} ms"))?;
        }
        Ok(Done::Next(exit))
    }

    fn require_keyspace(&self, name: &str) -> Result<(), Failure> {
        self.runtime.block_on(async {
            let keyspace = self.context.client(&self.state.connect())?.keyspace(name);
            context::require_keyspace(&keyspace).await
        })
    }
}

/// Waits for a Ctrl-C that the running command does not handle itself.
async fn cancelled(context: &Context) {
    commands::interrupted().await;
    while context.forward_interrupt() {
        commands::interrupted().await;
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::commands::Command;
    use crate::grammar::Cli;
    use crate::output::Format;

    /// Runs a script without a node. Returns the exit code, stdout, stderr and the final state.
    fn run_script(flags: &str, script: &str) -> (Exit, String, String, State) {
        let line = format!("latitude shell --to 127.0.0.1:1 --timeout 100ms {flags}");
        let command = Cli::try_parse_from(line.split_whitespace()).unwrap().command;
        let Command::Shell(args) = command else { panic!("{command:?} is not a shell") };
        let runtime = Runtime::new().unwrap();
        let stop = args.stop_on_error;
        let mut shell = Shell::new(State::of(args), &runtime);
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut output = Output::new(Format::Text, &mut out, &mut err);
        let exit = shell.run_lines(script.as_bytes(), stop, &mut output).unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (exit, text(out), text(err), shell.state)
    }

    #[test]
    fn lines_change_the_state_and_blank_lines_and_comments_nothing() {
        let script = "use users\nlevel causal\n\n  # a comment\nreceipt short\n";
        let (exit, out, err, state) = run_script("", script);
        assert_eq!((exit, out.as_str(), err.as_str()), (Exit::Success, "", ""));
        assert_eq!(state.keyspace, "users");
        assert_eq!(state.level, Some(latitude_types::Level::Causal));
        let (.., state) = run_script("--level strict", "level default\nquit\nuse never\n");
        assert_eq!((state.keyspace.as_str(), state.level), ("default", None));
    }

    #[test]
    fn every_line_is_run_and_the_first_failure_is_the_exit() {
        let (exit, _, err, state) = run_script("", "get k\nnonsense\nuse users\n");
        assert_eq!((exit, state.keyspace.as_str()), (Exit::Unavailable, "users"));
        assert!(err.contains("failed at line 1\n") && err.contains("failed at line 2\n"), "{err}");
        assert!(err.contains("error: UNREACHABLE"), "{err}");
    }

    #[test]
    fn stop_on_error_stops_at_the_first_failure() {
        let (exit, _, err, state) = run_script("--stop-on-error", "nonsense\nuse users\n");
        assert_eq!((exit, state.keyspace.as_str()), (Exit::Refused, "default"));
        assert!(err.contains("unrecognized subcommand 'nonsense'"), "{err}");
    }

    #[test]
    fn a_command_cannot_consume_the_following_lines() {
        for line in ["put k -", "import - --format tsv"] {
            let (exit, _, err, _) = run_script("", &format!("{line}\nk\tv\n"));
            assert_eq!(exit, Exit::Refused);
            assert!(err.contains("name a file"), "{err}");
        }
    }

    #[test]
    fn errors_use_the_output_format_of_the_shell_or_the_line() {
        let (_, _, err, _) = run_script("--output json", "get k\n");
        assert!(err.starts_with("{\"error\":"), "{err}");
        let (_, _, err, _) = run_script("", "get k --output json\n");
        assert!(err.starts_with("{\"error\":"), "{err}");
    }

    #[test]
    fn a_session_is_shown_saved_and_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("session").to_str().unwrap().to_string();
        let (exit, out, err, _) = run_script("", &format!("session show\nsession save {file}\n"));
        assert_eq!((exit, out.as_str()), (Exit::Success, ""));
        assert_eq!(err, "the session is empty\n");
        let (exit, ..) = run_script("", &format!("session load {file}\nsession new\n"));
        assert_eq!(exit, Exit::Success);
        std::fs::write(&file, "no token").unwrap();
        let (exit, _, err, _) = run_script("", &format!("session load {file}\n"));
        assert_eq!(exit, Exit::Refused);
        assert!(err.contains("TOKEN_INVALID"), "{err}");
        let (exit, ..) = run_script("", "session load no/such/file\n");
        assert_eq!(exit, Exit::Refused);
    }

    #[test]
    fn help_lists_the_commands_and_explains_each() {
        let (exit, out, ..) = run_script("", "help\n");
        assert_eq!(exit, Exit::Success);
        for word in ["get", "import", "use", "level", "timing", "quit"] {
            assert!(out.contains(&format!("\n  {word} ")), "{word}: {out}");
        }
        let (_, out, ..) = run_script("", "help put\nput --help\n");
        assert!(out.contains("put photo --file photo.jpg"), "{out}");
        assert!(!out.contains("latitude put"), "{out}");
    }
}
