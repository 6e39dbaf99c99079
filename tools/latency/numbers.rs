//! Formats numbers in human-readable form.

/// The names of the statistics of a latency, in the order of the table's columns.
pub const STATISTICS: [&str; 7] = ["p50", "p90", "p99", "p99.9", "p99.99", "max", "mean"];

/// A whole number with separators.
pub fn thousands(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A time in microseconds, with three digits and a suitable unit.
pub fn readable(us: f64) -> String {
    let (value, unit) = match us {
        ..999.5 => (us, "µs"),
        ..999_500.0 => (us / 1e3, "ms"),
        _ => (us / 1e6, "s"),
    };
    let decimals = usize::from(value < 9.995) + usize::from(value < 99.95);
    format!("{value:.decimals$} {unit}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_three_digits() {
        let times = [0.0, 42.13, 999.7, 255_459.3, 9_999_000.0].map(readable);
        assert_eq!(times, ["0.00 µs", "42.1 µs", "1.00 ms", "255 ms", "10.0 s"]);
    }

    #[test]
    fn numbers_are_grouped_by_thousands() {
        assert_eq!(["0", "999", "1,000", "63,012", "1,000,000"], [0.0, 999.0, 1e3, 63_012.2, 1e6].map(thousands)[..]);
    }
}
