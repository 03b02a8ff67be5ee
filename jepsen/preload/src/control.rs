//! The control file, mapped into memory.

use std::ffi::CStr;
use std::ptr;
use std::sync::atomic::{AtomicI64, AtomicPtr, Ordering};

/// The environment variable with the path of the control file.
const VARIABLE: &CStr = c"LATITUDE_PRELOAD";

/// The layout of the control file: 64-bit integers in native byte order.
#[repr(C)]
#[derive(Default)]
pub(crate) struct Control {
    /// 0: syncs run normally. 1: they are skipped and fail with EIO. 2: they are skipped and report success.
    pub syncs: AtomicI64,
    /// The delay before each sync, in milliseconds.
    pub sync_delay_ms: AtomicI64,
    /// The microseconds that the wall clock gains per second.
    pub drift_ppm: AtomicI64,
    /// The start of the drift, in nanoseconds since the Unix epoch.
    pub drift_since_ns: AtomicI64,
    /// Set to 1 by this library, once it is loaded.
    pub loaded: AtomicI64,
    /// The milliseconds added to the wall clock.
    pub offset_ms: AtomicI64,
}

/// Null until the file is mapped.
static CONTROL: AtomicPtr<Control> = AtomicPtr::new(ptr::null_mut());

/// Returns the control file. `None` before the library is initialized, or if the variable is not set.
pub(crate) fn control() -> Option<&'static Control> {
    // SAFETY: the pointer is null, or points to a mapping of the right size that is never unmapped.
    unsafe { CONTROL.load(Ordering::Acquire).as_ref() }
}

/// The loader calls this before `main`. The other functions of this library may be called even earlier.
#[used]
#[unsafe(link_section = ".init_array")]
static INITIALIZE: extern "C" fn() = initialize;

extern "C" fn initialize() {
    // SAFETY: the program has no other threads yet, so its environment does not change.
    let path = unsafe { libc::getenv(VARIABLE.as_ptr()) };
    if path.is_null() {
        return;
    }
    // SAFETY: environment strings are NUL-terminated.
    match map(unsafe { CStr::from_ptr(path) }) {
        Some(control) => take(control),
        None => {
            // Abort, because a process that ran without its faults would pass every test.
            let message =
                c"latitude-preload: LATITUDE_PRELOAD is not the path of a valid control file\n";
            // SAFETY: the pointer and the length are those of the message.
            unsafe { libc::write(2, message.as_ptr().cast(), message.count_bytes()) };
            std::process::abort();
        }
    }
}

fn take(control: *mut Control) {
    CONTROL.store(control, Ordering::Release);
    if let Some(control) = self::control() {
        control.loaded.store(1, Ordering::Release);
    }
}

/// Maps the file. This must not allocate, because the program's allocator may read the clock.
fn map(path: &CStr) -> Option<*mut Control> {
    let length = size_of::<Control>();
    // SAFETY: the path is NUL-terminated, `found` is valid for a write, and the mapping is at a new address.
    // The file is at least as long as the mapping, and the harness never truncates it.
    unsafe {
        let file = libc::open(path.as_ptr(), libc::O_RDWR | libc::O_CLOEXEC);
        if file < 0 {
            return None;
        }
        let mut found = std::mem::zeroed::<libc::stat>();
        let is_long = libc::fstat(file, &mut found) == 0 && found.st_size as usize >= length;
        let protection = libc::PROT_READ | libc::PROT_WRITE;
        let mapped = match is_long {
            true => libc::mmap(ptr::null_mut(), length, protection, libc::MAP_SHARED, file, 0),
            false => libc::MAP_FAILED,
        };
        libc::close(file);
        (mapped != libc::MAP_FAILED).then(|| mapped.cast())
    }
}

/// Runs a test with a new `Control`. The test program links this library, so its functions act as if
/// preloaded.
#[cfg(test)]
pub(crate) fn with_control<T>(test: impl FnOnce(&'static Control) -> T) -> T {
    use std::sync::{Mutex, PoisonError};
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    take(Box::into_raw(Box::default()));
    let done = test(control().unwrap());
    CONTROL.store(ptr::null_mut(), Ordering::Release);
    done
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;
    use std::fs;
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn file_changes_are_visible_and_a_short_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("control");
        let name = CString::new(path.clone().into_os_string().into_vec()).unwrap();
        assert!(map(&name).is_none());
        fs::write(&path, [0; 8]).unwrap();
        assert!(map(&name).is_none());
        fs::write(&path, [0; 64]).unwrap();
        let mapped = map(&name).unwrap();
        let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, &7_i64.to_ne_bytes(), 8).unwrap();
        // SAFETY: the mapping stays until the process ends.
        assert_eq!(unsafe { &*mapped }.sync_delay_ms.load(Ordering::SeqCst), 7);
    }
}
