//! Runs the workload with late copies of removes, while a link lags.

use std::process::Command;

/// A busy machine may recover slowly, and this test is not about recovery time.
const RUN: &str = "--workload removes --nemesis lag --detours off --nodes 3 --loopback --ranges 1 --clients 18 \
                   --watch-every 0.5 --time 10 --quiet-time 2 --fault-time 5 --served-within 60 --overtime 300";

#[test]
fn adds_survive_late_copies_of_earlier_removes() {
    let mut harness = Command::new(env!("CARGO_BIN_EXE_latitude-jepsen"));
    let ran = harness.args(RUN.split_whitespace()).output().unwrap();
    let output = String::from_utf8_lossy(&ran.stdout);
    assert!(ran.status.success(), "{output}\n{}", String::from_utf8_lossy(&ran.stderr));
    assert!(output.contains("lag: n"), "{output}");
    assert!(output.contains("late copies           holds"), "{output}");
}
