//! Formats durations, counts, rates and levels for display.

use std::time::Duration;

use latitude_checker::Level;

/// `0.4 s`, `12 s`, and `34 ms` below a tenth of a second.
pub(super) fn seconds(time: Duration) -> String {
    let seconds = time.as_secs_f64();
    if seconds < 0.0995 {
        format!("{:.0} ms", seconds * 1e3)
    } else if seconds < 99.95 {
        format!("{seconds:.1} s")
    } else {
        format!("{seconds:.0} s")
    }
}

/// `1,234,567`.
pub(super) fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// A rate, with a digit after the point only if it is small; a dash if it is not known.
pub(super) fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => "–".to_owned(),
        Some(rate) if rate > 0.0 && rate < 9.95 => format!("{rate:.1}"),
        Some(rate) => thousands(rate.round() as u64),
    }
}

/// The name of a level, or `no level`.
pub(super) fn level(level: Option<Level>) -> String {
    level.map_or_else(|| "no level".to_owned(), |level| level.to_string())
}
