//! The signals that a node handles: SIGTERM and SIGINT stop it, and SIGHUP reloads its certificates.
//! The end of its input also stops a fixture.

use latitude_demo::InputEnd;
use latitude_tls::Tls;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    input_end: InputEnd,
}

impl Signals {
    /// Installs the handlers. Afterwards, none of the three signals kills the process.
    pub(super) fn listen(ends_with_input: bool) -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
            input_end: if ends_with_input { InputEnd::watch()? } else { InputEnd::never() },
        })
    }

    /// Resolves at the next signal that stops the node. Until then, each SIGHUP reloads `tls`.
    pub(super) async fn stop_requested(&mut self, tls: Option<&Tls>) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                () = self.input_end.reached() => return,
                Some(()) = self.hangup.recv() => match tls.map(Tls::reload) {
                    Some(Ok(())) => {}
                    Some(Err(error)) => {
                        tracing::warn!(%error, "SIGHUP: the reload failed, so the old certificates stay in use");
                    }
                    None => tracing::info!("SIGHUP: the node has no certificates to reload"),
                },
            }
        }
    }
}
