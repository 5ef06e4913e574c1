//! Support vector regression of a site's next failure rate on its decayed rates, trained on all sites together.
//!
//! The model predicts the difference from the moving average. Its Gaussian kernel vanishes far from the training data, so a
//! site that fails more often than any before it gets about its moving average.

use smartcore::linalg::basic::matrix::DenseMatrix;
use smartcore::svm::Kernels;
use smartcore::svm::svr::{SVR, SVRParameters};

use crate::history::{History, Rates};

/// The periods after a sample over which its failure rate is measured.
const HORIZON: f64 = 7.0;

/// The most samples that one training looks at, and the most outages that it sums over.
const MAX_SAMPLES: f64 = 20_000.0;
const MAX_TERMS: f64 = 1_000_000.0;

/// The most rows that the solver is given. Its time grows with their square.
const MAX_ROWS: usize = 128;

/// The fewest samples in a row. The solver fits a median, which for single samples of rare failures is zero.
const MIN_GROUP: usize = 16;

/// The fewest rows that are worth a model.
const MIN_ROWS: usize = 8;

/// The solver's tolerance, penalty and kernel width. Rates are in units of the mean rate, so these hold for any mesh.
const EPSILON: f64 = 0.05;
const PENALTY: f64 = 3.0;
const GAMMA: f64 = 0.05;

/// The rows from which a model is fitted. Deriving them takes much longer than the fit.
#[derive(Debug)]
pub struct TrainingSet {
    rows: DenseMatrix<f64>,
    targets: Vec<f64>,
    /// The mean failure rate of the samples.
    unit: f64,
}

/// A site at one time, and what followed.
struct Sample {
    rates: Rates,
    average: f64,
    next: f64,
}

impl TrainingSet {
    /// Samples the histories; none if they are too short.
    pub fn of(histories: &[&History]) -> Option<Self> {
        let mut samples = samples(histories);
        let unit = samples.iter().map(|sample| sample.next).sum::<f64>() / samples.len() as f64;
        let group = samples.len().div_ceil(MAX_ROWS).max(MIN_GROUP);
        if samples.len() < MIN_ROWS * group || unit <= 0.0 {
            return None;
        }
        // Similar samples become neighbours: by bands of the slowest rate, and within a band by a fast one.
        let band = |sample: &Sample| (4.0 * (sample.rates[3] / unit).sqrt()).floor();
        samples.sort_by(|a, b| band(a).total_cmp(&band(b)).then(a.rates[1].total_cmp(&b.rates[1])));
        let (rows, targets): (Vec<Vec<f64>>, Vec<f64>) = samples
            .chunks_exact(group)
            .map(|similar| {
                let mean = |of: &dyn Fn(&Sample) -> f64| similar.iter().map(of).sum::<f64>() / group as f64;
                let rates = std::array::from_fn(|index| mean(&|sample| sample.rates[index]));
                let row = features(rates, mean(&|sample| sample.average), unit);
                (row, mean(&|sample| sample.next - sample.average) / unit)
            })
            .unzip();
        Some(Self { rows: DenseMatrix::from_2d_vec(&rows).ok()?, targets, unit })
    }

    /// Fits the model, and predicts each site's failures a period.
    pub fn predict(&self, histories: &[&History]) -> Option<Vec<f64>> {
        let present: Vec<_> =
            histories.iter().map(|history| (history.rates(0.0), history.moving_average(0.0))).collect();
        let rows = present.iter().map(|(rates, average)| features(*rates, *average, self.unit)).collect();
        let rows = DenseMatrix::from_2d_vec(&rows).ok()?;
        let kernel = Kernels::rbf().with_gamma(GAMMA);
        let parameters = SVRParameters::default().with_eps(EPSILON).with_c(PENALTY).with_kernel(kernel);
        let differences = SVR::fit(&self.rows, &self.targets, &parameters).ok()?.predict(&rows).ok()?;
        let rate = |((rates, average), difference): ((Rates, f64), f64)| {
            // A regression can go below zero, where no rate can.
            difference.is_finite().then(|| (average + difference * self.unit).max(rates[3] / 4.0))
        };
        present.into_iter().zip(differences).map(rate).collect()
    }
}

fn features(rates: Rates, average: f64, unit: f64) -> Vec<f64> {
    rates.into_iter().chain([average]).map(|rate| (rate / unit).sqrt()).collect()
}

/// Samples each site from its first failure on, because only sites that have failed get a forecast.
fn samples(histories: &[&History]) -> Vec<Sample> {
    let span = |history: &History| (-HORIZON - history.first()).max(0.0);
    let periods: f64 = histories.iter().map(|history| span(history)).sum();
    let terms: f64 = histories.iter().map(|history| span(history) * history.count(f64::MIN, 0.0) as f64).sum();
    let stride = (periods / MAX_SAMPLES).max(terms / MAX_TERMS).max(1.0);
    let mut samples = Vec::new();
    for history in histories {
        let times = (0..).map(|step| -HORIZON - f64::from(step) * stride).take_while(|at| *at >= history.first());
        samples.extend(times.map(|at| Sample {
            rates: history.rates(at),
            average: history.moving_average(at),
            next: history.count(at, at + HORIZON) as f64 / HORIZON,
        }));
    }
    samples
}
