//! A wall clock that jumps, or runs fast or slow. The monotonic clock is not affected.

use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use libc::{c_int, c_void, clockid_t, timespec};

use crate::control::control;

const SECOND_NS: i64 = 1_000_000_000;

type ReadClock = unsafe extern "C" fn(clockid_t, *mut timespec) -> c_int;

/// The C library's `clock_gettime`, which needs no system call. Nodes read the clock very often.
static ORIGINAL: OnceLock<ReadClock> = OnceLock::new();

/// The loader calls this. A lookup on first use could recurse, because `dlsym` allocates and allocators read the clock.
#[used]
#[unsafe(link_section = ".init_array")]
static ON_LOAD: extern "C" fn() = find_original;

extern "C" fn find_original() {
    // SAFETY: the symbol has this signature, and a null pointer becomes `None`.
    let original = unsafe {
        let symbol = libc::dlsym(libc::RTLD_NEXT, c"clock_gettime".as_ptr());
        std::mem::transmute::<*mut c_void, Option<ReadClock>>(symbol)
    };
    if let Some(original) = original {
        _ = ORIGINAL.set(original);
    }
}

/// Returns the reading at `now` of a clock that has gained `ppm` microseconds per second since `since`.
fn drifted(now: i64, since: i64, ppm: i64) -> i64 {
    let gained = i128::from(now - since) * i128::from(ppm) / 1_000_000;
    now + gained as i64
}

/// # Safety
/// `time` must be valid for a write, as for the C library's function.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // SAFETY: the caller guarantees that the pointer is valid.
    let result = unsafe {
        match ORIGINAL.get() {
            Some(original) => original(clock, time),
            None => libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int,
        }
    };
    let is_wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    if result != 0 || !is_wall {
        return result;
    }
    let Some(control) = control() else { return result };
    let ppm = control.drift_ppm.load(Ordering::Acquire);
    let offset = control.offset_ms.load(Ordering::Relaxed) * 1_000_000;
    if ppm != 0 || offset != 0 {
        // SAFETY: the call above has just written through this pointer.
        let time = unsafe { &mut *time };
        let now = time.tv_sec * SECOND_NS + time.tv_nsec;
        let shown = drifted(now, control.drift_since_ns.load(Ordering::Relaxed), ppm) + offset;
        (time.tv_sec, time.tv_nsec) = (shown.div_euclid(SECOND_NS), shown.rem_euclid(SECOND_NS));
    }
    result
}

#[cfg(test)]
mod tests {
    use std::time::{Instant, SystemTime};

    use crate::control::with_control;

    use super::*;

    #[test]
    fn the_original_function_is_found_at_load_time() {
        assert!(ORIGINAL.get().is_some());
    }

    #[test]
    fn the_wall_clock_gains_time_and_the_monotonic_clock_does_not() {
        assert_eq!(drifted(30 * SECOND_NS, 10 * SECOND_NS, 50_000), 31 * SECOND_NS);
        assert_eq!(drifted(30 * SECOND_NS, 10 * SECOND_NS, -50_000), 29 * SECOND_NS);
        #[expect(clippy::disallowed_methods, reason = "these are the clocks under test")]
        with_control(|control| {
            let (wall, monotonic) = (SystemTime::now(), Instant::now());
            let now = wall.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_nanos() as i64;
            // As if it had drifted for 1000 seconds.
            control.drift_since_ns.store(now - 1000 * SECOND_NS, Ordering::SeqCst);
            control.drift_ppm.store(50_000, Ordering::SeqCst);
            assert!(SystemTime::now().duration_since(wall).unwrap().as_secs() >= 50);
            control.drift_ppm.store(0, Ordering::SeqCst);
            control.offset_ms.store(-3_600_000, Ordering::SeqCst);
            assert!(SystemTime::now() < wall);
            assert!(monotonic.elapsed().as_secs() < 50);
        });
    }
}
