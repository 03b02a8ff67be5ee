//! Runs the harness end to end with one fault, on whichever network this machine supports.

use std::fs;
use std::process::Command;

#[test]
fn a_run_with_a_killed_node_passes_and_writes_a_report_and_a_valid_history() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (report, history, edn) = (path("run.html"), path("run.jsonl"), path("run.edn"));
    let run = |args: &[&str]| {
        let ran = Command::new(env!("CARGO_BIN_EXE_latitude-jepsen")).args(args).output().unwrap();
        let output = String::from_utf8_lossy(&ran.stdout).into_owned();
        let errors = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.success(), "{:?}\n{output}\n{errors}", ran.status);
        output
    };
    let output = run(&[
        "--workload=register",
        "--nemesis=kill",
        "--nodes=3",
        "--split-every=1",
        "--time=18",
        "--overtime=300",
        "--fault-time=4",
        "--quiet-time=4",
        // A busy machine may recover slowly, and this test is not about recovery time.
        "--served-within=60",
        "--report",
        &report,
        "--history",
        &history,
        "--edn",
        &edn,
    ]);
    assert!(output.contains("kill: n"), "{output}");
    assert!(output.contains("served during faults  holds"), "{output}");
    assert!(output.contains("ranges were split") && !output.contains(" 0 ranges"), "{output}");
    assert!(fs::read_to_string(report).unwrap().contains("Valid"));
    assert!(fs::read_to_string(edn).unwrap().contains(":process :nemesis"));
    let judged = run(&["--workload=register", "--judge", &history]);
    assert!(judged.contains("linearizable  holds"), "{judged}");
}
