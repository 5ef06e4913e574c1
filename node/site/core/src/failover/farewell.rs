//! Prepares this site's protected containers for the daemon's exit.
//!
//! | end | leases | checkpoints |
//! | --- | --- | --- |
//! | restart | lengthened | one more |
//! | stop for good | ended at once | one more behind the closed fence, so that a takeover loses nothing |
//! | re-execution | lengthened | none |

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use godwit_ledger::failover::Input;
use godwit_net::NetEvent;
use godwit_os::deadline::scaled;
use godwit_protocol::Millis;
use godwit_protocol::handoff::direct::DirectMessage;
use tokio::sync::mpsc;

use super::{FailoverHost, clocks};
use crate::loop_core::{Fatal, LoopCore, Step};

/// The lease duration that a site requests before a restart, so that its containers are not fenced while it is down.
const RESTART_LEASE: Millis = Millis(30_000);

/// How long to wait for the validators to grant `RESTART_LEASE`.
const LENGTHENING: Duration = Duration::from_secs(2);

/// Timeouts for the final checkpoints: before a restart, and before a permanent stop.
const COPYING: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(20));

/// Interval at which the leases are polled before the daemon re-executes itself.
const LOOK: Duration = Duration::from_millis(10);

/// A graceful shutdown in progress.
#[derive(Clone, Copy)]
pub struct Farewell {
    began: Instant,
    is_for_good: bool,
}

impl FailoverHost {
    /// Queues the shutdown input for the loop's next event. Returns `None` if no container has a lease, so there is
    /// nothing to await.
    pub fn begin_farewell(&self, core: &mut LoopCore, is_for_good: bool) -> Option<Farewell> {
        core.enqueue_failover(if is_for_good { Input::Stopping } else { Input::Restarting(RESTART_LEASE) });
        self.protector.is_stopping.store(is_for_good, Ordering::Relaxed);
        self.protector.is_exiting.store(true, Ordering::Relaxed);
        self.protector.first_copies.admit_all();
        let has_leases = !self.protector.leases.borrow().is_empty();
        has_leases.then(|| Farewell { began: Instant::now(), is_for_good })
    }

    pub fn may_exit(&self, core: &LoopCore, Farewell { began, is_for_good }: Farewell) -> bool {
        let is_over = |limit| began.elapsed() >= scaled(limit);
        let has_leases = is_for_good || self.has_long_leases() || is_over(LENGTHENING);
        let has_copies = core.failover.has_last_copies();
        has_leases && (has_copies || is_over(if is_for_good { COPYING.1 } else { COPYING.0 }))
    }

    /// Extends the leases before the daemon re-executes itself. Only the failover state machine is stepped: the daemon
    /// re-executes because the others cannot continue.
    pub async fn lengthen_leases(
        &mut self,
        core: &mut LoopCore,
        [failover, others]: [&mut mpsc::Receiver<NetEvent>; 2],
    ) -> Result<(), Fatal> {
        let (until, successor) = (Instant::now() + scaled(LENGTHENING), self.successor);
        let mut input = Input::Reexecuting(RESTART_LEASE, successor);
        core.queue.clear();
        while !self.has_long_leases() && Instant::now() < until {
            core.enqueue_failover(input);
            while let Some(step) = core.queue.pop_front() {
                if let Step::Failover(input) = step {
                    self.step(core, input)?;
                }
            }
            // A full queue of other events would hold up the streams that carry the grants.
            while others.try_recv().is_ok() {}
            input = match tokio::time::timeout(LOOK, failover.recv()).await {
                Ok(Some(NetEvent::Word { from, word: DirectMessage::Failover(message) })) => {
                    Input::Message(from, message)
                }
                _ => Input::Tick,
            };
        }
        Ok(())
    }

    fn has_long_leases(&self) -> bool {
        let needed = clocks().uptime.after(Millis(RESTART_LEASE.0 - 5_000));
        self.protector.leases.borrow().values().all(|(_, lease)| lease.until.uptime > needed)
    }
}
