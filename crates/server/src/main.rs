//! The entry point of `latitude`. The code is in `lib.rs`.

const _: () = assert!(
    !latitude_probe::PLANTED,
    "this program holds real data: it is not built with injected bugs"
);

/// Most buffers are allocated on one thread and freed on another, which is slow with glibc's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    latitude_server::main()
}
