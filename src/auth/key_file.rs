//! Reads files with keys. A file holds an HMAC secret, PEM, a JWK, or a set of them.
//!
//! Text that resembles the beginning, the end or the inside of a key is read as a key or refused. Such text is never
//! used as a secret, because everybody knows public keys.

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
    jwk,
    key::{Private, TokenKey, p256_pair},
    secret,
};
use crate::tls::certificate::Certificate;

const RSA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const ELLIPTIC: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const P256: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7");
const ED25519: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.101.112");

const DAMAGED: &str = "the key in it is cut or damaged";
const OTHER_KIND: &str = "the key in it is of another kind than RSA, P-256 and Ed25519";
const SSH: &str = "it holds a key of SSH; \"ssh-keygen -e -m PKCS8 -f FILE\" writes its public half as PEM";

/// Returns the keys in a file: one or more.
///
/// # Errors
/// Describes what is wrong with the file, as the end of a sentence that begins with its name. The text contains nothing
/// of the file's content.
pub fn read(content: &[u8]) -> Result<Vec<TokenKey>, String> {
    let blocks = user_file::pem(content)?;
    match user_file::text(content) {
        Ok(text) if is_json(&text) => jwk::read(user_file::value(&text)),
        _ if !blocks.is_empty() => pem(&blocks),
        text => secret::keys(&text?),
    }
}

/// True if the content is PEM or JSON, so that it cannot be a secret.
pub fn is_public_form(content: &[u8]) -> bool {
    user_file::text(content).is_ok_and(|text| is_json(&text) || text.trim_start().starts_with("-----BEGIN"))
}

fn is_json(text: &str) -> bool {
    user_file::value(text).starts_with(['{', '['])
}

pub(super) fn pem(text: &str) -> Result<Vec<TokenKey>, String> {
    let blocks = pem::parse_many(text).map_err(|_| DAMAGED)?;
    // The parser leaves out blocks without an end, so their number is compared.
    if blocks.is_empty() || blocks.len() != text.matches("-----BEGIN").count() {
        return Err(DAMAGED.to_owned());
    }
    // Otherwise the authority behind a certificate could sign tokens.
    if blocks.iter().filter(|block| block.tag() == "CERTIFICATE").count() > 1 {
        return Err(
            "it holds several certificates: leave in the one whose key signs tokens, and give each a file".to_owned()
        );
    }
    let keys = blocks.iter().filter(|block| block.tag() != "EC PARAMETERS").map(block);
    let keys: Vec<TokenKey> = keys.collect::<Result<_, _>>()?;
    if keys.is_empty() { Err("there is no key in it".to_owned()) } else { Ok(keys) }
}

fn block(block: &Pem) -> Result<TokenKey, String> {
    let der = block.contents();
    if block.headers().get("Proc-Type").is_some() {
        return Err(ENCRYPTED.to_owned());
    }
    match block.tag() {
        "PUBLIC KEY" => public(der),
        // Some programs write this label for the general form too.
        "RSA PUBLIC KEY" => rsa_public(der).or_else(|why| public(der).map_err(|_| why)),
        "PRIVATE KEY" => private(der),
        "RSA PRIVATE KEY" => pair(RsaKeyPair::from_der(der).map(Private::Rsa)),
        "EC PRIVATE KEY" => {
            let algorithm = AlgorithmIdentifierRef { oid: ELLIPTIC, parameters: Some(AnyRef::from(&P256)) };
            let inner = OctetStringRef::new(der).map_err(|_| DAMAGED)?;
            let pkcs8 = PrivateKeyInfoRef::new(algorithm, inner).to_der().map_err(|_| DAMAGED)?;
            pair(p256_pair(&pkcs8))
        }
        "ENCRYPTED PRIVATE KEY" => Err(ENCRYPTED.to_owned()),
        "CERTIFICATE" => {
            let key = Certificate::read(der).and_then(|certificate| certificate.public_key());
            public(&key.ok_or("the certificate in it is cut or damaged")?)
        }
        "OPENSSH PRIVATE KEY" => Err(SSH.to_owned()),
        _ => Err("it holds something else than keys".to_owned()),
    }
}

const ENCRYPTED: &str = "the key in it is encrypted; \"openssl pkey -pubout -in FILE\" writes its public half";

fn public(der: &[u8]) -> Result<TokenKey, String> {
    let info = SubjectPublicKeyInfoRef::from_der(der).map_err(|_| DAMAGED)?;
    let key = info.subject_public_key.as_bytes().ok_or(DAMAGED)?;
    match info.algorithm.oid {
        RSA => rsa_public(key),
        ELLIPTIC if info.algorithm.parameters_oid() == Ok(P256) => TokenKey::p256(key),
        ED25519 => TokenKey::ed25519(key),
        _ => Err(OTHER_KIND.to_owned()),
    }
}

fn rsa_public(key: &[u8]) -> Result<TokenKey, String> {
    let numbers = || -> der::Result<_> {
        let mut reader = SliceReader::new(key)?;
        let both = |reader: &mut _| -> der::Result<_> { Ok((UintRef::decode(reader)?, UintRef::decode(reader)?)) };
        let numbers = reader.sequence(both)?;
        reader.finish()?;
        Ok(numbers)
    };
    let (n, e) = numbers().map_err(|_| DAMAGED)?;
    TokenKey::rsa(n.as_bytes(), e.as_bytes())
}

fn private(der: &[u8]) -> Result<TokenKey, String> {
    let info = PrivateKeyInfoRef::from_der(der).map_err(|_| DAMAGED)?;
    match info.algorithm.oid {
        RSA => pair(RsaKeyPair::from_pkcs8(der).map(Private::Rsa)),
        ELLIPTIC if info.algorithm.parameters_oid() == Ok(P256) => pair(p256_pair(der)),
        ED25519 => pair(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).map(Private::Ed25519)),
        _ => Err(OTHER_KIND.to_owned()),
    }
}

fn pair(pair: Result<Private, ring::error::KeyRejected>) -> Result<TokenKey, String> {
    let pair = pair.map_err(|why| format!("the private key in it cannot be used ({why})"))?;
    TokenKey::pair(pair)
}
