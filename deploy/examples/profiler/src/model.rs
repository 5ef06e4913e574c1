//! A driver's running model: moments of each measurement, counts of harsh manoeuvres, and a digest of all samples.

/// Acceleration of 0.3 g, in cm/s². A manoeuvre beyond it is harsh.
const HARSH_CM_S2: i32 = 294;

/// The weight of one sample in the risk, which therefore reflects about the last 500.
const RISK_WEIGHT: f64 = 0.002;

/// One reading of the vehicle's sensors.
#[derive(Clone, Copy)]
pub struct Sample {
    pub speed_cm_s: i32,
    /// Negative when braking.
    pub forward_cm_s2: i32,
    pub sideways_cm_s2: i32,
}

/// Mean and variance by Welford's method.
#[derive(Default)]
struct Moments {
    mean: f64,
    squares: f64,
}

#[derive(Default)]
pub struct Model {
    pub samples: u64,
    /// Depends on every sample and on their order, so a vehicle can check that the model is whole.
    pub digest: u64,
    pub beacons: u64,
    moments: [Moments; 3],
    /// Harsh accelerations, brakings and turns.
    harsh: [u64; 3],
    was_harsh: [bool; 3],
    /// The recent share of harsh samples.
    risk: f64,
}

impl Model {
    pub fn learn(&mut self, sample: Sample) {
        self.samples += 1;
        let values = [sample.speed_cm_s, sample.forward_cm_s2, sample.sideways_cm_s2];
        for (moments, value) in self.moments.iter_mut().zip(values) {
            let distance = f64::from(value) - moments.mean;
            moments.mean += distance / self.samples as f64;
            moments.squares += distance * (f64::from(value) - moments.mean);
            // A step of FNV-1a. The addition makes a zero count too.
            self.digest =
                (self.digest ^ u64::from(value.cast_unsigned())).wrapping_add(1).wrapping_mul(0x100_0000_01b3);
        }
        let is_harsh = [
            sample.forward_cm_s2 > HARSH_CM_S2,
            sample.forward_cm_s2 < -HARSH_CM_S2,
            sample.sideways_cm_s2.saturating_abs() > HARSH_CM_S2,
        ];
        for ((count, was), is) in self.harsh.iter_mut().zip(self.was_harsh).zip(is_harsh) {
            *count += u64::from(is && !was);
        }
        self.was_harsh = is_harsh;
        self.risk += RISK_WEIGHT * (f64::from(is_harsh.contains(&true)) - self.risk);
    }

    pub fn style(&self) -> &'static str {
        match self.risk {
            ..0.02 => "calm",
            0.02..0.1 => "brisk",
            _ => "aggressive",
        }
    }

    pub fn json(&self) -> String {
        let Self { samples, digest, beacons, harsh: [accelerations, brakings, turns], .. } = self;
        let [speed, forward, sideways] = self.moments.each_ref().map(|moments| {
            let deviation = (moments.squares / self.samples.max(1) as f64).sqrt();
            format!(r#"{{"mean":{:.1},"deviation":{deviation:.1}}}"#, moments.mean)
        });
        let style = self.style();
        let counts = format!(r#""samples":{samples},"digest":"{digest:016x}","beacons":{beacons},"style":"{style}""#);
        let harsh = format!(r#""harsh":{{"accelerations":{accelerations},"brakings":{brakings},"turns":{turns}}}"#);
        format!(r#"{{{counts},{harsh},"speed_cm_s":{speed},"forward_cm_s2":{forward},"sideways_cm_s2":{sideways}}}"#)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(accelerations: &[i32]) -> Model {
        let mut model = Model::default();
        for &forward_cm_s2 in accelerations {
            model.learn(Sample { speed_cm_s: 1000, forward_cm_s2, sideways_cm_s2: 0 });
        }
        model
    }

    #[test]
    fn a_manoeuvre_counts_once_however_long_it_lasts() {
        assert_eq!(after(&[0, -400, -500, 0, -400, 300]).harsh, [1, 2, 0]);
        assert_eq!((after(&[0; 100]).style(), after(&[-400; 100]).style()), ("calm", "aggressive"));
        assert!(after(&[100, 300]).json().contains(r#""forward_cm_s2":{"mean":200.0,"deviation":100.0}"#));
    }

    #[test]
    fn the_digest_shows_a_lost_repeated_or_reordered_sample() {
        for other in [&[1, 2][..], &[1, 2, 2, 3], &[2, 1, 3]] {
            assert_ne!(after(&[1, 2, 3]).digest, after(other).digest);
        }
    }
}
