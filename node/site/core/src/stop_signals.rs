//! The signals that ask a process to stop: SIGINT and SIGTERM.

use std::io;

use tokio::signal::unix::{Signal, SignalKind, signal};

/// Handlers for both signals.
pub struct StopSignals {
    pub interrupt: Signal,
    pub terminate: Signal,
}

impl StopSignals {
    /// Installs the handlers. Neither signal ends the process afterwards.
    pub fn listen() -> io::Result<Self> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
    }

    /// Waits for either signal. Cancelling the wait loses none.
    pub async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}
