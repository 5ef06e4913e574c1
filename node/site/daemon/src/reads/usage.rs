//! Keeps the last hour of CPU, memory and GPU use of every site whose gossip arrives, and of this site's containers.
//!
//! Sites do not gossip their containers' use. A container's series is put together on request, from the sites that ran it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::operation::{Operation, Target};
use godwit_api::view::{OfferState, UsagePoint, UsageSeries};
use godwit_daemon_core::problem::unknown;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_options::clock::now;
use godwit_os::deadline::scaled;
use godwit_protocol::{Bytes, ContainerId, MilliCpu, Millis, SiteId, Time};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Reads;

/// The time that one point of a series covers, and the number of points in an hour.
const STEP: Millis = Millis(10_000);
const STEPS: u32 = 360;

/// The interval between samples.
const SAMPLE: Duration = Duration::from_secs(2);

/// Maximum number of series in each table, of sites and of containers. A series takes at most 8 KiB.
const SERIES_MAX: usize = 1_024;

/// Maximum number of sites that are asked for one container's usage, and the timeout for each.
const ASKED_MAX: usize = 8;
const ASK_WAIT: Duration = Duration::from_secs(3);

/// The recorded usage series of sites and containers. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct UsageLog(Arc<Mutex<Tables>>);

#[derive(Debug, Default)]
struct Tables {
    sites: Table<SiteId>,
    containers: Table<ContainerId>,
}

#[derive(Debug)]
struct Table<K>(BTreeMap<K, VecDeque<Point>>);

/// The samples of one `STEP`: mean CPU and memory use, and peak GPU use.
#[derive(Clone, Copy, Debug)]
struct Point {
    step: u32,
    cpu_m: u32,
    memory_kib: u32,
    gpu: u16,
    samples: u16,
}

fn step_of(time: Time) -> u32 {
    u32::try_from(time.0 / STEP.0).unwrap_or(u32::MAX)
}

impl<K> Default for Table<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord> Table<K> {
    fn add(&mut self, key: K, at: Time, cpu: MilliCpu, memory: Bytes, gpu: u16) {
        if self.0.len() >= SERIES_MAX && !self.0.contains_key(&key) {
            return;
        }
        let (series, step) = (self.0.entry(key).or_default(), step_of(at));
        let memory_kib = u32::try_from(memory.0 >> 10).unwrap_or(u32::MAX);
        match series.back_mut().filter(|last| last.step >= step) {
            Some(last) => {
                let before = u64::from(last.samples);
                let mean = |old: u32, new: u32| {
                    u32::try_from((u64::from(old) * before + u64::from(new)) / (before + 1)).unwrap_or(u32::MAX)
                };
                (last.cpu_m, last.memory_kib) = (mean(last.cpu_m, cpu.0), mean(last.memory_kib, memory_kib));
                (last.gpu, last.samples) = (last.gpu.max(gpu), last.samples.saturating_add(1));
            }
            None => series.push_back(Point { step, cpu_m: cpu.0, memory_kib, gpu, samples: 1 }),
        }
    }

    fn expire(&mut self, now: Time) {
        self.0.retain(|_, series| {
            while series.front().is_some_and(|point| point.step.saturating_add(STEPS) <= step_of(now)) {
                series.pop_front();
            }
            !series.is_empty()
        });
    }

    fn points(&self, key: &K) -> Vec<UsagePoint> {
        let view = |point: &Point| UsagePoint {
            at_ms: Time(u64::from(point.step) * STEP.0),
            cpu_m: point.cpu_m,
            memory_bytes: u64::from(point.memory_kib) << 10,
            gpu: point.gpu,
            site: None,
        };
        self.0.get(key).into_iter().flatten().map(view).collect()
    }
}

impl UsageLog {
    /// Samples the snapshots until the site stops. A hung event loop leaves a gap in the series.
    pub(super) async fn record(self, mut snapshots: watch::Receiver<Option<Arc<Snapshot>>>) {
        while snapshots.changed().await.is_ok() {
            let snapshot = snapshots.borrow_and_update().clone();
            snapshot.into_iter().for_each(|snapshot| self.sample(&snapshot));
            tokio::time::sleep(SAMPLE).await;
        }
    }

    fn sample(&self, snapshot: &Snapshot) {
        let (observed, mut tables) = (&snapshot.observed, self.0.lock());
        tables.sites.expire(observed.at);
        tables.containers.expire(observed.at);
        // Sample this site first, so that it has a series even in a mesh of more than `SERIES_MAX` sites.
        let others = observed.sites.keys().filter(|site| **site != snapshot.me);
        for site in std::iter::once(&snapshot.me).chain(others) {
            if let Some(has) = snapshot.resources(site) {
                tables.sites.add(*site, observed.at, has.cpu.used, has.memory.used, has.gpu.used);
            }
        }
        for (id, used) in &observed.usage {
            if let Some(known) = snapshot.state.container(id).filter(|known| known.owner == snapshot.me) {
                tables.containers.add(*id, observed.at, used.cpu, used.memory, known.register.profile.gpu);
            }
        }
    }

    /// The usage points that were recorded while a container ran at this site.
    pub fn container(&self, id: &ContainerId) -> Vec<UsagePoint> {
        self.0.lock().containers.points(id)
    }
}

impl Reads {
    pub(super) fn site_usage(&self, snapshot: &Snapshot, site: SiteId) -> UsageSeries {
        let (points, load) = (self.usage.0.lock().sites.points(&site), snapshot.resources(&site).map(|has| has.load()));
        let note = (!snapshot.is_heard(&site)).then(|| format!("{} is not heard", snapshot.history.site(&site)));
        UsageSeries {
            step_ms: STEP,
            cpu_limit_m: load.map(|load| load.cpu_m.total),
            memory_limit_bytes: load.map(|load| load.memory_bytes.total),
            gpu_limit: load.map(|load| load.gpu.total),
            points,
            note,
        }
    }

    pub(super) async fn container_usage(&self, id: ContainerId) -> Result<UsageSeries, ApiProblem> {
        let snapshot = self.snapshots.latest().await?;
        let known = snapshot.state.container(&id).ok_or_else(|| unknown(&id))?;
        let sites = hosts(&snapshot, &id, known.owner, now());
        let answers = join_all(sites.iter().map(|site| self.points_at(*site, id))).await;
        let (mut points, mut notes) = (BTreeMap::new(), Vec::new());
        for (site, answer) in sites.into_iter().zip(answers) {
            match answer {
                Ok(answer) => merge(&mut points, site, answer, now()),
                Err(why) => notes.push(format!("no figures from {}: {why}", snapshot.history.site(&site))),
            }
        }
        let profile = known.register.profile;
        Ok(UsageSeries {
            step_ms: STEP,
            cpu_limit_m: (profile.cpu.0 > 0).then(|| profile.cpu.0.into()),
            memory_limit_bytes: (profile.memory.0 > 0).then_some(profile.memory.0),
            gpu_limit: Some(profile.gpu.into()),
            points: points.into_values().collect(),
            note: (!notes.is_empty()).then(|| notes.join("; ")),
        })
    }

    async fn points_at(&self, site: SiteId, id: ContainerId) -> Result<Vec<UsagePoint>, String> {
        let caller = Caller::local();
        let asked = self.parts.remote.ask(Target::Site(site), &caller, Operation::Usage(id));
        let answer = tokio::time::timeout(scaled(ASK_WAIT), asked).await.map_err(|_| "it does not answer")?;
        answer.map_err(|problem| problem.error)
    }
}

/// The sites that ran a container in the last hour, the present one first.
pub(super) fn hosts(snapshot: &Snapshot, id: &ContainerId, owner: SiteId, now: Time) -> Vec<SiteId> {
    let mut sites = vec![owner];
    for handoff in snapshot.history.moves(|container| *container == snapshot.state.leader(id)) {
        let left = handoff.opened_ms.after(handoff.total_ms.unwrap_or_default());
        let is_recent = step_of(left).saturating_add(STEPS) > step_of(now);
        let has_left = handoff.state == OfferState::Received || (handoff.state == OfferState::Done && is_recent);
        if has_left && !sites.contains(&handoff.source) && sites.len() < ASKED_MAX {
            sites.push(handoff.source);
        }
    }
    sites
}

/// Fills gaps in a series with a site's points. The site is not trusted, so points outside the last hour are ignored.
fn merge(points: &mut BTreeMap<u32, UsagePoint>, site: SiteId, answer: Vec<UsagePoint>, now: Time) {
    let hour = step_of(now).saturating_sub(STEPS)..=step_of(now).saturating_add(1);
    for point in answer.into_iter().filter(|point| hour.contains(&step_of(point.at_ms))) {
        let step = step_of(point.at_ms);
        points.entry(step).or_insert(UsagePoint { at_ms: Time(u64::from(step) * STEP.0), site: Some(site), ..point });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn a_series_holds_the_means_of_the_last_hour_and_goes_an_hour_after_its_last_sample() {
        let mut table = Table::default();
        for at in (0..2 * HOUR).step_by(5_000) {
            let high = at % STEP.0 > 0;
            table.expire(Time(at));
            table.add(1, Time(at), MilliCpu(if high { 300 } else { 100 }), Bytes(1 << 20), high.into());
        }
        let points = table.points(&1);
        assert_eq!((points.len(), points[0].at_ms), (360, Time(HOUR)));
        assert!(points.iter().all(|point| (point.cpu_m, point.memory_bytes, point.gpu) == (200, 1 << 20, 1)));
        table.expire(Time(3 * HOUR));
        assert!(table.0.is_empty());
    }

    #[test]
    fn a_full_table_takes_no_new_series_and_continues_its_own() {
        let mut table = Table::default();
        for at in [0, STEP.0] {
            (0..2 * SERIES_MAX).for_each(|key| table.add(key, Time(at), MilliCpu(1), Bytes(1), 0));
        }
        assert_eq!((table.0.len(), table.points(&0).len()), (SERIES_MAX, 2));
    }

    #[test]
    fn another_site_adds_one_point_a_step_within_the_hour_under_its_own_name() {
        let [owner, former] = [1, 2].map(|n| SiteId([n; 32]));
        let point = |at| UsagePoint { at_ms: Time(at), cpu_m: 1, memory_bytes: 1, gpu: 0, site: Some(owner) };
        let (mut points, now) = (BTreeMap::new(), Time(2 * HOUR));
        merge(&mut points, owner, vec![point(now.0)], now);
        merge(&mut points, former, [0, now.0 - 9_000, now.0 - 8_000, now.0, u64::MAX].map(point).into(), now);
        let merged: Vec<_> = points.values().map(|point| (point.at_ms.0, point.site)).collect();
        assert_eq!(merged, [(now.0 - STEP.0, Some(former)), (now.0, Some(owner))]);
    }
}
