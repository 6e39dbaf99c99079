//! Tells a difference between two benchmarks from their noise.
//!
//! The rule is Welch's t-test on the logarithms of the repetitions' results. Logarithms, because noise multiplies a
//! latency, and Welch's test, because two servers need not be equally noisy.

use std::f64::consts::FRAC_PI_2;

/// Number of slices in the integral of [`t_quantile`].
const SLICES: u32 = 2000;

/// The middle value, or the mean of the two in the middle. `None` without values.
pub fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some(upper.midpoint(values[(values.len() - 1) / 2]))
}

/// The lowest and the highest value.
pub fn extremes(values: &[f64]) -> [f64; 2] {
    [f64::min, f64::max].map(|pick| values.iter().copied().reduce(pick).unwrap_or_default())
}

/// Whether the values of `high` are higher than those of `low` beyond the noise. If both have the same distribution,
/// that is found with the probability `significance`. `None` if neither has repetitions, or one is empty.
pub fn is_higher(high: &[f64], low: &[f64], significance: f64) -> Option<bool> {
    let high = Logarithms::of(high)?;
    let low = Logarithms::of(low)?;
    // A single value is taken to be as noisy as the repetitions of the other side.
    let high_error = high.variance.or(low.variance)? / high.count;
    let low_error = low.variance.or(high.variance)? / low.count;
    let error = high_error + low_error;
    if error == 0.0 {
        return Some(high.mean > low.mean);
    }
    let degrees_of_freedom = if high.variance.is_some() && low.variance.is_some() {
        error.powi(2) / (high_error.powi(2) / (high.count - 1.0) + low_error.powi(2) / (low.count - 1.0))
    } else {
        high.count.max(low.count) - 1.0
    };
    Some(high.mean - low.mean > error.sqrt() * t_quantile(degrees_of_freedom, significance))
}

/// The moments of the logarithms of some values.
struct Logarithms {
    count: f64,
    mean: f64,
    /// `None` for a single value.
    variance: Option<f64>,
}

impl Logarithms {
    fn of(values: &[f64]) -> Option<Logarithms> {
        if values.is_empty() {
            return None;
        }
        // A throughput can be 0. Other results are far above 1.
        let logarithms = || values.iter().map(|value| value.max(1.0).ln());
        let count = values.len() as f64;
        let mean = logarithms().sum::<f64>() / count;
        let squares: f64 = logarithms().map(|logarithm| (logarithm - mean).powi(2)).sum();
        Some(Logarithms { count, mean, variance: (values.len() > 1).then(|| squares / (count - 1.0)) })
    }
}

/// The value that Student's t exceeds with the probability `tail`.
///
/// With ν degrees of freedom and t = √ν tan θ, the density of θ is proportional to (cos θ)^(ν - 1). So this integrates
/// from π/2 down.
fn t_quantile(degrees_of_freedom: f64, tail: f64) -> f64 {
    let width = FRAC_PI_2 / f64::from(SLICES);
    let density = |slice: u32| ((f64::from(slice) + 0.5) * width).cos().powf(degrees_of_freedom - 1.0);
    let mut left = 2.0 * tail * (0..SLICES).map(density).sum::<f64>();
    for slice in (0..SLICES).rev() {
        let weight = density(slice);
        if weight > left {
            let angle = (f64::from(slice + 1) - left / weight) * width;
            return degrees_of_freedom.sqrt() * angle.tan();
        }
        left -= weight;
    }
    0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_in_the_middle() {
        assert_eq!([median([9.0, 1.0, 2.0]), median([4.0, 1.0, 9.0, 2.0]), median([])], [Some(2.0), Some(3.0), None]);
    }

    #[test]
    fn quantiles_are_those_of_the_usual_table() {
        let table = [(1.0, 0.025, 12.706), (1.0, 0.0005, 636.62), (2.0, 0.01, 6.965), (8.0, 0.005, 3.355)];
        for (degrees_of_freedom, tail, expected) in table.into_iter().chain([(120.0, 0.05, 1.658)]) {
            let found = t_quantile(degrees_of_freedom, tail);
            assert!((found / expected - 1.0).abs() < 0.001, "{found} instead of {expected}");
        }
    }

    #[test]
    fn one_side_must_have_repetitions() {
        let repeated = [98.0, 99.0, 100.0, 101.0, 102.0];
        assert_eq!(is_higher(&[130.0], &[100.0], 0.01), None);
        assert_eq!(is_higher(&[130.0], &repeated, 0.01), Some(true));
        assert_eq!(is_higher(&[104.0], &repeated, 0.01), Some(false));
        assert_eq!(is_higher(&repeated, &[70.0], 0.01), Some(true));
        assert_eq!(is_higher(&[130.0; 2], &[100.0; 2], 0.01), Some(true));
        assert_eq!(is_higher(&[100.0; 2], &[100.0; 2], 0.01), Some(false));
    }
}
