//! The key that quits `top`.

use std::future::pending;
use std::io::stdin;

use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};

/// Resolves on `q` or SIGTERM. Until then, or until it is dropped, the terminal neither echoes nor waits for Enter.
pub(super) async fn quit() {
    // SIGTERM must not end the process before the terminal is restored.
    let Ok(mut terminate) = signal(SignalKind::terminate()) else { return pending().await };
    let unbuffered = Unbuffered::enter();
    let pressed = async {
        let mut keys = tokio::io::stdin();
        while let Ok(key) = keys.read_u8().await {
            if key.eq_ignore_ascii_case(&b'q') {
                return;
            }
        }
        pending().await
    };
    tokio::select! {
        () = pressed, if unbuffered.is_some() => {}
        _ = terminate.recv() => {}
    }
}

/// Restores these modes of the terminal when it is dropped.
struct Unbuffered(Termios);

impl Unbuffered {
    /// `None` if standard input is not a terminal.
    fn enter() -> Option<Self> {
        let before = tcgetattr(stdin()).ok()?;
        let mut modes = before.clone();
        modes.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        modes.special_codes[SpecialCodeIndex::VMIN] = 1;
        tcsetattr(stdin(), OptionalActions::Now, &modes).ok()?;
        Some(Self(before))
    }
}

impl Drop for Unbuffered {
    fn drop(&mut self) {
        // A terminal that has gone needs no modes.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}
