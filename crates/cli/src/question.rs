//! Asks the user a question on the terminal.

use std::io::{self, ErrorKind, IsTerminal, stderr, stdin};
use std::time::Duration;

use rustix::io::ioctl_fionbio;
use tokio::time::sleep;

use crate::context::{Context, Mode};
use crate::failure::Failure;
use crate::output::Output;

/// The interval at which a shell checks for the answer.
const POLL: Duration = Duration::from_millis(20);

/// Whether a user can see a question and answer it.
pub(crate) fn can_ask() -> bool {
    stdin().is_terminal() && stderr().is_terminal()
}

/// Prints the question, and returns the trimmed answer. An unreadable answer counts as empty.
///
/// # Errors
/// If the user presses Ctrl-C in an interactive shell. Elsewhere, Ctrl-C ends the process.
pub(crate) async fn ask(
    question: &str,
    context: &Context,
    output: &mut Output<'_>,
) -> Result<String, Failure> {
    output.error_line(question)?;
    let mut answer = String::new();
    let read = if context.mode() == Mode::Prompt {
        tokio::select! {
            biased;
            () = context.interrupted() => return Err(Failure::Usage("cancelled: nothing was changed".into())),
            read = poll_line(&mut answer) => read,
        }
    } else {
        stdin().read_line(&mut answer)
    };
    Ok(if read.is_ok() { answer.trim().to_owned() } else { String::new() })
}

/// Reads a line from stdin. A blocking read on another thread would outlive its cancellation, and consume the next line.
async fn poll_line(line: &mut String) -> io::Result<usize> {
    loop {
        // Stdout and other processes share this flag, so it is set only during the read.
        ioctl_fionbio(stdin(), true)?;
        let read = stdin().read_line(line);
        ioctl_fionbio(stdin(), false)?;
        match read {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            read => return read,
        }
        sleep(POLL).await;
    }
}
