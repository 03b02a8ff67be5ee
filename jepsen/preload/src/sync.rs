//! Makes syncs fail, delays them, or skips them.

use std::sync::atomic::Ordering;
use std::time::Duration;

use libc::{c_int, c_long, c_uint, off64_t};

use crate::control::control;

/// Applies the control file's settings to a sync. `make` performs the real system call.
fn sync(make: impl FnOnce() -> c_long) -> c_int {
    let Some(control) = control() else { return make() as c_int };
    let delay = control.sync_delay_ms.load(Ordering::Relaxed);
    if let Ok(delay @ 1..) = u64::try_from(delay) {
        #[expect(clippy::disallowed_methods, reason = "a slow disk blocks the thread that syncs")]
        std::thread::sleep(Duration::from_millis(delay));
    }
    match control.syncs.load(Ordering::Relaxed) {
        0 => make() as c_int,
        1 => {
            // SAFETY: the pointer to this thread's `errno` is always valid.
            unsafe { *libc::__errno_location() = libc::EIO };
            -1
        }
        _ => 0,
    }
}

#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    // SAFETY: the kernel validates the file descriptor, here and below.
    sync(|| unsafe { libc::syscall(libc::SYS_fsync, file) })
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    // SAFETY: as above.
    sync(|| unsafe { libc::syscall(libc::SYS_fdatasync, file) })
}

#[unsafe(no_mangle)]
extern "C" fn sync_file_range(file: c_int, from: off64_t, count: off64_t, how: c_uint) -> c_int {
    // SAFETY: as above.
    sync(|| unsafe { libc::syscall(libc::SYS_sync_file_range, file, from, count, how) })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use crate::control::with_control;

    use super::*;

    #[test]
    fn the_control_file_makes_a_sync_fail_or_skips_or_delays_it() {
        let file = tempfile::tempfile().unwrap();
        with_control(|control| {
            file.sync_all().unwrap();
            control.syncs.store(1, Ordering::SeqCst);
            let failed = [file.sync_all(), file.sync_data()];
            assert!(failed.iter().all(|result| {
                result.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
            }));
            control.syncs.store(2, Ordering::SeqCst);
            // A real sync of an invalid descriptor fails, so success proves that it was skipped.
            assert_eq!(fsync(-1), 0);
            control.syncs.store(0, Ordering::SeqCst);
            assert_eq!(fsync(-1), -1);
            control.sync_delay_ms.store(30, Ordering::SeqCst);
            #[expect(clippy::disallowed_methods, reason = "the delay is real")]
            let began = Instant::now();
            file.sync_all().unwrap();
            assert!(began.elapsed() >= Duration::from_millis(30));
        });
    }
}
