//! Fails the build on an unsupported system with one message, instead of an error for each Unix call.
//!
//! The check is in this crate because cargo compiles none of moim's code until this script succeeds.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!(
            "cargo::error=moim needs Linux or macOS. On Windows, install WSL with `wsl --install`, and build moim there"
        );
    }
}
