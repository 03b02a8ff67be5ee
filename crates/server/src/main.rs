//! The entry point of `latitude`. The code is in `lib.rs`.

use std::env;
use std::process::ExitCode;

use latitude_probe::PLANTED;

#[cfg(not(debug_assertions))]
const _: () = assert!(!PLANTED, "this program holds real data: it is not built with injected bugs");

/// Most buffers are allocated on one thread and freed on another, which is slow with glibc's allocator.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    if PLANTED && env::var_os("PLANT").is_some() {
        eprintln!(
            "error: PLANT injects bugs into this debug build, which can lose data. Unset PLANT."
        );
        return ExitCode::from(2);
    }
    latitude_server::main()
}
