//! Counts, sizes, durations and node ids in short forms for people.

use latitude_types::NodeId;

/// A number of things: `1 replica`, `2 replicas`.
pub(crate) fn count(number: u64, of: &str) -> String {
    if number == 1 { format!("1 {of}") } else { format!("{number} {of}s") }
}

pub(crate) fn node(id: u32) -> String {
    if id == 0 { "-".into() } else { NodeId(id).to_string() }
}

/// A size for people: `-` if it is not known.
pub(crate) fn size(bytes: u64) -> String {
    match bytes {
        0 => "-".into(),
        bytes if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1 << 10)),
        bytes if bytes < 10 << 30 => format!("{} MiB", bytes >> 20),
        bytes => format!("{} GiB", bytes >> 30),
    }
}

/// A time for people: `12 s`, `3 min`, `5 h`.
pub(crate) fn span(ms: u64) -> String {
    match ms / 1000 {
        0..10 => format!("{:.1} s", ms as f64 / 1000.0),
        seconds @ 10..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// A number in a few characters: `950`, `12.3k`, `1.2M`.
pub(crate) fn number(number: f64) -> String {
    match number {
        ..10e3 => format!("{number:.0}"),
        ..1e6 => format!("{:.1}k", number / 1e3),
        _ => format!("{:.1}M", number / 1e6),
    }
}
