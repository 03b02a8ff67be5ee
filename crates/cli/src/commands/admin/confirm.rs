//! Prompts for confirmation before a change that cannot be undone.

use crate::context::Context;
use crate::failure::Failure;
use crate::output::Output;
use crate::question::{ask, can_ask};

/// Prompts the user to type `name` before an irreversible change. Fails if there is no terminal.
pub(super) async fn confirm(
    warning: &str,
    name: &str,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<(), Failure> {
    let question = format!("{warning} Type {name} to confirm:");
    let typed = if can_ask() { Some(ask(&question, context, output).await?) } else { None };
    check(warning, name, typed.as_deref())
}

/// `typed` is `None` without a terminal.
fn check(warning: &str, name: &str, typed: Option<&str>) -> Result<(), Failure> {
    let Some(typed) = typed else {
        return Err(Failure::Usage(format!("{warning} Confirm with --yes")));
    };
    if typed != name {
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

    fn answer(typed: Option<&str>) -> Result<(), Failure> {
        check("This deletes users.", "users", typed)
    }

    #[test]
    fn a_script_cannot_drop_a_keyspace_by_accident() {
        let error = answer(None).unwrap_err();
        assert_eq!(error.exit(), Exit::Refused);
        assert!(error.to_string().contains("--yes"), "{error}");
    }

    #[test]
    fn typing_the_name_confirms() {
        assert!(answer(Some("users")).is_ok());
        assert!(answer(Some("user")).is_err());
        assert!(answer(Some("")).is_err());
    }
}
