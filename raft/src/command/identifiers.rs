//! Names and numbers that commands carry: positions, rooms, users, namespaces and sids.

use std::{fmt, str::FromStr};

use icu_normalizer::ComposingNormalizerBorrowed;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

/// Number of a command in the total order of all commands. Zero precedes the first command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position(pub u64);

/// Length of a position as text: enough for 131 quadrillion commands.
const POSITION_TEXT_DIGITS: usize = 11;

impl fmt::Display for Position {
    /// Writes 11 base-36 digits with leading zeros, so that the texts sort like the numbers.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = [b'0'; POSITION_TEXT_DIGITS];
        let mut rest = self.0;
        for digit in digits.iter_mut().rev() {
            *digit = b"0123456789abcdefghijklmnopqrstuvwxyz"[(rest % 36) as usize];
            rest /= 36;
        }
        f.write_str(std::str::from_utf8(&digits).expect("base-36 digits are ASCII"))
    }
}

impl FromStr for Position {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let is_digit = |b: u8| b.is_ascii_digit() || b.is_ascii_lowercase();
        if text.len() != POSITION_TEXT_DIGITS || !text.bytes().all(is_digit) {
            return Err(());
        }
        u64::from_str_radix(text, 36).map(Self).map_err(|_| ())
    }
}

/// Declares a name type whose only constructor validates it, so that bad input cannot reach `apply`.
macro_rules! name_type {
    ($(#[$doc:meta])* $type:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
        pub struct $type(SmolStr);

        impl $type {
            /// Accepts 1 to 128 bytes of UTF-8 without control characters, and returns `None` for anything else.
            pub fn new(text: impl AsRef<str>) -> Option<Self> {
                let text = text.as_ref();
                let is_name = (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control);
                is_name.then(|| Self(text.into()))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The normalized form of this name; `None` if it is already normalized, or would become invalid. See
            /// [`State::canonical_room`](crate::state::State::canonical_room).
            pub fn normalized(&self) -> Option<Self> {
                normalize_name(&self.0).and_then(Self::new)
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
}

/// Converts a name or name pattern to Unicode NFC and trims its whitespace. `None` if the text is already normalized.
pub fn normalize_name(text: &str) -> Option<String> {
    let trimmed = text.trim();
    let normalized =
        if trimmed.is_ascii() { trimmed.into() } else { ComposingNormalizerBorrowed::new_nfc().normalize(trimmed) };
    (normalized != text).then(|| normalized.into_owned())
}

/// Longest name of a room, user or namespace, in bytes.
pub const NAME_BYTES_MAX: usize = 128;
/// Longest `mid`, a client's idempotency key for a message, in characters.
pub const MID_CHARS_MAX: usize = 64;

name_type!(
    /// A room of a namespace.
    Room
);
name_type!(
    /// A user. Memberships of rooms belong to users.
    User
);
name_type!(
    /// A Socket.IO namespace, `/` included.
    Namespace
);

impl User {
    /// Sender of messages that no user wrote. Its name is empty, so no client can impersonate it.
    pub const SERVER: Self = Self(SmolStr::new_static(""));

    /// The user's name; `None` for the server.
    pub fn name(&self) -> Option<&str> {
        Some(self.as_str()).filter(|name| !name.is_empty())
    }
}

/// The public id of a session: 16 characters of the URL-safe base-64 alphabet.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Sid(SmolStr);

impl Sid {
    /// Makes a sid from the low 6 bits of each byte. It is as long as a socket's id in Socket.IO libraries.
    pub fn from_random(bytes: [u8; 16]) -> Self {
        Self(bytes_to_url_safe_chars(&bytes).into())
    }

    /// Parses a sid from a client or operator; `None` if it is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let is_url_safe = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
        // Earlier versions made sids of 20 characters.
        (matches!(text.len(), 16 | 20) && text.bytes().all(is_url_safe)).then(|| Self(text.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Sid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Maps the low 6 bits of each byte to one URL-safe character.
pub fn bytes_to_url_safe_chars(bytes: &[u8]) -> String {
    const BASE64_URL_ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    bytes.iter().map(|b| char::from(BASE64_URL_ALPHABET[usize::from(b % 64)])).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_order_of_positions_is_number_order() {
        let numbers = [0, 1, 9, 10, 35, 36, 812, 1 << 40, 36_u64.pow(11) - 1];
        let texts: Vec<_> = numbers.iter().map(|n| Position(*n).to_string()).collect();
        assert!(texts.is_sorted());
        assert!(texts.iter().all(|t| t.len() == 11));
        assert!(numbers.iter().zip(&texts).all(|(n, t)| t.parse() == Ok(Position(*n))));
    }

    #[test]
    fn malformed_position_does_not_parse() {
        for text in ["", "1", "0000000000A", "+0000000001", "0000000000\u{e9}", "000000000001", "0000000 001"] {
            assert_eq!(text.parse::<Position>(), Err(()), "{text:?}");
        }
    }

    #[test]
    fn normalized_name_is_nfc_and_trimmed() {
        let normalized = |text: &str| Room::new(text).unwrap().normalized().map(|room| room.as_str().to_owned());
        // A lone space stays, because trimming would leave no valid name.
        for same in ["lobby", "모임 café", "a  b", " ", "👩‍👩‍👧"] {
            assert_eq!(normalized(same), None, "{same:?}");
        }
        assert_eq!(normalized("모임 cafe\u{301}").as_deref(), Some("모임 café"));
        assert_eq!(normalized("\u{1106}\u{1169}").as_deref(), Some("모"));
        assert_eq!(normalized(" lobby\u{a0}").as_deref(), Some("lobby"));
    }

    #[test]
    fn names_have_a_bounded_length_and_no_control_characters() {
        assert!(Room::new("모임 1").is_some());
        assert!(Room::new("x".repeat(128)).is_some());
        for bad in ["", "a\nb", "\u{7f}", &"x".repeat(129)] {
            assert!(Room::new(bad).is_none(), "{bad:?}");
        }
    }
}
