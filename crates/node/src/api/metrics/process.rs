//! CPU, memory and open files of the process, under the names that Prometheus clients use. They exist on Linux only.

use std::fs;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

#[derive(Debug)]
pub(crate) struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let resident = number_after("/proc/self/status", "VmRSS:").map(|kib| kib << 10);
        let open = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as i64);
        let open_max = number_after("/proc/self/limits", "Max open files");
        for (name, help, value) in [
            ("process_resident_memory_bytes", "Resident memory of the process.", resident),
            ("process_open_fds", "Open files and sockets.", open),
            ("process_max_fds", "The limit on open files and sockets.", open_max),
        ] {
            let Some(gauge) = value.map(ConstGauge::new) else { continue };
            gauge.encode(encoder.encode_descriptor(name, help, None, gauge.metric_type())?)?;
        }
        if let Some(counter) = cpu_seconds().map(ConstCounter::new) {
            let (name, help) = ("process_cpu_seconds", "User and system CPU time of the process.");
            counter.encode(encoder.encode_descriptor(
                name,
                help,
                None,
                counter.metric_type(),
            )?)?;
        }
        Ok(())
    }
}

/// The sum of `utime` and `stime`, which Linux reports in hundredths of a second.
fn cpu_seconds() -> Option<f64> {
    let text = fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the program, in parentheses, may contain spaces.
    let times = text.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|ticks| Some(ticks.parse::<f64>().ok()? / 100.0)).sum()
}

/// The first number on the line of a file that begins with `label`.
fn number_after(path: &str, label: &str) -> Option<i64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()
}
