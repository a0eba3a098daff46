//! The `moim` binary. Its commands are in the library's `cli` module, where they can use private items.

/// `Cargo.toml` explains why moim uses mimalloc.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    moim::run_cli()
}
