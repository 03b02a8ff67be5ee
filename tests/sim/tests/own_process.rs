//! Isolates a test that depends on state of the whole process.

use std::env;
use std::process::Command;

/// The environment variable that is set in the child process.
const IS_CHILD: &str = "LATITUDE_SIM_OWN_PROCESS";

/// Starts this program again for the only test of a module, and runs `body` there.
pub(crate) fn run(module_path: &str, body: fn()) {
    if env::var_os(IS_CHILD).is_some() {
        body();
        return;
    }
    let (_program, module) = module_path.split_once("::").unwrap();
    let output = Command::new(env::current_exe().unwrap())
        .args([&format!("{module}::"), "--nocapture"])
        .env(IS_CHILD, "1")
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "the test's process ended with {}:\n{stderr}", output.status);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(stdout.contains(" 1 passed;"), "`{module}::` must match exactly one test");
}
