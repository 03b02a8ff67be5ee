//! Finds the commands in the `console` blocks of a page.

use std::ops::Range;

use anyhow::{Context, Result, ensure};

const OPEN: &str = "```console";
const CLOSE: &str = "```";

/// A command and the output that the page shows for it.
#[derive(PartialEq, Debug)]
pub(super) struct Step {
    /// The command's first line, counted from 1.
    pub(super) line: usize,
    /// The command, without the prompt.
    pub(super) command: String,
    /// The indexes of the output lines.
    pub(super) output: Range<usize>,
}

/// The commands of a page, in order.
pub(super) fn steps(lines: &[&str]) -> Result<Vec<Step>> {
    let (mut steps, mut in_block) = (Vec::<Step>::new(), false);
    for (index, &text) in lines.iter().enumerate() {
        let line = index + 1;
        if !in_block {
            in_block = text.trim() == OPEN;
            ensure!(!in_block || text == OPEN, "line {line}: a console block must not be indented");
        } else if text == CLOSE {
            in_block = false;
        } else if let Some(command) = text.strip_prefix("$ ") {
            steps.push(Step { line, command: command.to_owned(), output: line..line });
        } else {
            let step = steps.last_mut().filter(|step| step.output.end == index);
            let step =
                step.with_context(|| format!("line {line}: a block must start with `$ `"))?;
            if continues(&step.command) {
                step.command = format!("{}\n{text}", step.command);
                step.output.start = line;
            }
            step.output.end = line;
        }
    }
    ensure!(!in_block, "the last console block is not closed");
    Ok(steps)
}

/// Whether the next line belongs to the command: after a backslash, or within a here-document.
fn continues(command: &str) -> bool {
    command.ends_with('\\') || (command.contains("<<'EOF'") && !command.ends_with("\nEOF"))
}

#[test]
fn a_here_document_is_part_of_its_command() -> Result<()> {
    let lines = [OPEN, "$ cat <<'EOF'", "a", "EOF", "a", CLOSE];
    let command = "cat <<'EOF'\na\nEOF".to_owned();
    assert_eq!(steps(&lines)?, [Step { line: 2, command, output: 4..5 }]);
    Ok(())
}

#[test]
fn only_console_blocks_have_commands() -> Result<()> {
    let lines = ["```sh", "$ a", CLOSE, OPEN, "$ b \\", "  c", "one", "two", "$ d", CLOSE, "$ e"];
    let expected = [
        Step { line: 5, command: "b \\\n  c".to_owned(), output: 6..8 },
        Step { line: 9, command: "d".to_owned(), output: 9..9 },
    ];
    assert_eq!(steps(&lines)?, expected);
    Ok(())
}

#[test]
fn a_malformed_block_is_an_error() {
    assert!(steps(&[OPEN, "$ a"]).is_err());
    assert!(steps(&[OPEN, "$ a", CLOSE, OPEN, "b", CLOSE]).is_err());
    assert!(steps(&["  ```console", "  $ a", "  ```"]).is_err());
}
