//! Reads the files that people write or copy: settings, certificates, keys, secrets and tokens.
//!
//! Editors, shells and secret stores often mangle such files. A mangled file either gives the same result as the clean
//! one, or an error that says what happened. Each file is loaded with [`read`], and then parsed as one of:
//!
//! - [`text`]: lines of text, such as settings.
//! - [`pem()`]: certificates and keys.
//! - [`extract_bare_secret`]: a single secret or token.
//!
//! A [`FileWatcher`] reloads the files that may change while a node runs.

mod deletion;
mod links;
mod pem;
mod secret_extraction;
mod watcher;

use std::{fs::File, io::Read, path::Path};

pub use self::{
    links::link_chain,
    pem::pem,
    secret_extraction::{extract_bare_secret, unquoted},
    watcher::{FileReadResult, FileWatcher},
};

#[doc(hidden)]
pub use crate::aliases::user_file::*;

/// A bundle of all public certificate authorities takes a quarter of this.
const USER_FILE_BYTES_MAX: u64 = 1 << 20;
const REDACTED_PATH_LEN_MIN: usize = 32;
pub const BYTE_ORDER_MARK: &str = "\u{feff}";

const ASN1_INTEGER: u8 = 0x02;
const ASN1_OBJECT_IDENTIFIER: u8 = 0x06;
const ASN1_SEQUENCE: u8 = 0x30;

/// Reads a file, up to a size limit.
///
/// # Errors
/// The cause, phrased to follow the file's name in a sentence. Use [`redacted_path`] for that name.
pub fn read(file: &Path) -> Result<Vec<u8>, String> {
    let mut content = Vec::new();
    // Limit the read itself, because devices and pipes have no size to check first.
    let result = File::open(file).and_then(|file| file.take(USER_FILE_BYTES_MAX + 1).read_to_end(&mut content));
    match result {
        Ok(_) if content.len() as u64 > USER_FILE_BYTES_MAX => {
            Err("it is larger than 1 MB, so it is probably the wrong file".into())
        }
        Ok(_) => Ok(content),
        Err(error) => Err(error.to_string()),
    }
}

/// Decodes UTF-8, or the UTF-16 that PowerShell and Notepad write, and strips any byte-order mark.
///
/// # Errors
/// The cause, phrased to follow the file's name in a sentence. It never quotes the content.
pub fn text(content: &[u8]) -> Result<String, String> {
    if let Some(hint) = der_conversion_hint(content) {
        return Err(hint.to_owned());
    }
    // UTF-16 starts with a byte-order mark, or else with an ASCII character, which has a zero byte.
    let text = match content {
        [0xff, 0xfe, rest @ ..] => decode_utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => decode_utf16(rest, u16::from_be_bytes)?,
        [_, 0, ..] => decode_utf16(content, u16::from_le_bytes)?,
        [0, _, ..] => decode_utf16(content, u16::from_be_bytes)?,
        _ => String::from_utf8(content.to_vec()).map_err(|error| {
            let before = &content[..error.utf8_error().valid_up_to()];
            let line = before.iter().filter(|byte| **byte == b'\n').count() + 1;
            format!("line {line} has a character that is not UTF-8; save the file as UTF-8")
        })?,
    };
    Ok(text.strip_prefix(BYTE_ORDER_MARK).map(str::to_owned).unwrap_or(text))
}

fn decode_utf16(content: &[u8], unit_from_bytes: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, odd_byte) = content.as_chunks::<2>();
    let units: Vec<u16> = pairs.iter().map(|pair| unit_from_bytes(*pair)).collect();
    match String::from_utf16(&units) {
        Ok(text) if odd_byte.is_empty() => Ok(text),
        _ => Err("it is damaged UTF-16; save the file as UTF-8".to_owned()),
    }
}

fn der_conversion_hint(content: &[u8]) -> Option<&'static str> {
    match Der::detect(content)? {
        Der::Certificate => {
            Some("it is a binary certificate: convert it to PEM with \"openssl x509 -inform DER -in FILE -out NEW\"")
        }
        Der::PublicKey => {
            Some("it is a binary key: convert it to PEM with \"openssl pkey -pubin -inform DER -in FILE -out NEW\"")
        }
        Der::PrivateKey => {
            Some("it is a binary key: convert it to PEM with \"openssl pkey -inform DER -in FILE -out NEW\"")
        }
        Der::Archive => {
            Some("it is a binary archive (PKCS#12): convert it to PEM with \"openssl pkcs12 -nodes -in FILE -out NEW\"")
        }
    }
}

/// The kind of a certificate or key in binary (DER) form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Der {
    Certificate,
    PublicKey,
    PrivateKey,
    Archive,
}

impl Der {
    /// Detects the kind from the first element of the outer ASN.1 sequence, so the rest may be missing.
    pub fn detect(content: &[u8]) -> Option<Self> {
        // A tag is followed by its length: one byte below 0x80, or 0x81 or 0x82 and then one or two bytes.
        let inner = match content {
            [ASN1_SEQUENCE, 0..=0x7f, inner @ ..]
            | [ASN1_SEQUENCE, 0x81, _, inner @ ..]
            | [ASN1_SEQUENCE, 0x82, _, _, inner @ ..] => inner,
            _ => return None,
        };
        match inner {
            // An algorithm identifier: a sequence that starts with an object identifier.
            [ASN1_SEQUENCE, _, ASN1_OBJECT_IDENTIFIER, ..] => Some(Self::PublicKey),
            // A one-byte version number: 0 or 1 for a key, and 3 for PKCS#12.
            [ASN1_INTEGER, 1, 0..=1, ..] => Some(Self::PrivateKey),
            [ASN1_INTEGER, 1, 3, ..] => Some(Self::Archive),
            // A long integer is the modulus of an RSA key, and a long sequence is the body of a certificate.
            [ASN1_INTEGER, 0x81..=0x82, ..] => Some(Self::PublicKey),
            [ASN1_SEQUENCE, 0x81..=0x82, ..] => Some(Self::Certificate),
            _ => None,
        }
    }
}

/// Formats the path of a secret file for errors. People sometimes pass the secret itself instead of a path, and no
/// error may repeat it, so a long path is redacted if none of its directories exist.
pub fn redacted_path(file: &Path) -> String {
    let text = file.to_string_lossy();
    let mut ancestors_below_root = file.ancestors().filter(|ancestor| ancestor.parent().is_some());
    if text.len() < REDACTED_PATH_LEN_MIN || ancestors_below_root.any(Path::exists) {
        return text.into_owned();
    }
    let length = text.chars().count();
    format!(
        "({length} characters, which are not shown: if they are the secret itself, put it in a file and pass the \
         file's path)"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_file_decodes_to_the_same_text_in_each_encoding() {
        let plain = "auth = \"open\"\r\n# é 모임 🙂\n";
        let units = |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let marked = format!("{BYTE_ORDER_MARK}{plain}");
        for content in [
            plain.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            units(&marked, u16::to_le_bytes),
            units(&marked, u16::to_be_bytes),
            units(plain, u16::to_le_bytes),
            units(plain, u16::to_be_bytes),
        ] {
            assert_eq!(text(&content).as_deref(), Ok(plain), "{content:?}");
        }
        assert!(text(b"one\ntw\xf6\n").unwrap_err().starts_with("line 2 "));
        assert!(text(&units(&marked, u16::to_le_bytes)[..9]).unwrap_err().contains("UTF-16"), "an odd length");
    }

    #[test]
    fn a_binary_file_is_refused_with_the_command_that_converts_it() {
        let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let start_of_pkcs12_archive = vec![ASN1_SEQUENCE, 0x82, 0x0a, 0x40, ASN1_INTEGER, 1, 3, ASN1_SEQUENCE];
        for (content, command) in [
            (generated.cert.der().to_vec(), "openssl x509"),
            (generated.signing_key.serialize_der(), "openssl pkey -inform"),
            (rcgen::PublicKeyData::subject_public_key_info(&generated.signing_key), "openssl pkey -pubin"),
            (start_of_pkcs12_archive, "openssl pkcs12"),
        ] {
            let why = text(&content).unwrap_err();
            assert!(why.contains(command), "{why}");
        }
    }

    #[test]
    fn an_endless_file_is_refused() {
        assert!(read(Path::new("/dev/zero")).unwrap_err().contains("larger than 1 MB"));
    }

    #[test]
    fn a_missing_file_gives_the_error_of_the_system() {
        assert!(read(Path::new("/no/such/file")).unwrap_err().contains("No such file"));
    }
}
