//! Prompts for confirmation before a change that cannot be undone.

use std::io::BufRead;

use crate::failure::Failure;
use crate::output::Output;

/// Prompts the user to type `name` before an irreversible change. Fails if there is no terminal.
pub(super) fn confirm(
    warning: &str,
    name: &str,
    terminal: Option<&mut dyn BufRead>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Some(terminal) = terminal else {
        return Err(Failure::Usage(format!("{warning} Confirm with --yes")));
    };
    output.error_line(&format!("{warning} Type {name} to confirm:"))?;
    let mut typed = String::new();
    terminal.read_line(&mut typed)?;
    if typed.trim() != name {
        return Err(Failure::Usage(format!(
            "the input does not match {name}: nothing was changed"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::exit::Exit;
    use crate::output::Format;

    fn prompt(terminal: Option<&str>) -> (Result<(), Failure>, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut output = Output::new(Format::Text, &mut out, &mut err);
        let mut typed = terminal.map(str::as_bytes);
        let typed = typed.as_mut().map(|typed| typed as &mut dyn BufRead);
        let confirmed = confirm("This deletes users.", "users", typed, &mut output);
        (confirmed, String::from_utf8(err).unwrap())
    }

    #[test]
    fn a_script_cannot_drop_a_keyspace_by_accident() {
        let (confirmed, _) = prompt(None);
        let error = confirmed.unwrap_err();
        assert_eq!(error.exit(), Exit::Refused);
        assert!(error.to_string().contains("--yes"), "{error}");
    }

    #[test]
    fn typing_the_name_confirms() {
        let (confirmed, text) = prompt(Some("users\n"));
        assert!(confirmed.is_ok());
        assert!(text.contains("This deletes users. Type users"), "{text}");
        assert!(prompt(Some("user\n")).0.is_err());
        assert!(prompt(Some("")).0.is_err());
    }
}
