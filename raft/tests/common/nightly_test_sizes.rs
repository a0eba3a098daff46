//! Lets `scripts/nightly.sh` run tests with more data.

/// Returns `nightly` under `MOIM_TEST_NIGHTLY=1 cargo test …`, and `short` otherwise.
pub fn test_size<T>(short: T, nightly: T) -> T {
    if std::env::var_os("MOIM_TEST_NIGHTLY").is_some() { nightly } else { short }
}
