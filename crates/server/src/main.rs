//! The binary `latitude`: see the library beside it.

const _: () = assert!(
    !latitude_probe::PLANTED,
    "this program holds real data: it is not built with injected bugs"
);

/// Buffers are mostly freed by another thread than the one that filled them, which is slow with glibc's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    latitude_server::main()
}
