//! Parses HMAC secrets for tokens, and rejects text that must not be mistaken for one.
//!
//! Anyone who knows a secret can sign tokens, so text that is public or stands for something else is refused. People
//! put public keys, their URLs or their fingerprints into the file in many forms.

use std::path::Path;

use base64::{
    Engine,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use moim_raft::user_file::{self, Der};

use super::token_key::TokenKey;

const LENIENT_BASE64: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const BASE64_DECODERS: [GeneralPurpose; 2] =
    [GeneralPurpose::new(&STANDARD, LENIENT_BASE64), GeneralPurpose::new(&URL_SAFE, LENIENT_BASE64)];
/// File name extensions. A base64 secret never contains a dot.
const KEY_FILE_EXTENSIONS: [&str; 9] = [".pem", ".key", ".pub", ".crt", ".cer", ".der", ".json", ".txt", ".secret"];
/// Most random numbers are divisible by one of these primes, but an RSA modulus never is.
const RSA_CHECK_SMALL_PRIMES: [u32; 14] = [3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47];

const MISSING_PEM_HEADER_ERROR: &str =
    "it contains a key without its first and last line, such as -----BEGIN PUBLIC KEY-----";

/// Returns the keys for a file with one line of text. If the secret is quoted or has a name in front, there are two
/// keys, because some backends sign with the whole line and others with the bare secret.
///
/// # Errors
/// The reason, worded to follow the file's name in a sentence. It never quotes the text.
pub fn parse_hmac_secrets(text: &str) -> Result<Vec<TokenKey>, String> {
    let whole = text.trim();
    let secret = user_file::extract_bare_secret(text);
    let is_line = |text: &str| !text.contains(char::is_control);
    if secret.is_empty() {
        return Err("it is empty".to_owned());
    }
    if secret.contains("secret-") && secret.ends_with("-bits-long") {
        return Err(
            "it contains the publicly known sample secret from jwt.io; \"moim token secret\" generates one".to_owned()
        );
    }
    if let Some(why) = why_text_is_not_a_secret(secret) {
        return Err(format!(
            "{why}. If it really is a secret, write it as {{ \"kty\": \"oct\", \"k\": \"the secret in base64\" }}"
        ));
    }
    if !is_line(secret) {
        return Err("it is neither a secret, which is one line of text, nor PEM, nor a JWK".to_owned());
    }
    let bare_key = TokenKey::secret(secret.as_bytes());
    let has_wrapping = whole != secret && is_line(whole);
    if has_wrapping {
        let mut keys = vec![TokenKey::secret(whole.as_bytes())?];
        keys.extend(bare_key.ok());
        Ok(keys)
    } else {
        Ok(vec![bare_key?])
    }
}

/// Explains why `text` is not a secret, worded to follow the file's name in a sentence.
fn why_text_is_not_a_secret(text: &str) -> Option<&'static str> {
    let is_file = || {
        KEY_FILE_EXTENSIONS.iter().any(|ending| text.ends_with(ending))
            || (text.starts_with('/') && Path::new(text).exists())
    };
    if text.contains("://") {
        Some("it contains a URL: put the URL itself in jwt.keys")
    } else if text.starts_with("ssh-") || text.split_whitespace().nth(1).is_some_and(|word| word.starts_with("AAAA")) {
        Some("it contains an SSH key; \"ssh-keygen -e -m PKCS8 -f FILE\" writes its public key as PEM")
    } else if text.starts_with('<') {
        Some("it contains an XML key; use PEM or a JWK")
    } else if text.starts_with("eyJ") && text.matches('.').count() == 2 {
        Some("it contains a token instead of the key that signs tokens")
    } else if is_file() {
        Some("it contains the name of another file: put that name in jwt.keys")
    } else if looks_like_key_fingerprint(text) {
        Some("it contains a key's fingerprint instead of the key")
    } else {
        let packed: String = text.split_whitespace().collect();
        decode_hex_and_base64(&packed).find_map(|bytes| why_bytes_are_not_a_secret(&bytes))
    }
}

/// True for a hash that is prefixed with its algorithm, or written as pairs of hex digits.
fn looks_like_key_fingerprint(text: &str) -> bool {
    let is_pair = |pair: &str| pair.len() == 2 && pair.chars().all(|c| c.is_ascii_hexdigit());
    text.starts_with("SHA256:") || (text.contains(':') && text.split(':').all(is_pair))
}

/// Returns every successful decoding of `text` as hex or base64. The text may be truncated.
fn decode_hex_and_base64(text: &str) -> impl Iterator<Item = Vec<u8>> {
    let unpadded = text.trim_end_matches('=');
    let from_base64 = BASE64_DECODERS.iter().filter_map(move |decoder| {
        decoder.decode(unpadded).or_else(|_| decoder.decode(&unpadded[..unpadded.len() / 4 * 4])).ok()
    });
    let digits: Option<Vec<u8>> = text.chars().map(|c| c.to_digit(16).map(|digit| digit as u8)).collect();
    let from_hex = digits.map(|digits| digits.as_chunks().0.iter().map(|[high, low]| high << 4 | low).collect());
    from_hex.into_iter().chain(from_base64)
}

fn why_bytes_are_not_a_secret(bytes: &[u8]) -> Option<&'static str> {
    let text = bytes.trim_ascii_start();
    if Der::detect(bytes).is_some() {
        Some(MISSING_PEM_HEADER_ERROR)
    } else if text.starts_with(b"{\"") || text.starts_with(b"-----BEGIN") {
        Some("it contains a key in base64: \"base64 -d FILE > NEW\" decodes it")
    } else if looks_like_rsa_modulus(bytes) {
        Some("it contains only part of an RSA key; use PEM or a JWK")
    } else {
        None
    }
}

/// True if these bytes are probably an RSA modulus. A random secret of the same length has a 7% chance of matching.
fn looks_like_rsa_modulus(bytes: &[u8]) -> bool {
    let divides = |prime: &u32| bytes.iter().fold(0, |rest, byte| (rest << 8 | u32::from(*byte)) % prime) == 0;
    let has_top_bit_and_is_odd = matches!(bytes, [0x80..=0xff, .., last] if last % 2 == 1);
    let has_rsa_size = matches!(bytes.len() * 8, 2048 | 3072 | 4096);
    has_top_bit_and_is_odd && has_rsa_size && !RSA_CHECK_SMALL_PRIMES.iter().any(divides)
}
