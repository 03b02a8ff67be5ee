//! Checks that the harness finds an injected bug that shows only with real processes, disks and a power
//! failure.

use std::io::Write;
use std::path::Path;
use std::process::Command;

use latitude_jepsen::preload::library_beside;

const RUN: &str = "--workload set --nemesis power --skip-syncs --nodes 3 --rate 100 \
                   --time 16 --quiet-time 4 --fault-time 3 --overtime 60";

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs the preload library of Linux")]
fn skipped_syncs_are_detected_after_a_power_failure() {
    let dir = tempfile::tempdir().unwrap();
    let mut harness = Command::new(env!("CARGO_BIN_EXE_latitude-jepsen"));
    let library = library_beside(Path::new(harness.get_program()));
    assert!(library.is_file(), "{} is missing: use `cargo xtask test`", library.display());
    harness.args(RUN.split_whitespace()).arg("--dir").arg(dir.path().join("run"));
    let output = harness.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    if let Some(reason) = error.lines().find(|line| line.contains("needs dedicated disks")) {
        // For the summary of `cargo xtask test`. `eprintln!` is not shown for a test that passes.
        let test = std::thread::current();
        writeln!(std::io::stderr(), "skipped: {}: {reason}", test.name().unwrap()).unwrap();
        return;
    }
    assert_eq!(output.status.code(), Some(1), "{stdout}{error}");
    // Expect a lost add, a lost remove, or a store that is too damaged for its node to start.
    let lost = ["an added element is missing", "a removed element is back", "after power:"];
    assert!(lost.iter().any(|loss| stdout.contains(loss)), "{stdout}{error}");
}
