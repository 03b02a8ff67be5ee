//! Prompts for confirmation before a change that cannot be undone.

use std::io::BufRead;

use crate::failure::Failure;
use crate::output::Output;

/// Prompts the user to type `name` before an irreversible change. Fails if there is no terminal.
pub(super) fn confirm(
    what: &str,
    name: &str,
    person: Option<&mut dyn BufRead>,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let Some(person) = person else {
        return Err(Failure::Usage(format!("{what} Confirm with --yes")));
    };
    output.error_line(&format!("{what} Type {name} to confirm:"))?;
    let mut typed = String::new();
    person.read_line(&mut typed)?;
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

    fn asked(person: Option<&str>) -> (Result<(), Failure>, String) {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut output = Output::new(Format::Text, &mut out, &mut err);
        let mut typed = person.map(str::as_bytes);
        let typed = typed.as_mut().map(|typed| typed as &mut dyn BufRead);
        let confirmed = confirm("This deletes users.", "users", typed, &mut output);
        (confirmed, String::from_utf8(err).unwrap())
    }

    #[test]
    fn a_script_cannot_drop_a_keyspace_by_accident() {
        let (confirmed, _) = asked(None);
        let error = confirmed.unwrap_err();
        assert_eq!(error.exit(), Exit::Refused);
        assert!(error.to_string().contains("--yes"), "{error}");
    }

    #[test]
    fn a_person_drops_a_keyspace_by_typing_its_name() {
        let (confirmed, text) = asked(Some("users\n"));
        assert!(confirmed.is_ok());
        assert!(text.contains("This deletes users. Type users"), "{text}");
        assert!(asked(Some("user\n")).0.is_err());
        assert!(asked(Some("")).0.is_err());
    }
}
