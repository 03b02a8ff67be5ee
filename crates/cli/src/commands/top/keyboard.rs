//! The keys and signals that end the live view.

use std::future::pending;
use std::io::stdin;

use rustix::process::getpgrp;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetpgrp, tcsetattr,
};
use tokio::io::AsyncReadExt;
use tokio::signal::unix::{SignalKind, signal};

/// Waits for `q` or a signal to stop. Restores the terminal mode when it returns or is dropped.
pub(super) async fn quit() {
    tokio::select! {
        // Install the handlers first, so that no signal can kill the process while the mode is changed.
        biased;
        () = received(SignalKind::interrupt()) => {}
        () = received(SignalKind::terminate()) => {}
        () = received(SignalKind::quit()) => {}
        () = q_pressed() => {}
    }
}

async fn received(kind: SignalKind) {
    let Ok(mut signal) = signal(kind) else { return pending().await };
    signal.recv().await;
}

async fn q_pressed() {
    let Some(_mode) = SingleKeys::enable() else { return pending().await };
    let mut keys = tokio::io::stdin();
    // A read fails when the terminal is gone.
    while keys.read_u8().await.is_ok_and(|key| !key.eq_ignore_ascii_case(&b'q')) {}
}

/// Makes the terminal deliver each key immediately and without echo. Holds the mode to restore.
struct SingleKeys(Termios);

impl SingleKeys {
    /// Returns `None` unless stdin is a terminal and this process is in its foreground.
    fn enable() -> Option<Self> {
        if tcgetpgrp(stdin()).ok()? != getpgrp() {
            return None;
        }
        let before = tcgetattr(stdin()).ok()?;
        let mut mode = before.clone();
        mode.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        mode.special_codes[SpecialCodeIndex::VMIN] = 1;
        mode.special_codes[SpecialCodeIndex::VTIME] = 0;
        tcsetattr(stdin(), OptionalActions::Now, &mode).ok()?;
        Some(Self(before))
    }
}

impl Drop for SingleKeys {
    fn drop(&mut self) {
        // This fails only if the terminal is gone.
        let _ = tcsetattr(stdin(), OptionalActions::Now, &self.0);
    }
}
