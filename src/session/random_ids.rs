//! Generates random bytes and strings for ids and secrets.

use moim_raft::command::bytes_to_url_safe_chars;

/// The length of every `pid` (a session's secret) that this server issues.
pub const PID_CHARS: usize = 32;

/// Returns `N` random URL-safe characters.
pub fn random_text<const N: usize>() -> String {
    bytes_to_url_safe_chars(&random_bytes::<N>())
}

pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // Panic without a random generator, because guessable ids would be worse than no server.
    getrandom::fill(&mut bytes).expect("the operating system has a random generator");
    bytes
}
