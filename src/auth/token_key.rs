//! A token key: an HMAC secret, or a public key with an optional private half. Only a bare public key cannot sign.

use pkcs8::ObjectIdentifier;
use ring::{
    digest::{SHA256, digest},
    hmac,
    rand::SystemRandom,
    rsa::PublicKeyComponents,
    signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaKeyPair, UnparsedPublicKey},
};

/// A secret must be at least as long as its HMAC (RFC 7518, 3.2).
pub const HMAC_SECRET_BYTES_MIN: usize = 32;
const RSA_BITS_MIN: usize = 2048;
/// First byte of an uncompressed elliptic curve point.
pub(super) const UNCOMPRESSED_POINT: u8 = 4;

/// Java's jjwt chooses among these by the length of the secret.
const HMAC_ALGORITHMS: [(&str, hmac::Algorithm); 3] =
    [("HS256", hmac::HMAC_SHA256), ("HS384", hmac::HMAC_SHA384), ("HS512", hmac::HMAC_SHA512)];

#[derive(Clone, Copy)]
struct RsaAlgorithm {
    name: &'static str,
    verification: &'static signature::RsaParameters,
    signing: &'static dyn signature::RsaEncoding,
}

#[rustfmt::skip]
const RSA_ALGORITHMS: [RsaAlgorithm; 6] = [
    RsaAlgorithm { name: "RS256", verification: &signature::RSA_PKCS1_2048_8192_SHA256, signing: &signature::RSA_PKCS1_SHA256 },
    RsaAlgorithm { name: "RS384", verification: &signature::RSA_PKCS1_2048_8192_SHA384, signing: &signature::RSA_PKCS1_SHA384 },
    RsaAlgorithm { name: "RS512", verification: &signature::RSA_PKCS1_2048_8192_SHA512, signing: &signature::RSA_PKCS1_SHA512 },
    RsaAlgorithm { name: "PS256", verification: &signature::RSA_PSS_2048_8192_SHA256, signing: &signature::RSA_PSS_SHA256 },
    RsaAlgorithm { name: "PS384", verification: &signature::RSA_PSS_2048_8192_SHA384, signing: &signature::RSA_PSS_SHA384 },
    RsaAlgorithm { name: "PS512", verification: &signature::RSA_PSS_2048_8192_SHA512, signing: &signature::RSA_PSS_SHA512 },
];

/// An elliptic curve for ECDSA, with its only algorithm (RFC 7518, 3.4).
pub struct Curve {
    /// The `crv` of a JWK.
    pub(super) name: &'static str,
    pub(super) oid: ObjectIdentifier,
    algorithm: &'static str,
    coordinate_bytes: usize,
    verification: &'static signature::EcdsaVerificationAlgorithm,
    signing: &'static signature::EcdsaSigningAlgorithm,
}

pub(super) static CURVES: [Curve; 2] = [
    Curve {
        name: "P-256",
        oid: ObjectIdentifier::new_unwrap("1.2.840.10045.3.1.7"),
        algorithm: "ES256",
        coordinate_bytes: 32,
        verification: &signature::ECDSA_P256_SHA256_FIXED,
        signing: &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
    },
    Curve {
        name: "P-384",
        oid: ObjectIdentifier::new_unwrap("1.3.132.0.34"),
        algorithm: "ES384",
        coordinate_bytes: 48,
        verification: &signature::ECDSA_P384_SHA384_FIXED,
        signing: &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
    },
];

impl Curve {
    pub(super) fn parse_key_pair(&'static self, pkcs8: &[u8]) -> Result<PrivateKey, ring::error::KeyRejected> {
        EcdsaKeyPair::from_pkcs8(self.signing, pkcs8, &SystemRandom::new()).map(|pair| PrivateKey::Ecdsa(self, pair))
    }
}

/// The first 8 bytes of a key's fingerprint, used to remember which key signed a client's token.
pub type ShortKeyFingerprint = u64;

/// A key that verifies tokens. The key's type, never the token, decides between HMAC and public-key algorithms.
/// Otherwise anyone could sign tokens by using a public key as the secret (algorithm confusion).
pub struct TokenKey {
    /// The `kid` that tokens use to name this key. Only a JWK has one.
    pub id: Option<String>,
    fingerprint: Vec<u8>,
    /// True if the key is published at a URL. A login service may sign tokens for many applications with it.
    pub is_published: bool,
    /// Restricts the key to one algorithm. If `None`, it accepts every algorithm for its type.
    only_algorithm: Option<&'static str>,
    verifier: VerifyingKey,
    private: Option<PrivateKey>,
}

enum VerifyingKey {
    Secret(Vec<u8>),
    Rsa(PublicKeyComponents<Vec<u8>>),
    /// The curve, and an uncompressed point on it.
    Ecdsa(&'static Curve, Vec<u8>),
    Ed25519(Vec<u8>),
}

pub enum PrivateKey {
    Rsa(RsaKeyPair),
    Ecdsa(&'static Curve, EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl TokenKey {
    /// # Errors
    /// If the secret is so short that it can be guessed.
    pub fn secret(secret: &[u8]) -> Result<Self, String> {
        match secret.len() {
            HMAC_SECRET_BYTES_MIN.. => Ok(Self::new(VerifyingKey::Secret(secret.to_vec()))),
            bytes => Err(format!(
                "the secret has {bytes} bytes, but needs at least {HMAC_SECRET_BYTES_MIN}; \"moim token secret\" \
                 generates one"
            )),
        }
    }

    /// An RSA key from its modulus and exponent, big-endian.
    pub fn rsa(n: &[u8], e: &[u8]) -> Result<Self, String> {
        let strip_leading_zeros =
            |number: &[u8]| -> Vec<u8> { number.iter().copied().skip_while(|byte| *byte == 0).collect() };
        let n = strip_leading_zeros(n);
        let e = strip_leading_zeros(e);
        let bits = n.len() * 8 - n.first().map_or(0, |byte| byte.leading_zeros() as usize);
        if bits < RSA_BITS_MIN {
            return Err(format!("the RSA key has {bits} bits, but needs at least {RSA_BITS_MIN}"));
        }
        Ok(Self::new(VerifyingKey::Rsa(PublicKeyComponents { n, e })))
    }

    /// A key on the curve P-256 from its uncompressed point.
    pub fn p256(point: &[u8]) -> Result<Self, String> {
        Self::ecdsa(&CURVES[0], point)
    }

    pub(super) fn ecdsa(curve: &'static Curve, point: &[u8]) -> Result<Self, String> {
        match point {
            [UNCOMPRESSED_POINT, coordinates @ ..] if coordinates.len() == 2 * curve.coordinate_bytes => {
                Ok(Self::new(VerifyingKey::Ecdsa(curve, point.to_vec())))
            }
            _ => Err(format!("the point of the {} key is damaged or compressed", curve.name)),
        }
    }

    pub fn ed25519(bytes: &[u8]) -> Result<Self, String> {
        match bytes.len() {
            32 => Ok(Self::new(VerifyingKey::Ed25519(bytes.to_vec()))),
            _ => Err("the Ed25519 key is damaged".to_owned()),
        }
    }

    pub fn pair(private: PrivateKey) -> Result<Self, String> {
        let public = match &private {
            PrivateKey::Rsa(pair) => {
                let PublicKeyComponents { n, e }: PublicKeyComponents<Vec<u8>> = pair.public().into();
                Self::rsa(&n, &e)
            }
            PrivateKey::Ecdsa(curve, pair) => Self::ecdsa(curve, pair.public_key().as_ref()),
            PrivateKey::Ed25519(pair) => Self::ed25519(pair.public_key().as_ref()),
        }?;
        Ok(Self { private: Some(private), ..public })
    }

    fn new(verifier: VerifyingKey) -> Self {
        let fingerprint = key_fingerprint(&verifier);
        Self { id: None, fingerprint, is_published: false, only_algorithm: None, verifier, private: None }
    }

    pub fn is_secret(&self) -> bool {
        matches!(self.verifier, VerifyingKey::Secret(_))
    }

    pub fn with_key_id(self, id: Option<String>) -> Self {
        Self { id, ..self }
    }

    /// Restricts the key to one of its algorithms. Returns `None` if the algorithm is not for this kind of key.
    pub fn limited_to(self, algorithm: &str) -> Option<Self> {
        let only = self.algorithms().find(|name| *name == algorithm)?;
        Some(Self { only_algorithm: Some(only), ..self })
    }

    /// The key's algorithms, as named in a token's header (RFC 7518, 3.1).
    fn algorithms(&self) -> impl Iterator<Item = &'static str> + use<> {
        let names: Vec<&'static str> = match &self.verifier {
            VerifyingKey::Secret(_) => HMAC_ALGORITHMS.iter().map(|(name, _)| *name).collect(),
            VerifyingKey::Rsa(_) => RSA_ALGORITHMS.iter().map(|rsa| rsa.name).collect(),
            VerifyingKey::Ecdsa(curve, _) => vec![curve.algorithm],
            VerifyingKey::Ed25519(_) => vec!["EdDSA"],
        };
        let only = self.only_algorithm;
        names.into_iter().filter(move |name| only.is_none_or(|only| only == *name))
    }

    /// The algorithm used for signing.
    pub fn algorithm(&self) -> &'static str {
        self.algorithms().next().unwrap_or_default()
    }

    pub fn accepts_algorithm(&self, algorithm: &str) -> bool {
        self.algorithms().any(|name| name == algorithm)
    }

    /// Lets nodes compare their keys without revealing a secret.
    pub fn fingerprint(&self) -> Vec<u8> {
        self.fingerprint.clone()
    }

    pub fn short_fingerprint(&self) -> ShortKeyFingerprint {
        self.fingerprint.iter().take(8).fold(0, |prefix, byte| (prefix << 8) | ShortKeyFingerprint::from(*byte))
    }

    pub fn has_signed(&self, algorithm: &str, text: &[u8], signature: &[u8]) -> bool {
        if !self.accepts_algorithm(algorithm) {
            return false;
        }
        let checked = match &self.verifier {
            VerifyingKey::Secret(secret) => hmac::verify(&hmac_key(algorithm, secret), text, signature),
            VerifyingKey::Rsa(key) => key.verify(rsa_algorithm(algorithm).verification, text, signature),
            VerifyingKey::Ecdsa(curve, point) => {
                UnparsedPublicKey::new(curve.verification, point).verify(text, signature)
            }
            VerifyingKey::Ed25519(key) => UnparsedPublicKey::new(&signature::ED25519, key).verify(text, signature),
        };
        checked.is_ok()
    }

    /// Returns `None` if this is only a public key.
    pub fn sign(&self, text: &[u8]) -> Option<Vec<u8>> {
        if let VerifyingKey::Secret(secret) = &self.verifier {
            return Some(hmac::sign(&hmac_key(self.algorithm(), secret), text).as_ref().to_vec());
        }
        match self.private.as_ref()? {
            PrivateKey::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                let encoding = rsa_algorithm(self.algorithm()).signing;
                let signed = pair.sign(encoding, &SystemRandom::new(), text, &mut signature);
                signed.ok().map(|()| signature)
            }
            PrivateKey::Ecdsa(_, pair) => {
                pair.sign(&SystemRandom::new(), text).ok().map(|signature| signature.as_ref().to_vec())
            }
            PrivateKey::Ed25519(pair) => Some(pair.sign(text).as_ref().to_vec()),
        }
    }

    /// Returns true if there was a private half.
    pub fn forget_private(&mut self) -> bool {
        self.private.take().is_some()
    }
}

fn key_fingerprint(verifier: &VerifyingKey) -> Vec<u8> {
    match verifier {
        // A token's signed text always contains a dot, so this HMAC is never a valid token signature.
        VerifyingKey::Secret(secret) => {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), b"fingerprint").as_ref().to_vec()
        }
        VerifyingKey::Rsa(PublicKeyComponents { n, e }) => digest(&SHA256, &[&n[..], e].concat()).as_ref().to_vec(),
        VerifyingKey::Ecdsa(_, bytes) | VerifyingKey::Ed25519(bytes) => digest(&SHA256, bytes).as_ref().to_vec(),
    }
}

fn hmac_key(algorithm: &str, secret: &[u8]) -> hmac::Key {
    let (_, hash) = HMAC_ALGORITHMS.into_iter().find(|(name, _)| *name == algorithm).unwrap_or(HMAC_ALGORITHMS[0]);
    hmac::Key::new(hash, secret)
}

fn rsa_algorithm(name: &str) -> RsaAlgorithm {
    RSA_ALGORITHMS.into_iter().find(|rsa| rsa.name == name).unwrap_or(RSA_ALGORITHMS[0])
}
