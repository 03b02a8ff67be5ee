//! Reads passwords without echoing them.

use std::io::{IsTerminal, stderr, stdin};

use crate::context::Context;
use crate::failure::Failure;
use crate::input::Lines;

/// The maximum length of a password line, in bytes.
const LINE_MAX: usize = 4096;

/// Prompts for a user's login password.
pub(crate) fn of(user: &str) -> Result<String, Failure> {
    if !stdin().is_terminal() && !stderr().is_terminal() {
        return Err(Failure::Usage(format!(
            "user {user:?} needs a password: set LATITUDE_PASSWORD"
        )));
    }
    read_hidden(&format!("Password for {user}: "))
}

/// Reads a new password: with two prompts on a terminal, otherwise from the first line of stdin.
pub(crate) fn new(user: &str, context: &Context) -> Result<String, Failure> {
    let password = if stdin().is_terminal() {
        let password = read_hidden(&format!("New password for {user}: "))?;
        if password != read_hidden("Repeat the password: ")? {
            return Err(Failure::Usage("the two passwords differ: nothing was changed".into()));
        }
        password
    } else if context.is_shell() {
        return Err(Failure::Usage(
            "--password reads stdin, which carries the commands of this script: run the command outside the shell".into(),
        ));
    } else {
        let line = Lines::open(stdin(), LINE_MAX).and_then(|mut lines| lines.read());
        let line = String::from_utf8(line.map_err(unreadable)?.unwrap_or_default());
        let line = line.ok().filter(|line| !line.contains('\0')).ok_or_else(|| {
            Failure::Usage("the password is not UTF-8: save its file as UTF-8".into())
        })?;
        line.trim_end_matches('\r').to_owned()
    };
    match password.is_empty() {
        true => Err(Failure::Usage("the password is empty: type it, or pipe it to stdin".into())),
        false => Ok(password),
    }
}

fn read_hidden(prompt: &str) -> Result<String, Failure> {
    rpassword::prompt_password(prompt).map_err(unreadable)
}

fn unreadable(error: std::io::Error) -> Failure {
    Failure::Usage(format!("the password cannot be read: {error}"))
}
