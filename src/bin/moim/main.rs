//! The binary: the commands for operators, and a cluster on one machine to try moim out. The node itself is in the
//! library.

mod bench;
mod cli;
mod dev;
mod http_request;
mod npm_package;

/// See the reason in `Cargo.toml`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    cli::main()
}
