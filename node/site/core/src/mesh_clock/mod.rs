//! Takes the mesh's time from the validators' system clocks, and sets [`godwit_options::clock`] by it.
//!
//! A validator is asked when it connects, when this site's system clock steps, and otherwise every ten minutes. A validator whose
//! own clock steps tells all connected members, which then ask it again.
//!
//! A change of the time looks to the daemon like a step of the system clock: after a large one backwards it restarts once.

mod readings;

use std::sync::Arc;
use std::time::Duration;

use godwit_ledger::state::State;
use godwit_net::{Endpoint, OpenError};
use godwit_options::clock::{self, BaseFile};
use godwit_protocol::{Millis, SiteId};
use parking_lot::Mutex;
pub(super) use readings::Differences;
use readings::{Moment, Readings};
use tokio::sync::{Notify, watch};
use tracing::{debug, info, warn};

/// The interval at which the system clock is checked for steps. That sends nothing.
const WATCH: Duration = Duration::from_secs(1);

/// The handle of the task that keeps the time. Clones share it.
#[derive(Clone)]
pub struct MeshClock {
    readings: Arc<Mutex<Readings>>,
    changed: Arc<Notify>,
}

fn moment() -> Moment {
    Moment { uptime: clock::uptime_ms(), system: clock::system().0.cast_signed(), base: clock::base() }
}

impl MeshClock {
    /// Restores the time of an earlier process, and starts to answer and to ask. The task ends with the sender of `ledger`.
    pub fn start(net: &Endpoint, ledger: watch::Receiver<State>, file: BaseFile) -> Self {
        file.restore();
        if clock::base().is_some() {
            info!(offset_ms = clock::offset_ms(), "continuing with the mesh's time in place of the system clock");
        }
        let bound = Millis(ledger.borrow().founding().clock_bound_ms);
        let readings = Arc::new(Mutex::new(Readings::new(net.site(), bound, moment())));
        let this = Self { readings, changed: Arc::default() };
        let served = Arc::clone(&this.readings);
        net.serve_clock(clock::system, move |site, time| served.lock().asked_by(site, time.0.cast_signed(), moment()));
        tokio::spawn(this.clone().keep(net.clone(), ledger, file));
        this
    }

    /// Asks a validator that has connected. It may have restarted with another clock.
    pub fn connected(&self, site: &SiteId) {
        if self.readings.lock().hurry(site) {
            self.changed.notify_one();
        }
    }

    /// Whether a majority of the validators agrees with this site's time.
    pub fn is_confirmed(&self) -> bool {
        self.readings.lock().is_confirmed(moment())
    }

    /// The clocks that differ, for `godwit health`.
    pub fn differences(&self) -> Differences {
        self.readings.lock().differences(moment())
    }

    async fn keep(self, net: Endpoint, ledger: watch::Receiver<State>, file: BaseFile) {
        let mut has_failed = false;
        while ledger.has_changed().is_ok() {
            let validators = ledger.borrow().validators().to_vec();
            let (base, asked) = self.plan(&net, &validators);
            if base != clock::base() {
                has_failed = !adopt(&file, base, has_failed);
            }
            for site in asked {
                tokio::spawn(self.clone().ask(net.clone(), site));
            }
            drop(tokio::time::timeout(WATCH, self.changed.notified()).await);
        }
    }

    /// Returns the base that the clock should have, and the sites to ask now.
    fn plan(&self, net: &Endpoint, validators: &[SiteId]) -> (Option<i64>, Vec<SiteId>) {
        let mut readings = self.readings.lock();
        let now = moment();
        let has_stepped = readings.advance(validators, now);
        let mut asked = readings.take_due(now, |site| net.is_connected(site), |site| net.is_reachable(site));
        if has_stepped && validators.contains(&net.site()) {
            asked.extend(net.connected().into_iter().filter(|site| !validators.contains(site)));
        }
        (readings.base(now), asked)
    }

    async fn ask(self, net: Endpoint, site: SiteId) {
        match net.ask_clock(site, clock::system).await {
            Ok(answer) => {
                let ms = |span: Duration| i64::try_from(span.as_millis()).unwrap_or(i64::MAX);
                let received = clock::uptime_ms() - ms(answer.received.elapsed());
                self.readings.lock().answered(&site, answer.time.0.cast_signed(), ms(answer.round_trip), received);
                self.changed.notify_one();
            }
            Err(OpenError::Unsupported { .. }) => self.readings.lock().postpone(&site, clock::uptime_ms()),
            Err(error) => debug!(%error, "cannot compare clocks"),
        }
    }
}

/// Sets the clock, and returns whether it could. Of several failures in a row only the first is logged.
fn adopt(file: &BaseFile, base: Option<i64>, has_failed: bool) -> bool {
    let adopted = file.adopt(base);
    match &adopted {
        Ok(()) if base.is_some() => {
            warn!(offset_ms = clock::offset_ms(), "the system clock differs from the validators': using their time");
        }
        Ok(()) => info!("the system clock agrees with the mesh's time again"),
        Err(_) if has_failed => {}
        Err(error) => warn!(%error, "cannot save the mesh's time in the run directory: keeping the present time"),
    }
    adopted.is_ok()
}
