//! Keys as login services publish them: a JWK, or a set of them (RFC 7517).

use base64::{
    Engine,
    alphabet::URL_SAFE,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use moim_raft::user_file;
use serde::Deserialize;
use serde_json::{Map, Value};

use super::{key_file, token_key::TokenKey};

/// Base 64 with or without padding. RFC 7515 forbids padding, but some programs write it.
const JWK_BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// Names of all algorithms that this server knows.
const JWT_ALGORITHMS: [&str; 11] =
    ["HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "EdDSA"];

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

/// Reads a set, an array of keys, a single key, or an object with a certificate for each `kid`. Keys of other kinds or for
/// other uses are left out, because a set may hold them beside the keys for tokens. So are keys that cannot be used
/// (RFC 7517, 5): login services add new ones while the others stay valid.
pub fn parse_jwk_keys(text: &str) -> Result<Vec<TokenKey>, String> {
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
            return parse_kid_certificate_map(certificates);
        }
        json => vec![json],
    };
    let (mut usable, mut problem) = (Vec::new(), None);
    for key in keys {
        match serde_json::from_value(key).map_err(damaged).and_then(|jwk: Jwk| key_from_jwk(&jwk)) {
            Ok(key) => usable.extend(key),
            Err(why) => _ = problem.get_or_insert(why),
        }
    }
    match problem {
        Some(why) if usable.is_empty() => return Err(why),
        Some(why) => tracing::warn!("jwt.keys: one key in a JWKS cannot be used and is ignored: {why}"),
        None if usable.is_empty() => {
            return Err("there is no key for HS256, RS256, PS256, ES256 or EdDSA in it".to_owned());
        }
        None => {}
    }
    Ok(usable)
}

fn is_pem_string(value: &Value) -> bool {
    value.as_str().is_some_and(|text| text.starts_with("-----BEGIN"))
}

/// Reads `{ "kid": "-----BEGIN CERTIFICATE-----…" }`, as Firebase publishes its keys.
fn parse_kid_certificate_map(certificates: Map<String, Value>) -> Result<Vec<TokenKey>, String> {
    let mut all = Vec::new();
    for (id, certificate) in &certificates {
        let keys = key_file::parse_pem(&user_file::pem(certificate.as_str().unwrap_or_default().as_bytes())?)?;
        all.extend(keys.into_iter().map(|key| key.with_key_id(Some(id.clone()))));
    }
    if all.is_empty() { Err("there is no key in it".to_owned()) } else { Ok(all) }
}

/// The name of an algorithm as [`TokenKey::algorithm`] returns it. `Ed25519` is the newer name of `EdDSA` (RFC 9864).
pub fn canonical_jwt_algorithm(algorithm: &str) -> &str {
    if algorithm == "Ed25519" { "EdDSA" } else { algorithm }
}

/// Converts a JWK to a key. Returns `None` if the JWK is not for tokens, or its algorithm is not supported.
fn key_from_jwk(jwk: &Jwk) -> Result<Option<TokenKey>, String> {
    let field = |name: &str, value: &Option<String>| {
        // People paste secrets in the standard alphabet of base 64, whose last two characters differ.
        let bytes = value.as_ref().and_then(|value| JWK_BASE64.decode(value.replace('+', "-").replace('/', "_")).ok());
        bytes.ok_or_else(|| format!("a key in it has no usable \"{name}\""))
    };
    if jwk.usage.as_ref().is_some_and(|usage| usage != "sig") {
        return Ok(None);
    }
    // The key of an unknown algorithm may have a format that this server cannot read.
    let is_known = |alg: &String| JWT_ALGORITHMS.contains(&canonical_jwt_algorithm(alg));
    if !jwk.alg.as_ref().is_none_or(is_known) {
        return Ok(None);
    }
    let key = match (jwk.kty.as_str(), jwk.crv.as_deref()) {
        ("oct", _) => TokenKey::secret(&field("k", &jwk.k)?),
        ("RSA", _) => TokenKey::rsa(&field("n", &jwk.n)?, &field("e", &jwk.e)?),
        ("EC", Some("P-256")) => TokenKey::p256(&[vec![4], field("x", &jwk.x)?, field("y", &jwk.y)?].concat()),
        ("OKP", Some("Ed25519")) => TokenKey::ed25519(&field("x", &jwk.x)?),
        _ => return Ok(None),
    }?;
    let key = match &jwk.alg {
        Some(algorithm) => key.limited_to(canonical_jwt_algorithm(algorithm)),
        None => Some(key),
    };
    Ok(key.map(|key| key.with_key_id(jwk.kid.clone())))
}
