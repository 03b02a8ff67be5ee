//! The `session` commands of the shell.

use std::io::Write;

use latitude_client::Session;
use serde_json::json;

use super::line::SessionCommand;
use super::state::State;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::sink::create_private;
use crate::output::{Format, Output};
use crate::session_file;

pub(super) fn run(
    command: SessionCommand,
    context: &Context,
    state: &State,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    // `None` while the session is empty.
    let token = context.session().and_then(|session| session.token());
    match command {
        SessionCommand::New => context.begin_session(state.to.clone(), Session::new()),
        SessionCommand::Off => context.end_session(),
        SessionCommand::Show => match (output.format(), token) {
            (Format::Json, token) => output.json(&json!({ "token": token }))?,
            (Format::Text, Some(token)) => output.line(&token)?,
            (Format::Text, None) => output.note("the session is empty")?,
        },
        SessionCommand::Save { file } => {
            let line = token.map_or_else(String::new, |token| token + "\n");
            create_private(&file).and_then(|mut to| to.write_all(line.as_bytes())).map_err(
                |error| Failure::Usage(format!("{} cannot be written: {error}", file.display())),
            )?;
        }
        SessionCommand::Load { file } => {
            context.begin_session(state.to.clone(), session_file::load(&file)?);
        }
    }
    Ok(())
}
