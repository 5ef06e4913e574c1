//! The steps between a stop signal and the end of the event loop: a shutdown's drain, and then the protected containers' last
//! checkpoints. A second signal waits for neither.

use std::time::Instant;

use godwit_containers::systemd;
use godwit_daemon_core::failover::Farewell;
use tokio_util::task::AbortOnDropHandle;

use super::Host;

#[derive(Default)]
pub(super) struct Stopping {
    /// The time of the first signal.
    pub since: Option<Instant>,
    phase: Phase,
}

#[derive(Default)]
enum Phase {
    #[default]
    Running,
    Draining(AbortOnDropHandle<()>),
    Checkpointing(Farewell),
    Over,
}

impl Stopping {
    /// Handles SIGINT.
    pub fn interrupt(&mut self, host: &mut Host) {
        self.phase = if self.note_signal() { farewell(host, true) } else { Phase::Over };
    }

    /// Handles SIGTERM.
    pub async fn terminate(&mut self, host: &mut Host) {
        self.phase = if !self.note_signal() {
            Phase::Over
        } else if host.context.config.shutdown_drain.0 > 0 && systemd::is_shutting_down().await {
            Phase::Draining(AbortOnDropHandle::new(tokio::spawn(host.lifecycle.handle.clone().drain_for_shutdown())))
        } else {
            farewell(host, systemd::is_stopping_for_good().await)
        };
    }

    /// Takes the step after a finished drain. Returns whether the loop may end.
    pub fn is_over(&mut self, host: &mut Host) -> bool {
        match &self.phase {
            Phase::Draining(drain) if drain.is_finished() => {
                self.phase = farewell(host, true);
                // The loop's next event runs the farewell's input.
                false
            }
            Phase::Running | Phase::Draining(_) => false,
            Phase::Checkpointing(farewell) => host.failover.may_exit(&host.core, *farewell),
            Phase::Over => true,
        }
    }

    /// Returns whether this signal is the first.
    fn note_signal(&mut self) -> bool {
        self.since.get_or_insert_with(Instant::now);
        matches!(self.phase, Phase::Running)
    }
}

fn farewell(host: &mut Host, is_for_good: bool) -> Phase {
    host.failover.begin_farewell(&mut host.core, is_for_good).map_or(Phase::Over, Phase::Checkpointing)
}
