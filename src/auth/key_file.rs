//! Parses key files, which contain an HMAC secret, PEM, a JWK or a JWK set.
//!
//! Text that resembles any part of a key is either parsed as a key or refused. It is never used as a secret, because
//! everyone knows public keys.

use moim_raft::user_file;
use pem::Pem;
use pkcs8::{
    AlgorithmIdentifierRef, ObjectIdentifier, PrivateKeyInfoRef, SubjectPublicKeyInfoRef,
    der::{
        self, Decode, Encode, Reader, SliceReader,
        asn1::{AnyRef, OctetStringRef, UintRef},
    },
};
use ring::signature::{Ed25519KeyPair, RsaKeyPair};

use super::{
    hmac_secret, jwk,
    token_key::{CURVES, Curve, PrivateKey, TokenKey},
};
use crate::tls::certificate::Certificate;

#[doc(hidden)]
pub use crate::aliases::auth_key_file::*;

const RSA_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const ED25519_OID: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

const DAMAGED_KEY_ERROR: &str = "the key in it is truncated or damaged";
const KEY_TYPE_ERROR: &str = "the key in it is not RSA, P-256, P-384 or Ed25519";
const SSH_KEY_ERROR: &str = "it contains an SSH key; \"ssh-keygen -e -m PKCS8 -f FILE\" writes its public key as PEM";
const ENCRYPTED_KEY_ERROR: &str = "the key in it is encrypted; \"openssl pkey -pubout -in FILE\" writes its public key";

/// Returns the file's keys, of which there is at least one.
///
/// # Errors
/// What is wrong with the file, worded to follow its name in a sentence. It contains no key material.
pub fn parse_key_file(content: &[u8]) -> Result<Vec<TokenKey>, String> {
    parse_key_set(content).map(|set| set.keys)
}

/// The usable keys of a file or URL.
#[derive(Default)]
pub(crate) struct KeySet {
    pub keys: Vec<TokenKey>,
    /// One warning for each unusable signing key in a JWK set.
    pub warnings: Vec<String>,
}

impl From<Vec<TokenKey>> for KeySet {
    fn from(keys: Vec<TokenKey>) -> Self {
        Self { keys, warnings: Vec::new() }
    }
}

pub(crate) fn parse_key_set(content: &[u8]) -> Result<KeySet, String> {
    let pem_text = user_file::pem(content)?;
    match user_file::text(content) {
        Ok(text) if is_json(&text) => jwk::parse_jwk_keys(user_file::extract_bare_secret(&text)),
        _ if !pem_text.is_empty() => parse_pem(&pem_text).map(KeySet::from),
        text => hmac_secret::parse_hmac_secrets(&text?).map(KeySet::from),
    }
}

/// True if the content is PEM or JSON, and therefore cannot be a secret.
pub fn is_pem_or_json(content: &[u8]) -> bool {
    user_file::text(content).is_ok_and(|text| is_json(&text) || text.trim_start().starts_with("-----BEGIN"))
}

fn is_json(text: &str) -> bool {
    user_file::extract_bare_secret(text).starts_with(['{', '['])
}

pub(super) fn parse_pem(text: &str) -> Result<Vec<TokenKey>, String> {
    let blocks = pem::parse_many(text).map_err(|_| DAMAGED_KEY_ERROR)?;
    // The parser silently skips unterminated blocks, so compare the counts.
    if blocks.is_empty() || blocks.len() != text.matches("-----BEGIN").count() {
        return Err(DAMAGED_KEY_ERROR.to_owned());
    }
    // A chain is refused, because its certificate authority could otherwise sign tokens.
    if blocks.iter().filter(|block| block.tag() == "CERTIFICATE").count() > 1 {
        return Err("it contains several certificates: keep only those whose keys sign tokens, one per file".to_owned());
    }
    let keys = (1..).zip(&blocks).filter(|(_, block)| block.tag() != "EC PARAMETERS").map(|(number, block)| {
        parse_pem_block(block).map_err(|why| if blocks.len() > 1 { format!("block {number}: {why}") } else { why })
    });
    let keys: Vec<TokenKey> = keys.collect::<Result<_, _>>()?;
    if keys.is_empty() { Err("there is no key in it".to_owned()) } else { Ok(keys) }
}

fn parse_pem_block(block: &Pem) -> Result<TokenKey, String> {
    let der = block.contents();
    let has_encryption_header = block.headers().get("Proc-Type").is_some();
    if has_encryption_header {
        return Err(ENCRYPTED_KEY_ERROR.to_owned());
    }
    match block.tag() {
        "PUBLIC KEY" => parse_public_key(der),
        // Some software uses this label for the generic format too.
        "RSA PUBLIC KEY" => parse_rsa_public(der).or_else(|why| parse_public_key(der).map_err(|_| why)),
        "PRIVATE KEY" => parse_private_key(der),
        "RSA PRIVATE KEY" => token_key_from_pair(RsaKeyPair::from_der(der).map(PrivateKey::Rsa)),
        "EC PRIVATE KEY" => CURVES
            .iter()
            .find_map(|curve| parse_sec1_key(curve, der))
            .map_or_else(|| Err(format!("{KEY_TYPE_ERROR}, or is damaged")), TokenKey::pair),
        "ENCRYPTED PRIVATE KEY" => Err(ENCRYPTED_KEY_ERROR.to_owned()),
        "CERTIFICATE" => {
            let key = Certificate::from_der(der).and_then(|certificate| certificate.public_key());
            parse_public_key(&key.ok_or("the certificate in it is truncated or damaged")?)
        }
        "OPENSSH PRIVATE KEY" => Err(SSH_KEY_ERROR.to_owned()),
        _ => Err("it contains something other than keys".to_owned()),
    }
}

fn parse_public_key(der: &[u8]) -> Result<TokenKey, String> {
    let info = SubjectPublicKeyInfoRef::from_der(der).map_err(|_| DAMAGED_KEY_ERROR)?;
    let key = info.subject_public_key.as_bytes().ok_or(DAMAGED_KEY_ERROR)?;
    match info.algorithm.oid {
        RSA_OID => parse_rsa_public(key),
        EC_OID => TokenKey::ecdsa(curve_of(&info.algorithm)?, key),
        ED25519_OID => TokenKey::ed25519(key),
        _ => Err(KEY_TYPE_ERROR.to_owned()),
    }
}

fn parse_rsa_public(key: &[u8]) -> Result<TokenKey, String> {
    let numbers = || -> der::Result<_> {
        let mut reader = SliceReader::new(key)?;
        let read_n_and_e =
            |reader: &mut _| -> der::Result<_> { Ok((UintRef::decode(reader)?, UintRef::decode(reader)?)) };
        let numbers = reader.sequence(read_n_and_e)?;
        reader.finish()?;
        Ok(numbers)
    };
    let (n, e) = numbers().map_err(|_| DAMAGED_KEY_ERROR)?;
    TokenKey::rsa(n.as_bytes(), e.as_bytes())
}

fn parse_private_key(der: &[u8]) -> Result<TokenKey, String> {
    let info = PrivateKeyInfoRef::from_der(der).map_err(|_| DAMAGED_KEY_ERROR)?;
    match info.algorithm.oid {
        RSA_OID => token_key_from_pair(RsaKeyPair::from_pkcs8(der).map(PrivateKey::Rsa)),
        EC_OID => token_key_from_pair(curve_of(&info.algorithm)?.parse_key_pair(der)),
        ED25519_OID => token_key_from_pair(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(PrivateKey::Ed25519)),
        _ => Err(KEY_TYPE_ERROR.to_owned()),
    }
}

fn curve_of(algorithm: &AlgorithmIdentifierRef) -> Result<&'static Curve, &'static str> {
    CURVES.iter().find(|curve| algorithm.parameters_oid() == Ok(curve.oid)).ok_or(KEY_TYPE_ERROR)
}

/// Parses a SEC 1 private key, if it is on this curve. It is wrapped first, because ring reads only PKCS #8.
fn parse_sec1_key(curve: &'static Curve, der: &[u8]) -> Option<PrivateKey> {
    let algorithm = AlgorithmIdentifierRef { oid: EC_OID, parameters: Some(AnyRef::from(&curve.oid)) };
    let pkcs8 = PrivateKeyInfoRef::new(algorithm, OctetStringRef::new(der).ok()?).to_der().ok()?;
    curve.parse_key_pair(&pkcs8).ok()
}

fn token_key_from_pair(pair: Result<PrivateKey, ring::error::KeyRejected>) -> Result<TokenKey, String> {
    let pair = pair.map_err(|why| format!("the private key in it cannot be used ({why})"))?;
    TokenKey::pair(pair)
}
