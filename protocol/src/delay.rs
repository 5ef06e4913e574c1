//! A service's delay as a function of its CPU limit, evaluated and inverted in integers.
//!
//! A model holds only for the range of CPU limits that was measured: it promises no gain above that range, and no container
//! gets less.

use serde::{Deserialize, Serialize};

use crate::units::{MilliCpu, Millis, PerMille};

/// CPU limits are multiples of this, so that requests with similar deadlines share containers.
pub const CPU_STEP: MilliCpu = MilliCpu(50);

/// The fixed point of the exponential function.
const FRACTION_BITS: u32 = 60;

/// The exponent is divided by 2 to this power for the Taylor series, and the sum squared as often.
const HALVINGS: u32 = 10;

/// A larger exponent, in millionths, leaves less than a microsecond of any coefficient.
const MAX_EXPONENT: u128 = 45_000_000;

/// The delay of one request by the container's CPU limit in cores. It never rises with the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Curve {
    /// `a * exp(-rate * cpu)`.
    Exponential {
        /// `a` in microseconds.
        a_us: u64,
        /// The rate in thousandths.
        rate_milli: u32,
    },
    /// `a / cpu + b`.
    Inverse {
        /// `a` in microseconds.
        a_us: u64,
        /// `b` in microseconds.
        b_us: i64,
    },
}

/// A curve, with the range in which it holds and a margin for its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelayModel {
    /// The fitted curve.
    pub curve: Curve,
    /// The lowest CPU limit that was measured.
    pub least_cpu: MilliCpu,
    /// The highest CPU limit that was measured.
    pub most_cpu: MilliCpu,
    /// The share by which a request may take longer than the curve says.
    pub margin: PerMille,
}

impl Curve {
    /// The delay in microseconds, at least 0.
    #[must_use]
    pub fn delay_us(&self, cpu: MilliCpu) -> u64 {
        let delay = match *self {
            Self::Exponential { a_us, rate_milli } => {
                (u128::from(a_us) * decay(u128::from(rate_milli) * u128::from(cpu.0))) >> FRACTION_BITS
            }
            Self::Inverse { a_us, b_us } => {
                (u128::from(a_us) * 1_000 / u128::from(cpu.0.max(1))).saturating_add_signed(i128::from(b_us))
            }
        };
        u64::try_from(delay).unwrap_or(u64::MAX)
    }
}

impl DelayModel {
    /// A model without a margin.
    #[must_use]
    pub const fn new(curve: Curve, least_cpu: MilliCpu, most_cpu: MilliCpu) -> Self {
        Self { curve, least_cpu, most_cpu, margin: PerMille(0) }
    }

    /// The delay to plan with: the curve's with the margin, rounded up, and at least 1 ms.
    #[must_use]
    pub fn delay(&self, cpu: MilliCpu) -> Millis {
        let delay = u128::from(self.curve.delay_us(cpu.min(self.most_cpu))) * (1_000 + u128::from(self.margin.0));
        Millis(u64::try_from(delay.div_ceil(1_000_000)).unwrap_or(u64::MAX).max(1))
    }

    /// The lowest CPU limit within the range at which [`DelayModel::delay`] is at most `budget`, by bisection.
    #[must_use]
    pub fn cpu_for(&self, budget: Millis) -> Option<MilliCpu> {
        let (mut low, mut high) = (self.least_cpu.0, self.most_cpu.0);
        if low > high || self.delay(self.most_cpu) > budget {
            return None;
        }
        while low < high {
            let middle = low.midpoint(high);
            if self.delay(MilliCpu(middle)) <= budget {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Some(MilliCpu(high))
    }

    /// [`DelayModel::cpu_for`], rounded up to [`CPU_STEP`] as far as the range and `quota` allow.
    #[must_use]
    pub fn limit_for(&self, budget: Millis, quota: MilliCpu) -> Option<MilliCpu> {
        let needed = self.cpu_for(budget).filter(|needed| *needed <= quota)?;
        let rounded = needed.0.checked_next_multiple_of(CPU_STEP.0).unwrap_or(needed.0);
        Some(MilliCpu(rounded).min(self.most_cpu).min(quota))
    }
}

/// `exp(-x)` in fixed point, for `x` in millionths.
fn decay(millionths: u128) -> u128 {
    const ONE: u128 = 1 << FRACTION_BITS;
    if millionths > MAX_EXPONENT {
        return 0;
    }
    let x = (millionths << (FRACTION_BITS - HALVINGS)) / 1_000_000;
    // Horner's form of the series. With x below 1/16, twelve terms reach the last bit.
    let series = (1..=12).rev().fold(ONE, |rest, n| ONE - ((x * rest) >> FRACTION_BITS) / n);
    (0..HALVINGS).fold(series, |power, _| (power * power) >> FRACTION_BITS)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn models() -> impl Strategy<Value = DelayModel> {
        let exponential =
            (0..1_u64 << 40, 0..60_000_u32).prop_map(|(a_us, rate_milli)| Curve::Exponential { a_us, rate_milli });
        let inverse = (0..1_u64 << 32, -(1_i64 << 28)..1 << 28).prop_map(|(a_us, b_us)| Curve::Inverse { a_us, b_us });
        (prop_oneof![exponential, inverse], 10..1_000_u32, 0..4_000_u32, 0..500_u16).prop_map(
            |(curve, least, more, margin)| DelayModel {
                margin: PerMille(margin),
                ..DelayModel::new(curve, MilliCpu(least), MilliCpu(least + more))
            },
        )
    }

    #[test]
    fn the_exponential_has_its_known_values() {
        let at = |rate_milli, cpu| Curve::Exponential { a_us: 1_000_000_000_000, rate_milli }.delay_us(MilliCpu(cpu));
        assert_eq!(at(1_000, 0), 1_000_000_000_000);
        assert_eq!(at(1_000, 1_000), 367_879_441_171);
        assert_eq!(at(5_000, 100), 606_530_659_712);
        assert_eq!(at(5_000, 2_000), 45_399_929);
        assert_eq!(at(50_000, 1_000), 0);
    }

    #[test]
    fn a_model_is_inverted_within_its_range_and_rounded_up_to_a_step() {
        let model = DelayModel::new(Curve::Inverse { a_us: 100_000, b_us: 20_000 }, MilliCpu(100), MilliCpu(980));
        assert_eq!([250, 980, 4_000].map(|cpu| model.delay(MilliCpu(cpu)).0), [420, 123, 123]);
        let cpu = |budget| model.cpu_for(Millis(budget)).map(|cpu| cpu.0);
        assert_eq!([60_000, 420, 400, 122].map(cpu), [Some(100), Some(250), Some(264), None]);
        let limit = |budget, quota| model.limit_for(Millis(budget), MilliCpu(quota)).map(|cpu| cpu.0);
        assert_eq!([limit(400, 2_000), limit(400, 270), limit(400, 260)], [Some(300), Some(270), None]);
        assert_eq!(limit(123, 2_000), Some(980));
        assert_eq!(DelayModel { margin: PerMille(100), ..model }.delay(MilliCpu(250)), Millis(462));
    }

    #[test]
    fn extreme_figures_saturate() {
        for curve in [
            Curve::Exponential { a_us: u64::MAX, rate_milli: u32::MAX },
            Curve::Exponential { a_us: u64::MAX, rate_milli: 0 },
            Curve::Inverse { a_us: u64::MAX, b_us: i64::MAX },
            Curve::Inverse { a_us: 0, b_us: i64::MIN },
        ] {
            let model =
                DelayModel { curve, least_cpu: MilliCpu(0), most_cpu: MilliCpu(u32::MAX), margin: PerMille(u16::MAX) };
            assert!(model.delay(MilliCpu(0)) >= model.delay(MilliCpu(u32::MAX)));
            assert_eq!(model.limit_for(Millis(u64::MAX), MilliCpu(u32::MAX)), Some(MilliCpu(0)));
            assert_eq!(model.cpu_for(Millis(0)), None);
        }
    }

    proptest! {
        #[test]
        fn more_cpu_never_takes_longer(model in models(), cpu in 0..6_000_u32) {
            prop_assert!(model.delay(MilliCpu(cpu + 1)) <= model.delay(MilliCpu(cpu)));
        }

        #[test]
        fn the_inverse_is_the_lowest_limit_that_meets_the_budget(model in models(), at in 0..5_000_u32) {
            let budget = model.delay(MilliCpu(at));
            let cpu = model.cpu_for(budget).expect("the model reaches its own delay");
            prop_assert!((model.least_cpu..=model.most_cpu).contains(&cpu) && model.delay(cpu) <= budget);
            prop_assert!(cpu == model.least_cpu || model.delay(MilliCpu(cpu.0 - 1)) > budget);
        }
    }
}
