//! Ranks the places of one task by the Markov decision process that sites use for containers.

use godwit_protocol::policy::mdp::{SiteModel, Work, solve};

use super::application::{Device, Site};
use super::ingress::{Probe, SILENCE};

/// The milliseconds in the 1,000 days of a site's failure rate.
const FORECAST_MS: f64 = 1_000.0 * 86_400_000.0;

/// A place at which a task can run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Place<'a> {
    Device,
    Site(&'a Site, &'a Probe),
}

/// The prediction for a task at one place, if nothing fails.
#[derive(Clone, Copy, Debug)]
pub(super) struct Estimate {
    pub ms: f64,
    pub joules: f64,
}

/// The time of a task at speed 1, on the device and at a site.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TaskWork {
    pub command_ms: f64,
    pub service_ms: f64,
}

/// What one run of a task takes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Demand {
    pub work: TaskWork,
    /// Its input and its output.
    pub bytes: usize,
}

impl Place<'_> {
    /// The work of a run that has taken `ms` here, with this many bytes of input and output.
    pub fn work_ms(self, device: &Device, bytes: usize, ms: f64) -> f64 {
        let speed = if let Self::Site(site, _) = self { site.speed } else { device.speed };
        (ms - self.estimate(device, Demand { work: TaskWork::default(), bytes }).ms).max(0.0) * speed
    }

    pub fn estimate(self, device: &Device, demand: Demand) -> Estimate {
        match self {
            Self::Device => {
                let ms = demand.work.command_ms / device.speed;
                Estimate { ms, joules: ms * device.compute_watts / 1e3 }
            }
            Self::Site(site, probe) => {
                let transfer = demand.bytes as f64 * 8.0 / (site.mbit * 1e3);
                let wait = probe.round_trip.as_secs_f64() * 1e3 + demand.work.service_ms / site.speed;
                Estimate {
                    ms: transfer + wait,
                    joules: (transfer * device.radio_watts + wait * device.idle_watts) / 1e3,
                }
            }
        }
    }

    /// Costs are microseconds of response time, with energy at the device's price.
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the casts saturate
    fn model(self, device: &Device, demand: Demand) -> SiteModel {
        let Estimate { ms, joules } = self.estimate(device, demand);
        let run = ((ms + joules * device.ms_per_joule) * 1e3) as u64;
        let Self::Site(site, probe) = self else { return SiteModel { run, ..SiteModel::default() } };
        let waiting = |ms: f64| (ms * (1e3 + device.idle_watts * device.ms_per_joule)) as u64;
        SiteModel {
            enter: 0,
            run,
            fails_ppm: (f64::from(probe.down_ppm) + f64::from(probe.failures_per_1000_days) * ms / FORECAST_MS * 1e6)
                as u32,
            outage: waiting(SILENCE.as_secs_f64() * 1e3),
            // An overload doubles the time of the work, and its chance is the square of the load.
            overloads_ppm: u32::from(probe.load_per_mille.min(1_000)).pow(2),
            delay: waiting(demand.work.service_ms / site.speed),
        }
    }
}

/// The index of the place with the least expected cost, failures and the places after them included.
pub(super) fn best(device: &Device, demand: Demand, places: &[Place<'_>]) -> Option<usize> {
    let models: Vec<SiteModel> = places.iter().map(|place| place.model(device, demand)).collect();
    solve(&models, Work::Task).into_iter().enumerate().min_by_key(|(_, cost)| *cost).map(|(index, _)| index)
}
