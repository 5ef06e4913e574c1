//! Decides whether a container that gets no packets is still at work: starting, computing, or owing an answer.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use godwit_api::view::Health;
use godwit_containers::containers::SleepOps;
use godwit_ledger::state::State;
use godwit_protocol::{Address, ContainerId};

use crate::lifecycle::Lifecycle;
use crate::lifecycle::jobs::is_job;

/// The thousandths of a core from which a container computes. The timers of idle servers take less.
const COMPUTING_M: u32 = 50;

/// The longest time over which the CPU use is averaged.
const WINDOW_MAX: Duration = Duration::from_secs(30);

/// The readings of a container's CPU time that cover the last window, oldest first.
#[derive(Default)]
pub(super) struct CpuUse(VecDeque<(Instant, Duration)>);

impl CpuUse {
    pub fn record(&mut self, at: Instant, used: Duration, span: Duration) {
        self.0.push_back((at, used));
        while self.0.get(1).is_some_and(|(second, _)| at.duration_since(*second) >= span.min(WINDOW_MAX)) {
            self.0.pop_front();
        }
    }

    /// The highest average in thousandths of a core since any reading. So work counts at once, and through its short pauses.
    fn rate_m(&self) -> u128 {
        let Some((last, total)) = self.0.back() else { return 0 };
        let rate = |(at, used): &(Instant, Duration)| {
            total.saturating_sub(*used).as_micros().checked_div(last.duration_since(*at).as_millis())
        };
        self.0.iter().filter_map(rate).max().unwrap_or(0)
    }
}

impl Lifecycle {
    /// The work that keeps a running container awake, in words that follow "it".
    pub(super) async fn work_of(&self, state: &State, container: ContainerId, cpu: &CpuUse) -> Option<String> {
        if is_job(state, &container) {
            return Some("is a job in a run".to_owned());
        }
        if self.event_loop.ask(move |host, _| host.supervisor.status(&container).0).await == Ok(Some(Health::Starting))
        {
            return Some("is starting, and has not passed its health check yet".to_owned());
        }
        let (limit_m, rate_m) = (state.container(&container)?.register.profile.cpu.0, cpu.rate_m());
        let least_m = if limit_m == 0 { COMPUTING_M } else { COMPUTING_M.min(limit_m.div_ceil(2)) };
        if rate_m >= u128::from(least_m) {
            return Some(format!("is computing, with {} % of a core", rate_m.div_ceil(10)));
        }
        // Its vehicles are away and can take no answer. Their return wakes it.
        let is_vehicle = |ip| matches!(ip, IpAddr::V4(ip) if state.client_at(&Address(ip)).is_some());
        match self.context.runtime.waiting_clients(container).await {
            Ok(clients) => {
                clients.iter().find(|one| !is_vehicle(one.ip())).map(|one| format!("owes an answer to {one}"))
            }
            Err(error) => Some(format!("may owe an answer: {}", godwit_options::error::chain(&error))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a container with `--sleep-after 5s` computes after these readings in ms, one for each second.
    fn computes(readings: &[u64]) -> bool {
        let (start, mut cpu) = (Instant::now(), CpuUse::default());
        for (second, used) in (0..).zip(readings) {
            cpu.record(start + Duration::from_secs(second), Duration::from_millis(*used), Duration::from_secs(5));
        }
        cpu.rate_m() >= u128::from(COMPUTING_M)
    }

    #[test]
    fn work_counts_at_once_and_through_a_pause_but_a_timer_does_not() {
        assert!(computes(&[0, 0, 0, 0, 0, 100]));
        assert!(computes(&[0, 900, 900, 900, 900, 900]));
        assert!(!computes(&[0, 900, 900, 900, 900, 900, 900]));
        assert!(!computes(&[0, 80, 80, 80, 160, 160]));
    }
}
