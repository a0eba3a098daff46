//! Random bytes and texts, for ids and secrets.

use moim_raft::command::bytes_to_url_safe_chars;

/// Number of characters in each `pid` that this server gives out.
pub const PID_CHARS: usize = 32;

/// Returns `N` random characters that are allowed in a URL.
pub fn random_text<const N: usize>() -> String {
    bytes_to_url_safe_chars(&random_bytes::<N>())
}

pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // The server stops if there is no random generator: ids that can be guessed would be worse than no server.
    getrandom::fill(&mut bytes).expect("the operating system has a random generator");
    bytes
}
