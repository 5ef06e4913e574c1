//! Logs the failures that this site sees, and gives the site state machine its forecasts.
//!
//! The log is saved, and the forecasts are computed, in a task beside the event loop.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use godwit_config::storage::json;
use godwit_config::storage::layout::{FAILURES, RESTARTED, RUNNING};
use godwit_forecast::{Condition, DAY, Detector, Failure, Forecast, Forecaster, Kind, Log};
use godwit_options::clock::now;
use godwit_protocol::event::EndReason;
use godwit_protocol::record::bid::Reason;
use godwit_protocol::record::membership::Change;
use godwit_protocol::site::{Input, Observation};
use godwit_protocol::version::SiteStatus;
use godwit_protocol::{Event, Millis, SiteId, Time};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::history::History;
use super::loop_core::LoopCore;

/// The interval at which gossip is passed to the failure detector.
const WATCH: Millis = Millis(1_000);
const WATCH_LARGE_MESH: Millis = Millis(4_000);
/// How often [`RUNNING`] is touched in the data directory, where each touch costs some 20 KB of writes, and in the run directory.
/// A loss of power and a crash are dated at most this much too early.
const HEARTBEATS: [Millis; 2] = [Millis(900_000), Millis(30_000)];
/// How often forecasts are renewed without a new failure.
const RENEW: Duration = Duration::from_secs(600);

/// The forecasts, and the failures from which they were made.
#[derive(Debug, Default)]
pub struct Forecasts {
    pub sites: BTreeMap<SiteId, Forecast>,
    pub failures: Vec<Failure>,
}

/// The contents of the file [`FAILURES`].
#[derive(Serialize, Deserialize)]
struct Saved {
    since: Time,
    failures: Vec<Failure>,
}

/// The event loop's side of the failure log.
pub struct Failures {
    log: watch::Sender<Log>,
    forecasts: watch::Receiver<Arc<Forecasts>>,
    detector: Detector,
    /// The time in each site's last gossip, and its condition.
    heard: BTreeMap<SiteId, (Time, Condition)>,
    /// The two heartbeat files, each with the time of its last touch.
    running: [(PathBuf, Time); 2],
    watched: Time,
}

impl Failures {
    /// Reads the failure log, and adds a crash or reboot of this site if it did not shut down cleanly.
    pub fn start(data_dir: &Path, run_dir: &Path, me: SiteId, stale: Millis) -> Self {
        let (path, now) = (data_dir.join(FAILURES), now());
        let running = [data_dir, run_dir].map(|directory| (directory.join(RUNNING), now));
        let saved: Option<Saved> = json::read(&path).unwrap_or_else(|error| {
            warn!(%error, "cannot read {}: the failure log starts empty", path.display());
            None
        });
        let mut log = Log::new(saved.as_ref().map_or(now, |saved| saved.since.min(now)));
        for failure in saved.into_iter().flat_map(|saved| saved.failures) {
            log.record(failure);
        }
        // The first file alone says whether the site has shut down cleanly: an earlier release removes only that.
        let alive = last_alive(&running[0].0)
            .map(|alive| last_alive(&running[1].0).map_or(alive, |its| its.max(alive)).min(now));
        if let Some(start) = alive {
            let kind = if data_dir.join(RESTARTED).exists() { Kind::Reboot } else { Kind::Crash };
            log.record(Failure { site: me, kind, start, end: Some(now) });
        }
        running.iter().for_each(|(file, _)| touch(file));
        let (log, (publish, forecasts)) = (watch::Sender::new(log), watch::channel(Arc::default()));
        tokio::spawn(forecast(log.subscribe(), path, publish));
        let detector = Detector::new(me, stale, alive.unwrap_or(now), now);
        Self { log, forecasts, detector, heard: BTreeMap::new(), running, watched: now }
    }

    pub fn forecasts(&self) -> Arc<Forecasts> {
        Arc::clone(&self.forecasts.borrow())
    }

    /// Logs auction winners whose handoff failed, and follows key rotations. `history` must include the event already.
    pub fn committed(&self, time: Time, event: &Event, history: &History) {
        match event {
            Event::Passed { offer, .. } | Event::Ended { offer, reason: EndReason::NoneLeft(_) } => {
                // A site that has filled up since its bid has not failed.
                if let Some((site, Reason::Failed(_) | Reason::Silent)) = history.last_failure(offer) {
                    let failure = Failure { site: *site, kind: Kind::Handoff, start: time, end: Some(time) };
                    self.log.send_if_modified(|log| time >= log.since() && log.record(failure));
                }
            }
            Event::MembershipChanged { change: Change::Rotate(rotation) } => {
                self.log.send_modify(|log| log.rename(&rotation.body.old, rotation.author));
            }
            _ => {}
        }
    }

    /// Records a clean shutdown, by removing the heartbeat file.
    pub fn stop(&self) {
        drop(fs::remove_file(&self.running[0].0));
    }

    /// Passes gossip to the failure detector, and new forecasts to the site state machine.
    pub fn watch(&mut self, core: &mut LoopCore) {
        if self.forecasts.has_changed().unwrap_or(false) {
            let forecasts = Arc::clone(&self.forecasts.borrow_and_update());
            let outlooks = forecasts.sites.iter().map(|(site, forecast)| (*site, forecast.outlook)).collect();
            core.enqueue_site_input(Input::Observed(Observation::Outlooks(outlooks)));
        }
        let now = now();
        let is_large = core.ledger.state().neighbourhood_bound().is_some();
        if now.since(self.watched) < if is_large { WATCH_LARGE_MESH } else { WATCH } || !core.site.is_awake() {
            return;
        }
        // The detector expects gossip every few seconds. A far site counts as heard for as long as its summary holds.
        let peers = core.site.heard(now).map(|(site, capacity)| (*site, if is_large { now } else { capacity.at }));
        let peers = peers.chain([(core.context.me, now)]);
        let gossip: Vec<_> = peers.map(|(site, at)| (site, (at, condition(core, now, &site)))).collect();
        let state = core.ledger.state();
        let is_member = |site: &SiteId| state.member(site).is_some();
        self.watched = now;
        self.heard.retain(|site, _| is_member(site));
        self.detector.retain(is_member);
        self.log.send_if_modified(|log| {
            let mut has_changed = log.retain(|failure| is_member(&failure.site));
            for (site, news) in gossip {
                if self.heard.insert(site, news) != Some(news) {
                    has_changed |= self.detector.heard(log, now, site, Some(news.1));
                }
            }
            self.detector.tick(log, now) | has_changed
        });
        for ((file, touched), every) in self.running.iter_mut().zip(HEARTBEATS) {
            if now.since(*touched) >= every {
                *touched = now;
                touch(file);
            }
        }
    }
}

fn condition(core: &LoopCore, now: Time, site: &SiteId) -> Condition {
    let status = core.site.announced(now, site).and_then(|attributes| attributes.get::<SiteStatus>());
    match (core.site.traits(site), status) {
        (Some(traits), _) if traits.stopping => Condition::Stopping,
        (Some(traits), Some(status)) if !traits.occupied && (traits.asleep || status.draining) => Condition::Idle,
        (_, Some(status)) if status.engine_absent => Condition::EngineAbsent,
        _ => Condition::Working,
    }
}

/// Saves the log after each change and forecasts from it, until the site stops.
async fn forecast(mut log: watch::Receiver<Log>, path: PathBuf, publish: watch::Sender<Arc<Forecasts>>) {
    let (mut forecaster, mut is_unsaved) = (Forecaster::new(DAY), true);
    loop {
        let (current, path) = (log.borrow_and_update().clone(), path.clone());
        let work = spawn_blocking(move || {
            let saved = Saved { since: current.since(), failures: current.failures().to_vec() };
            if is_unsaved && let Err(error) = json::write(&path, &saved) {
                warn!(%error, "cannot save the failure log {}", path.display());
            }
            let sites = forecaster.forecast(&current, now());
            (forecaster, Forecasts { sites, failures: saved.failures })
        });
        let Ok((returned, forecasts)) = work.await else { return };
        forecaster = returned;
        publish.send_replace(Arc::new(forecasts));
        is_unsaved = match tokio::time::timeout(RENEW, log.changed()).await {
            Ok(Err(_)) => return,
            changed => changed.is_ok(),
        };
    }
}

fn last_alive(running: &Path) -> Option<Time> {
    let since_epoch = fs::metadata(running).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(Time(u64::try_from(since_epoch.as_millis()).ok()?))
}

fn touch(running: &Path) {
    // The next process compares the file's time with the mesh's, not with the system clock.
    let modified = UNIX_EPOCH + Duration::from_millis(now().0);
    // Without the file, a crash is merely missing from this site's own log.
    drop(File::create(running).and_then(|file| file.set_modified(modified)));
}
