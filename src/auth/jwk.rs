//! Parses keys in the formats that login services publish: a JSON Web Key (JWK) or a JWK set (RFC 7517).

use base64::{
    Engine,
    alphabet::URL_SAFE,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use moim_raft::user_file;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{
    key_file::{self, KeySet},
    token_key::{CURVES, TokenKey, UNCOMPRESSED_POINT},
};

/// Base64 with or without padding. RFC 7515 forbids padding, but some software writes it.
const JWK_BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Name prefixes of the algorithms and curves that only encrypt (RFC 7518, 4.1; RFC 8037).
const ENCRYPTION_NAMES: [&str; 9] = ["RSA-OAEP", "RSA1_5", "ECDH", "A128", "A192", "A256", "dir", "X25519", "X448"];

#[derive(Deserialize)]
struct JwkSet {
    keys: Vec<Value>,
}

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    crv: Option<String>,
    k: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

/// Parses a JWK set, an array of keys, a single key, or an object with a certificate per `kid`. Keys for other uses are
/// skipped, because a set may mix them with token keys. An unusable signing key causes only a warning (RFC 7517, 5),
/// because login services add new kinds while the others stay valid.
pub fn parse_jwk_keys(text: &str) -> Result<KeySet, String> {
    let json: Value = serde_json::from_str(text).map_err(|error| {
        format!("it looks like JSON, but is invalid at line {}, column {}", error.line(), error.column())
    })?;
    let damaged = |_| "it is JSON, but neither a JWK nor a JWKS".to_owned();
    let keys = match json {
        Value::Array(keys) => keys,
        json if json.get("keys").is_some() => serde_json::from_value::<JwkSet>(json).map_err(damaged)?.keys,
        json if json.get("jwks_uri").is_some() => {
            return Err(
                "it is an OpenID discovery document, which contains no keys: use the URL in its jwks_uri".into()
            );
        }
        Value::Object(certificates) if certificates.values().all(is_pem_string) => {
            return parse_kid_certificate_map(&certificates);
        }
        json => vec![json],
    };
    let entries = (1..).zip(keys).map(|(number, key)| {
        let name = key["kid"].as_str().map_or_else(|| format!("number {number}"), truncate_and_quote);
        let parsed = serde_json::from_value(key).map_err(damaged).and_then(|jwk: Jwk| key_from_jwk(&jwk));
        (name, parsed)
    });
    collect_key_set(entries)
}

/// Collects a set's entries, each paired with its name for warnings. Fails only if no entry has a usable key.
fn collect_key_set<K: IntoIterator<Item = TokenKey>>(
    entries: impl Iterator<Item = (String, Result<K, String>)>,
) -> Result<KeySet, String> {
    let mut set = KeySet::default();
    let mut first_problem = None;
    for (name, entry) in entries {
        match entry {
            Ok(keys) => set.keys.extend(keys),
            Err(why) => {
                set.warnings.push(format!("key {name} cannot be used, so its tokens are refused: {why}"));
                first_problem.get_or_insert(why);
            }
        }
    }
    if set.keys.is_empty() {
        return Err(first_problem
            .unwrap_or_else(|| "there is no key for HS256, RS256, PS256, ES256, ES384 or EdDSA in it".to_owned()));
    }
    Ok(set)
}

fn truncate_and_quote(name: &str) -> String {
    format!("{:?}", name.chars().take(100).collect::<String>())
}

fn is_pem_string(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.starts_with("-----BEGIN"))
}

/// Parses `{ "kid": "-----BEGIN CERTIFICATE-----…" }`, the format in which Firebase publishes its keys.
fn parse_kid_certificate_map(certificates: &Map<String, Value>) -> Result<KeySet, String> {
    collect_key_set(certificates.iter().map(|(id, certificate)| {
        let pem = user_file::pem(certificate.as_str().unwrap_or_default().as_bytes());
        let keys = pem.and_then(|pem| key_file::parse_pem(&pem));
        (truncate_and_quote(id), keys.map(|keys| keys.into_iter().map(|key| key.with_key_id(Some(id.clone())))))
    }))
}

/// Returns the name that [`TokenKey::algorithm`] uses. `Ed25519` is the newer name of `EdDSA` (RFC 9864).
pub fn canonical_jwt_algorithm(algorithm: &str) -> &str {
    if algorithm == "Ed25519" { "EdDSA" } else { algorithm }
}

/// Returns `None` if the JWK is not for signatures.
fn key_from_jwk(jwk: &Jwk) -> Result<Option<TokenKey>, String> {
    let field = |name: &str, value: &Option<String>| {
        // People paste secrets in the standard base64 alphabet, which differs in its last two characters.
        let bytes = value.as_ref().and_then(|value| JWK_BASE64.decode(value.replace('+', "-").replace('/', "_")).ok());
        bytes.ok_or_else(|| format!("a key in it has no usable \"{name}\""))
    };
    let only_encrypts = |name: &String| ENCRYPTION_NAMES.iter().any(|start| name.starts_with(start));
    let has_other_usage = jwk.usage.as_ref().is_some_and(|usage| usage != "sig");
    if has_other_usage || jwk.alg.iter().chain(&jwk.crv).any(only_encrypts) {
        return Ok(None);
    }
    let unsupported = || {
        let names = [Some(&jwk.kty), jwk.crv.as_ref(), jwk.alg.as_ref()]
            .into_iter()
            .flatten()
            .map(|name| truncate_and_quote(name));
        format!(
            "keys of the kind {} are not supported; sign with RS256, PS256, ES256, ES384 or EdDSA",
            names.collect::<Vec<_>>().join(", ")
        )
    };
    let key = match (jwk.kty.as_str(), jwk.crv.as_deref()) {
        ("oct", _) => TokenKey::secret(&field("k", &jwk.k)?),
        ("RSA", _) => TokenKey::rsa(&field("n", &jwk.n)?, &field("e", &jwk.e)?),
        ("EC", Some(name)) if let Some(curve) = CURVES.iter().find(|curve| curve.name == name) => {
            TokenKey::ecdsa(curve, &[vec![UNCOMPRESSED_POINT], field("x", &jwk.x)?, field("y", &jwk.y)?].concat())
        }
        ("OKP", Some("Ed25519")) => TokenKey::ed25519(&field("x", &jwk.x)?),
        _ => Err(unsupported()),
    }?;
    let key = match &jwk.alg {
        Some(algorithm) => key.limited_to(canonical_jwt_algorithm(algorithm)).ok_or_else(unsupported)?,
        None => key,
    };
    Ok(Some(key.with_key_id(jwk.kid.clone())))
}
