//! The signals that a node handles: SIGTERM and SIGINT stop it, and SIGHUP reloads its certificates.

use latitude_tls::Tls;
use tokio::signal::unix::{Signal, SignalKind, signal};

pub(super) struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl Signals {
    /// Installs the handlers. Afterwards, none of the three signals kills the process.
    pub(super) fn listen() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Resolves at the next signal that stops the node. Until then, each SIGHUP reloads `tls`.
    pub(super) async fn stop_requested(&mut self, tls: Option<&Tls>) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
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
