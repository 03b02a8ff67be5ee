//! Lines for the summary of `cargo xtask test`.

use std::io::{self, Write};
use std::time::Duration;
use std::{env, thread};

/// Reports that the calling test cannot run in full, so that it does not count as passed.
pub fn skipped(reason: &str) {
    write("skipped", &reason.replace('\n', " "));
}

/// Reports that the calling test has waited for another one.
pub(crate) fn queued(time: Duration) {
    if env::var_os("LATITUDE_REPORT_QUEUED").is_some() {
        write("queued", &time.as_millis().to_string());
    }
}

fn write(kind: &str, text: &str) {
    // A test's thread has the name of the test.
    let line = format!("{kind}: {}: {text}\n", thread::current().name().unwrap_or_default());
    // Not with `eprintln!`, because the output of a test that passes is not shown.
    io::stderr().write_all(line.as_bytes()).expect("stderr is open");
}
