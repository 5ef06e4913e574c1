//! Fits a delay to the CPU limit by least squares, as `a * exp(b * cpu)` and as `a / cpu + b`.

use godwit_api::view::{DelayForm, DelayPoint, WorkloadView};
use godwit_protocol::bounded::List;
use godwit_protocol::profile::ProfileName;
use serde::Serialize;

/// The steepest exponential that is tried falls by this power of e over the measured range.
const STEEPEST: f64 = 40.0;
const GRID: i32 = 200;

/// Added to every margin, for the noise that a few requests do not show.
const LEAST_MARGIN: f64 = 0.1;

/// Both fits of one workload.
#[derive(Debug, Serialize)]
pub struct Fits {
    /// The one whose worst relative error is smaller.
    pub kept: Fit,
    pub other: Fit,
}

#[derive(Debug, Serialize)]
pub struct Fit {
    #[serde(flatten)]
    pub model: WorkloadView,
    /// The largest error at a measured point, as a share of the measurement.
    pub worst_error: f64,
}

impl Fit {
    pub fn formula(&self) -> String {
        let WorkloadView { form, a, b, .. } = self.model;
        match form {
            DelayForm::Inverse => format!("{a:.1} / cpu {} {:.1}", if b < 0.0 { '-' } else { '+' }, b.abs()),
            DelayForm::Exponential => format!("{a:.1} * exp({b:.3} * cpu)"),
        }
    }
}

/// Fits points with positive delays at two or more limits.
pub fn fit(name: &ProfileName, points: &[DelayPoint]) -> Fits {
    let xy: Vec<(f64, f64)> = points.iter().map(|point| (f64::from(point.cpu_m.0) / 1e3, point.delay_ms)).collect();
    let judge = |form, (a, b)| {
        let limits = points.iter().map(|point| point.cpu_m);
        let (min_cpu_m, max_cpu_m) = (limits.clone().min().unwrap_or_default(), limits.max().unwrap_or_default());
        let points = List::first(points.iter().copied());
        let mut model =
            WorkloadView { name: name.clone(), form, a, b, min_cpu_m, max_cpu_m, margin_per_mille: 0, points };
        let ratios: Vec<f64> = model.points.iter().map(|point| model.delay_ms(point.cpu_m) / point.delay_ms).collect();
        let shortfall = ratios.iter().map(|ratio| 1.0 / ratio.max(1e-3) - 1.0).fold(0.0, f64::max);
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // the cast saturates
        let margin = ((shortfall + LEAST_MARGIN) * 1e3).ceil() as u16;
        model.margin_per_mille = margin;
        Fit { model, worst_error: ratios.iter().map(|ratio| (ratio - 1.0).abs()).fold(0.0, f64::max) }
    };
    let (inverse, exponential) =
        (judge(DelayForm::Inverse, inverse(&xy)), judge(DelayForm::Exponential, exponential(&xy)));
    if exponential.worst_error < inverse.worst_error {
        Fits { kept: exponential, other: inverse }
    } else {
        Fits { kept: inverse, other: exponential }
    }
}

/// Linear regression on `1 / x`. A delay that rises with the limit is noise around a constant.
fn inverse(points: &[(f64, f64)]) -> (f64, f64) {
    let mean =
        |of: &dyn Fn(f64, f64) -> f64| points.iter().map(|(x, y)| of(1.0 / x, *y)).sum::<f64>() / points.len() as f64;
    let (mean_u, mean_y) = (mean(&|u, _| u), mean(&|_, y| y));
    let a = (mean(&|u, y| (u - mean_u) * (y - mean_y)) / mean(&|u, _| (u - mean_u).powi(2))).max(0.0);
    (a, mean_y - a * mean_u)
}

/// For each `b` the best `a` has a closed form, so only `b` is searched, on grids that narrow around the best value.
fn exponential(points: &[(f64, f64)]) -> (f64, f64) {
    let sum = |of: &dyn Fn(f64, f64) -> f64| points.iter().map(|(x, y)| of(*x, *y)).sum::<f64>();
    let best_a = |b: f64| sum(&|x, y| y * (b * x).exp()) / sum(&|x, _| (2.0 * b * x).exp());
    let residual = |b: f64| {
        let a = best_a(b);
        sum(&|x, y| (y - a * (b * x).exp()).powi(2))
    };
    let mut reach = STEEPEST / points.iter().map(|(x, _)| *x).fold(0.0, f64::max) / 2.0;
    let mut b = -reach;
    for _ in 0..4 {
        let grid = (-GRID..=GRID).map(|step| (b + reach * f64::from(step) / f64::from(GRID)).min(0.0));
        b = grid.min_by(|x, y| residual(*x).total_cmp(&residual(*y))).unwrap_or(b);
        reach /= f64::from(GRID);
    }
    (best_a(b), b)
}

#[cfg(test)]
mod tests {
    use godwit_protocol::MilliCpu;

    use super::*;

    fn fitted(delay_ms: impl Fn(f64) -> f64) -> Fits {
        let point = |cpu: u32| DelayPoint { cpu_m: MilliCpu(cpu), delay_ms: delay_ms(f64::from(cpu) / 1e3) };
        fit(&ProfileName::clipped("w"), &[100, 350, 750, 1_000].map(point))
    }

    #[test]
    fn each_form_is_recovered_and_kept_for_its_own_data() {
        assert_eq!(fitted(|cpu| 500.0 / cpu + 20.0).kept.formula(), "500.0 / cpu + 20.0");
        assert_eq!(fitted(|cpu| 900.0 * (-2.5 * cpu).exp()).kept.formula(), "900.0 * exp(-2.500 * cpu)");
    }

    #[test]
    fn a_delay_that_rises_is_fitted_as_a_constant_whose_margin_covers_it() {
        let model = fitted(|cpu| 100.0 + 50.0 * cpu).kept.model;
        let planned = |cpu| model.delay_ms(MilliCpu(cpu)) * (1.0 + f64::from(model.margin_per_mille) / 1e3);
        assert!((planned(100) - planned(1_000)).abs() < 1e-3 && planned(1_000) >= 150.0, "{model:?}");
    }
}
