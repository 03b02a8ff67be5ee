//! Runs the workloads for causes, expiry, locks, watches and transactions together, with a killed node, splits and merges.

use std::process::Command;

/// A busy machine may recover slowly, and this test is not about recovery time.
const RUN: &str = "--workload causes,expiry,locks,watch,transfers,txn-append,txn-bank --nemesis kill --nodes 3 --loopback \
                   --ranges 3 --split-every 1 --merges --rate 40 --watch-every 0.5 --time 12 --quiet-time 4 --fault-time 2 \
                   --served-within 60 --overtime 300";

fn harness(args: &[&str]) -> String {
    let ran = Command::new(env!("CARGO_BIN_EXE_latitude-jepsen"))
        .args(args)
        .output()
        .expect("the harness runs");
    let output = String::from_utf8_lossy(&ran.stdout).into_owned();
    assert!(ran.status.success(), "{output}\n{}", String::from_utf8_lossy(&ran.stderr));
    output
}

#[test]
fn expiry_locks_watches_and_transfers_hold_and_their_stored_histories_do_too() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let history = path("run.jsonl");
    let args: Vec<&str> = RUN.split_whitespace().chain(["--history", &history]).collect();
    let output = harness(&args);
    assert!(output.contains("kill: n"), "{output}");
    let checks = [
        ("causes", "causes"),
        ("expiry", "expiry"),
        ("expiry", "lives"),
        ("locks", "one holder"),
        ("watch", "events"),
        ("transfers", "one moment"),
        ("txn-append", "serializable"),
        ("txn-append", "index"),
        ("txn-bank", "balances"),
        ("txn-bank", "functions"),
    ];
    for (workload, check) in checks {
        let history = path(&format!("run-{workload}.jsonl"));
        let judged = harness(&["--workload", workload, "--judge", &history]);
        assert!(judged.contains(&format!("{check:<14}holds")), "{judged}");
    }
    let appends = std::fs::read_to_string(path("run-txn-append.jsonl")).unwrap();
    let is_insert =
        |line: &str| ["Committed", "Scan", "Append"].iter().all(|word| line.contains(word));
    assert!(appends.lines().any(is_insert), "no transaction has scanned and inserted");
}

#[test]
fn a_run_without_faults_splits_merges_and_purges() {
    let run = "--workload register --nemesis none --nodes 3 --regions 1 --loopback --split-every 0.2 --merges \
               --purge --rate 40 --time 8 --overtime 300";
    let output = harness(&Vec::from_iter(run.split_whitespace()));
    assert!(output.contains("pairs merged"), "{output}");
    assert!(!output.contains(" 0 ranges") && !output.contains(" 0 pairs"), "{output}");
    assert!(output.contains(&format!("{:<22}holds", "markers erased")), "{output}");
}
