//! Writes all latencies to an interval log that HdrHistogram's tools can read.
//!
//! It has a line for each interval and kind of operation. Latencies are in nanoseconds.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Serializer, V2DeflateSerializer};
use tokio::time::Instant;

use super::tally::Class;

const NS_PER_MS: f64 = 1e6;

/// A log that is being written. `IntervalLogWriter` would omit the legend, and add a line to the header.
#[derive(Debug)]
pub(crate) struct Log<W: Write = BufWriter<File>> {
    out: W,
    /// Times in the log are relative to this instant.
    start: Instant,
}

impl Log {
    /// Creates the file.
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let cannot = || format!("--histogram: cannot write {}", path.display());
        let file = File::create(path).with_context(cannot)?;
        #[expect(clippy::disallowed_methods, reason = "the log records its start time")]
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self::begin(BufWriter::new(file), now).with_context(cannot)
    }
}

impl<W: Write> Log<W> {
    fn begin(mut out: W, since_epoch: Duration) -> Result<Self> {
        writeln!(out, "#[Histogram log format version 1.3]")?;
        let seconds = since_epoch.as_secs_f64();
        writeln!(out, "#[StartTime: {seconds:.3} (seconds since epoch)]")?;
        writeln!(
            out,
            "\"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\""
        )?;
        Ok(Self { out, start: Instant::now() })
    }

    /// Adds the latencies of an interval.
    pub(crate) fn write(
        &mut self,
        from: Instant,
        length: Duration,
        tag: &str,
        latencies: &Histogram<u64>,
    ) -> Result<()> {
        let from = from.saturating_duration_since(self.start).as_secs_f64();
        let (length, max) = (length.as_secs_f64(), latencies.max() as f64 / NS_PER_MS);
        let mut encoded = Vec::new();
        V2DeflateSerializer::new().serialize(latencies, &mut encoded)?;
        let histogram = BASE64.encode(encoded);
        writeln!(self.out, "Tag={tag},{from:.3},{length:.3},{max:.3},{histogram}")
            .context("--histogram: cannot write the log")
    }

    /// Flushes the buffer, so that the log can be read during the run.
    pub(crate) fn flush(&mut self) -> Result<()> {
        self.out.flush().context("--histogram: cannot write the log")
    }
}

/// Returns the tag of a class's lines, such as `read.causal.eu`, with a prefix if several loads are measured.
/// A tag must not contain commas or spaces.
pub(crate) fn tag(prefix: Option<&str>, class: Class, regions: &[String]) -> String {
    let level = class.level.name();
    let mut parts = vec![class.kind.name(), level];
    if regions.len() > 1 {
        parts.push(&regions[class.region]);
    }
    parts.splice(0..0, prefix);
    parts.join(".").replace([',', ' '], "+")
}

#[cfg(test)]
mod tests {
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};
    use latitude_client::Level;

    use super::super::core::Kind;
    use super::*;

    #[test]
    fn a_log_has_a_header_and_a_line_for_each_class() {
        let mut log = Log::begin(Vec::new(), Duration::from_millis(1_500)).unwrap();
        let mut latencies = Histogram::new_with_bounds(1_000, 1_000_000_000, 3).unwrap();
        latencies.record(2_000_000).unwrap();
        let from = log.start + Duration::from_secs(4);
        log.write(from, Duration::from_secs(1), "read.causal", &latencies).unwrap();
        let text = String::from_utf8(log.out).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[1], "#[StartTime: 1.500 (seconds since epoch)]");
        assert!(lines[3].starts_with("Tag=read.causal,4.000,1.000,2.001,HISTF"), "{}", lines[3]);

        // The same histogram as release 0.3.0 encodes it.
        let released =
            "HISTFAAAADZ4AQErANT/HISTEwAAAAMAAAAAAAAAAwAAAAAAAAPoAAAAADuaygA/8AAAAAAAAMEuAm0CBfc=";
        let last = IntervalLogIterator::new(text.as_bytes()).last();
        let Some(Ok(LogEntry::Interval(interval))) = last else { panic!("{last:?}") };
        for encoded in [interval.encoded_histogram(), released] {
            let bytes = BASE64.decode(encoded).unwrap();
            let decoded: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).unwrap();
            assert_eq!(decoded, latencies);
        }
    }

    #[test]
    fn tags_have_no_commas_and_include_the_region_only_if_there_are_several() {
        let class = Class { kind: Kind::Read, level: Level::Causal, region: 1 };
        let regions = ["eu", "us"].map(str::to_string);
        assert_eq!(tag(None, class, &regions[..1]), "read.causal");
        let prefix = Some("a-strict=1,causal=9-64");
        assert_eq!(tag(prefix, class, &regions), "a-strict=1+causal=9-64.read.causal.us");
    }
}
