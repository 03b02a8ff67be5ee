//! Reads the limits of the machine on macOS, which has no `/proc`.

use std::process::Command;

/// The value of a numeric kernel variable. `None` on other systems.
pub(crate) fn number(name: &str) -> Option<u64> {
    if !cfg!(target_os = "macos") {
        return None;
    }
    // The function of the C library would need unsafe code.
    let output = Command::new("/usr/sbin/sysctl").args(["-n", name]).output().ok()?;
    String::from_utf8_lossy(&output.stdout).trim().parse().ok()
}

#[cfg(all(test, target_os = "macos"))]
mod tests {
    use super::*;

    #[test]
    fn the_memory_and_the_limit_of_open_files_are_known() {
        assert!(number("hw.memsize") >= Some(1 << 30));
        assert!(number("kern.maxfilesperproc") > Some(256));
        assert_eq!(number("no.such.variable"), None);
    }
}
