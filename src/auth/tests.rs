//! Tests key file parsing, token signatures, claim checks and key rotation.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use moim_raft::user_file::FileWatcher;
use pem::Pem;
use ring::{
    hmac,
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair},
};
use serde_json::{Value, json};

use super::{claims::SignatureCheckedClaims, keyring::DELETION_DEBOUNCE_POLLS, *};

const TEST_SECRET: &str = "a secret of more than thirty-two bytes";
/// The current time in these tests, in seconds since the Unix epoch.
const NOW: u64 = 1_767_225_600;
/// The length of the DER that precedes the key's bytes in the SubjectPublicKeyInfo (SPKI) of an Ed25519 key.
const SPKI_HEADER_BYTES: usize = 12;

fn generate_p256_and_ed25519_pems() -> [String; 2] {
    let random = SystemRandom::new();
    let p256 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    let ed25519 = Ed25519KeyPair::generate_pkcs8(&random).unwrap();
    [p256.as_ref(), ed25519.as_ref()].map(|der| pem::encode(&Pem::new("PRIVATE KEY", der)))
}

fn generate_ed25519_pem() -> String {
    let [_, ed25519] = generate_p256_and_ed25519_pems();
    ed25519
}

fn keys_from_file_text(file: &str) -> Vec<TokenKey> {
    key_file::parse_key_file(file.as_bytes()).unwrap()
}

fn key_file_error(file: impl AsRef<[u8]>) -> String {
    key_file::parse_key_file(file.as_ref()).err().unwrap_or_else(|| panic!("it was accepted as a key"))
}

fn public_key_der(ed25519_pair: &str) -> Vec<u8> {
    let der = pem::parse(ed25519_pair).unwrap().into_contents();
    let pair = Ed25519KeyPair::from_pkcs8(&der).unwrap();
    let header: [u8; SPKI_HEADER_BYTES] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
    [&header, ring::signature::KeyPair::public_key(&pair).as_ref()].concat()
}

fn public_jwk(pair: &str) -> Value {
    json!({ "kty": "OKP", "crv": "Ed25519", "x": URL_SAFE_NO_PAD.encode(&public_key_der(pair)[SPKI_HEADER_BYTES..]) })
}

fn assemble_jwt(header: &Value, claims: &Value, signature: &[u8]) -> String {
    let parts = [header.to_string().into_bytes(), claims.to_string().into_bytes(), signature.to_vec()];
    parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".")
}

/// Returns a self-signed certificate for the key pair, and a token that the pair has signed.
fn certificate_and_token(pair: &str) -> (String, String) {
    let signer = rcgen::KeyPair::from_pem(pair).unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&signer).unwrap().pem();
    let token = token::create(&keys_from_file_text(pair)[0], &json!({ "sub": "ada" })).unwrap();
    (certificate, token)
}

fn ed25519_public_keys() -> Vec<TokenKey> {
    let ed25519 = generate_ed25519_pem();
    keys_from_file_text(&pem::encode(&Pem::new("PUBLIC KEY", public_key_der(&ed25519))))
}

#[test]
fn invalid_key_file_is_never_used_as_a_secret() {
    let [p256, ed25519] = generate_p256_and_ed25519_pems();
    let spki = public_key_der(&ed25519);
    let pem = pem::encode(&Pem::new("PUBLIC KEY", spki.clone()));
    let ssh = [&b"\0\0\0\x0bssh-ed25519\0\0\0 "[..], &spki[SPKI_HEADER_BYTES..]].concat();
    let cut = |text: &str, characters: usize| text[..text.len() - characters].to_owned();
    let cases: [(&str, Vec<u8>, &str); 19] = [
        ("nothing", b" \n".into(), "empty"),
        ("a short secret", b"x".repeat(31), "has 31 bytes"),
        ("whitespace is not part of a secret", format!("  {}\n\n", "x".repeat(31)).into(), "has 31 bytes"),
        ("two lines", format!("{TEST_SECRET}\n{TEST_SECRET}").into(), "one line"),
        ("DER", spki.clone(), "openssl pkey"),
        ("PEM without its end", cut(&pem, 30).into(), "damaged"),
        ("PEM without its beginning", pem[20..].into(), "damaged"),
        ("PEM with bytes missing", pem.replace(&STANDARD.encode(&spki)[20..32], "").into(), "damaged"),
        ("the second of two keys cut", format!("{pem}{}", cut(&pem, 30)).into(), "damaged"),
        ("PEM on one line without its marks", STANDARD.encode(&spki).into(), "first and last line"),
        ("the same, cut", STANDARD.encode(&spki)[..50].into(), "first and last line"),
        ("a private key without its marks", p256.lines().nth(1).unwrap().into(), "first and last line"),
        ("a certificate", pem::encode(&Pem::new("CERTIFICATE", spki.clone())).into(), "certificate"),
        ("an encrypted key", pem::encode(&Pem::new("ENCRYPTED PRIVATE KEY", spki.clone())).into(), "encrypted"),
        ("a key of SSH", format!("ssh-ed25519 {} ada@host", STANDARD.encode(&ssh)).into(), "SSH"),
        ("a private key of SSH", pem::encode(&Pem::new("OPENSSH PRIVATE KEY", ssh)).into(), "SSH"),
        (
            "a JWKS that is cut",
            br#"{ "keys": [{ "kty": "oct", "k": "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0"#.into(),
            "JSON",
        ),
        ("JSON of another kind", br#"["a secret of more than thirty-two bytes"]"#.into(), "neither a JWK"),
        (
            "a set without a key for tokens",
            br#"{ "keys": [{ "kty": "RSA", "use": "enc", "n": "AQAB", "e": "AQAB" }] }"#.into(),
            "no key for HS256",
        ),
    ];
    for (what, file, expected) in cases {
        let why = key_file_error(file);
        assert!(why.contains(expected), "{what}: {why}");
        let quotes_secret = why.contains("thirty-two");
        let quotes_public_key = why.contains(&STANDARD.encode(&spki)[20..30]);
        assert!(!quotes_secret && !quotes_public_key, "{what}: {why}");
    }
}

#[test]
fn public_text_is_never_used_as_a_secret() {
    let ed25519 = generate_ed25519_pem();
    let spki = public_key_der(&ed25519);
    let base64 = STANDARD.encode(&spki);
    let pem = pem::encode(&Pem::new("PUBLIC KEY", spki.clone()));
    let set = json!({ "keys": [public_jwk(&ed25519)] }).to_string();
    let hex: String = spki.iter().map(|byte| format!("{byte:02x}")).collect();
    let modulus: Vec<u8> = [&[0xff; 255][..], &[1]].concat();
    for text in [
        STANDARD.encode(&pem),
        format!("\"{base64}\""),
        format!("JWT_PUBLIC_KEY={base64}"),
        format!("key: {base64}"),
        URL_SAFE_NO_PAD.encode(&spki),
        hex.clone(),
        STANDARD.encode(&set),
        format!("JWKS='{}'", STANDARD.encode(&set)),
        json!(set).to_string(),
        format!("<RSAKeyValue><Modulus>{base64}</Modulus></RSAKeyValue>"),
        URL_SAFE_NO_PAD.encode(&modulus),
        format!("SHA256:{base64}"),
        hex.as_bytes().chunks(2).map(|pair| std::str::from_utf8(pair).unwrap()).collect::<Vec<_>>().join(":"),
        "https://login.example/.well-known/jwks.json".to_owned(),
        "/etc/moim/keys/of-the-login-service/public.pem".to_owned(),
        format!("eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiJhZGEifQ.{base64}"),
        "a-string-secret-at-least-256-bits-long".to_owned(),
        pem.replace('\n', " "),
        format!("\"{}\"", pem.replace('\n', "\\n")),
    ] {
        match key_file::parse_key_file(text.as_bytes()) {
            Ok(keys) => {
                let text_as_secret = TokenKey::secret(text.as_bytes());
                let text_as_secret = text_as_secret.unwrap_or_else(|_| panic!("a short text was accepted: {text}"));
                let forged = token::create(&text_as_secret, &json!({ "sub": "eve" })).unwrap();
                let verified = token::verify_token_signature(&forged, keys.iter());
                assert!(verified.is_err(), "it may be accepted only as a public key: {text}");
            }
            Err(why) => assert!(!why.contains(&text), "the error quotes the file: {why}"),
        }
    }
}

#[test]
fn secret_is_read_from_common_file_formats() {
    let claims = json!({ "sub": "ada" });
    let secret = TokenKey::secret(TEST_SECRET.as_bytes()).unwrap();
    let token = token::create(&secret, &claims).unwrap();
    for file in [
        format!("{TEST_SECRET}\r\n"),
        format!("\u{feff}{TEST_SECRET}"),
        format!("\"{TEST_SECRET}\""),
        format!("JWT_SECRET='{TEST_SECRET}'\n"),
        format!("secret: {TEST_SECRET}\n"),
        format!("{TEST_SECRET}\u{200b}"),
        format!("# of the chat\n{TEST_SECRET}"),
    ] {
        let keys = keys_from_file_text(&file);
        assert!(token::verify_token_signature(&token, keys.iter()).is_ok(), "{file}");
        let secret_is_only_part_of_the_line = keys.len() == 2;
        if secret_is_only_part_of_the_line {
            let signed_with_first_key = token::create(&keys[0], &claims).unwrap();
            let whole_line = TokenKey::secret(file.trim().as_bytes()).unwrap();
            assert!(
                token::verify_token_signature(&signed_with_first_key, [&whole_line].into_iter()).is_ok(),
                "the first key is the whole line, because some backends sign with that"
            );
        }
    }
}

/// Login services publish unsupported keys alongside those that sign tokens.
#[test]
fn unusable_keys_in_a_set_are_skipped() {
    let pair = generate_ed25519_pem();
    let good = public_jwk(&pair);
    let with = |name: &str, value: Value| {
        let mut key = good.clone();
        key[name] = value;
        key
    };
    for other in [
        json!({ "kty": "AKP", "alg": "ML-DSA-44", "pub": "AA" }),
        json!({ "kty": "RSA", "n": "AQAB", "e": "AQAB" }),
        json!({ "kty": "oct", "k": "c2hvcnQ" }),
        json!({ "kty": "EC", "crv": "P-256", "x": "AA" }),
        json!({ "kid": "without a kind" }),
        json!("no object"),
        with("kid", json!(7)),
    ] {
        assert_eq!(keys_from_file_text(&json!({ "keys": [other, good, other] }).to_string()).len(), 1, "{other}");
        assert!(key_file::parse_key_file(json!({ "keys": [other] }).to_string().as_bytes()).is_err(), "{other}");
    }
}

/// See RFC 9864.
#[test]
fn ed25519_is_accepted_as_the_newer_name_of_eddsa() {
    let pair = generate_ed25519_pem();
    let mut jwk = public_jwk(&pair);
    jwk["alg"] = json!("Ed25519");
    let keys = keys_from_file_text(&jwk.to_string());
    let claims = json!({ "sub": "ada" });
    let signed =
        format!("{}.{}", URL_SAFE_NO_PAD.encode(r#"{"alg":"Ed25519"}"#), URL_SAFE_NO_PAD.encode(claims.to_string()));
    let signature = keys_from_file_text(&pair)[0].sign(signed.as_bytes()).unwrap();
    let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature));
    assert_eq!(token::verify_token_signature(&token, keys.iter()), Ok(claims.to_string().into_bytes()));
}

#[test]
fn key_is_read_from_a_certificate_or_from_pem_on_one_line() {
    let pair = generate_ed25519_pem();
    let (certificate, token) = certificate_and_token(&pair);
    let one_line = |text: &str| text.replace("\r\n", "\n").replace('\n', "\\n");
    for file in [&certificate, &one_line(&certificate), &one_line(&pair), &format!("{certificate}{pair}")] {
        assert!(
            token::verify_token_signature(&token, keys_from_file_text(file).iter()).is_ok(),
            "{}",
            file.replace(&pair, "…")
        );
    }
}

#[test]
fn certificates_are_read_from_a_json_object_by_key_id() {
    let pair = generate_ed25519_pem();
    let (certificate, token) = certificate_and_token(&pair);
    let by_id = json!({ "a": certificate }).to_string();
    let keys = keys_from_file_text(&by_id);
    assert!(token::verify_token_signature(&token, keys.iter()).is_ok());
    assert_eq!(keys[0].id.as_deref(), Some("a"));

    let marked = format!("\u{feff}{by_id}");
    assert!(
        key_file::is_pem_or_json(marked.as_bytes()) && keys_from_file_text(&marked).len() == 1,
        "some programs write a byte-order mark"
    );
}

#[test]
fn truncated_certificate_among_others_is_skipped_with_a_warning() {
    let pair = generate_ed25519_pem();
    let (certificate, _) = certificate_and_token(&pair);
    let by_id = json!({ "a": certificate, "cut": certificate[..100] }).to_string();
    let set = key_file::parse_key_set(by_id.as_bytes()).unwrap();
    assert_eq!(set.keys.len(), 1);
    assert!(set.warnings.concat().starts_with("key \"cut\" cannot be used"), "{:?}", set.warnings);
}

#[test]
fn secret_in_a_jwk_may_use_the_standard_base64_alphabet() {
    let bytes = [0xfb; 33];
    let encoded = STANDARD.encode(bytes);
    let secret = keys_from_file_text(&json!({ "kty": "oct", "k": encoded }).to_string());
    assert_eq!(secret[0].fingerprint(), TokenKey::secret(&bytes).unwrap().fingerprint(), "{encoded} has + and /");
}

#[test]
fn certificate_chain_is_refused() {
    let pair = generate_ed25519_pem();
    let (certificate, _) = certificate_and_token(&pair);
    let why = key_file_error(format!("{certificate}{certificate}"));
    assert!(why.contains("several certificates"), "the authority's key would sign tokens: {why}");
}

#[test]
fn error_for_a_discovery_document_points_to_its_jwks_uri() {
    let why = key_file_error(r#"{ "issuer": "https://login.example", "jwks_uri": "https://login.example/keys" }"#);
    assert!(why.contains("jwks_uri"), "{why}");
}

#[test]
fn each_key_type_verifies_its_own_signatures() {
    let claims = json!({ "sub": "ada" });
    let [p256, ed25519] = generate_p256_and_ed25519_pems();
    let jwk = json!({ "kty": "oct", "kid": "1", "k": URL_SAFE_NO_PAD.encode(TEST_SECRET) }).to_string();
    for (file, algorithm) in [(TEST_SECRET, "HS256"), (&p256, "ES256"), (&ed25519, "EdDSA"), (&jwk, "HS256")] {
        let mut keys = keys_from_file_text(file);
        let token = token::create(&keys[0], &claims).unwrap();
        let had_private_half = keys[0].forget_private();
        assert_eq!(keys[0].algorithm(), algorithm);
        assert_eq!(had_private_half, algorithm != "HS256", "only a key pair has a private half: {algorithm}");
        let can_still_sign = token::create(&keys[0], &claims).is_some();
        assert_eq!(can_still_sign, !had_private_half, "only a secret signs without a private half: {algorithm}");
        for written in [&token, &format!("Bearer {token}"), &format!(" {token}\n")] {
            assert_eq!(
                token::verify_token_signature(written, keys.iter()),
                Ok(claims.to_string().into_bytes()),
                "{algorithm}"
            );
        }
        // Replace two characters, because the last one contains unused bits.
        let (head, last) = token.split_at(token.len() - 2);
        let forged = format!("{head}{}", if last.starts_with('A') { "QQ" } else { "AA" });
        assert!(token::verify_token_signature(&forged, keys.iter()).is_err(), "{algorithm}");
    }
}

const HMAC_ALGORITHMS: [(&str, hmac::Algorithm); 3] =
    [("HS256", hmac::HMAC_SHA256), ("HS384", hmac::HMAC_SHA384), ("HS512", hmac::HMAC_SHA512)];

fn token_signed_with_test_secret(name_in_header: &str, algorithm: hmac::Algorithm) -> String {
    let unsigned = assemble_jwt(&json!({ "alg": name_in_header }), &json!({ "sub": "ada" }), b"");
    let text = unsigned.trim_end_matches('.');
    let signature = hmac::sign(&hmac::Key::new(algorithm, TEST_SECRET.as_bytes()), text.as_bytes());
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
}

/// Java's jjwt chooses an algorithm by the length of the secret or key.
#[test]
fn secret_accepts_each_hmac_algorithm() {
    for (name, algorithm) in HMAC_ALGORITHMS {
        let token = token_signed_with_test_secret(name, algorithm);
        assert!(token::verify_token_signature(&token, keys_from_file_text(TEST_SECRET).iter()).is_ok(), "{name}");
    }
}

#[test]
fn jwk_with_alg_accepts_and_signs_with_only_that_algorithm() {
    let limited_to = |algorithm: &str| {
        keys_from_file_text(
            &json!({ "kty": "oct", "alg": algorithm, "k": URL_SAFE_NO_PAD.encode(TEST_SECRET) }).to_string(),
        )
    };
    for (name, algorithm) in HMAC_ALGORITHMS {
        let token = token_signed_with_test_secret(name, algorithm);
        assert!(token::verify_token_signature(&token, limited_to(name).iter()).is_ok(), "{name}");

        let other_keys = limited_to(if name == "HS256" { "HS512" } else { "HS256" });
        assert_eq!(token::verify_token_signature(&token, other_keys.iter()), Err(TokenRefusal::Algorithm));

        let created = token::create(&limited_to(name)[0], &json!({ "sub": "ada" })).unwrap();
        assert!(token::verify_token_signature(&created, limited_to(name).iter()).is_ok(), "{name}");
    }
}

#[test]
fn token_whose_header_names_another_hmac_algorithm_has_a_wrong_signature() {
    for (name, algorithm) in HMAC_ALGORITHMS {
        let other_name = if name == "HS256" { "HS384" } else { "HS256" };
        let mislabeled = token_signed_with_test_secret(other_name, algorithm);
        assert_eq!(
            token::verify_token_signature(&mislabeled, keys_from_file_text(TEST_SECRET).iter()),
            Err(TokenRefusal::Signature),
            "{name}"
        );
    }
}

#[test]
fn token_signed_with_the_public_key_as_its_secret_is_refused() {
    let ed25519 = generate_ed25519_pem();
    let pem = pem::encode(&Pem::new("PUBLIC KEY", public_key_der(&ed25519)));
    let public_keys = keys_from_file_text(&pem);
    let claims = json!({ "sub": "ada", "exp": NOW + 60 });

    for public in [pem.as_bytes(), pem.trim().as_bytes(), &public_key_der(&ed25519)] {
        let token = token::create(&TokenKey::secret(public).unwrap(), &claims).unwrap();
        assert_eq!(token::verify_token_signature(&token, public_keys.iter()), Err(TokenRefusal::Algorithm));
    }
}

#[test]
fn key_and_not_token_header_decides_the_algorithm() {
    let public_keys = ed25519_public_keys();
    let claims = json!({ "sub": "ada", "exp": NOW + 60 });
    for (header, expected) in [
        (json!({ "alg": "none" }), TokenRefusal::Algorithm),
        (json!({ "alg": "None" }), TokenRefusal::Algorithm),
        (json!({ "alg": "hs256" }), TokenRefusal::Algorithm),
        (json!({ "alg": "HS256" }), TokenRefusal::Algorithm),
        (json!({ "alg": "EdDSA" }), TokenRefusal::Signature),
        (json!({ "alg": "EdDSA", "crit": ["b64"], "b64": false }), TokenRefusal::Malformed),
        (json!({ "typ": "JWT" }), TokenRefusal::Malformed),
    ] {
        for signature in [&b""[..], &[0; 64]] {
            let result = token::verify_token_signature(&assemble_jwt(&header, &claims, signature), public_keys.iter());
            assert_eq!(result, Err(expected.clone()), "{header}");
        }
    }
}

#[test]
fn error_page_instead_of_a_token_is_a_transient_refusal() {
    let public_keys = ed25519_public_keys();
    for other in ["<html><h1>502 Bad Gateway</h1></html>", "{\"error\":\"login\"}", "TypeError: Failed to fetch"] {
        let why = token::verify_token_signature(other, public_keys.iter()).unwrap_err();
        assert!(why.is_transient(), "{other}");
    }
}

#[test]
fn text_that_is_not_a_jwt_is_malformed() {
    let public_keys = ed25519_public_keys();
    for malformed in ["", ".", "..", "a.b", "a.b.c", "a.b.c.d", "Bearer e30.e30.AA", "e30.e30.", "\u{0}"] {
        assert_eq!(
            token::verify_token_signature(malformed, public_keys.iter()),
            Err(TokenRefusal::Malformed),
            "{malformed:?}"
        );
    }
}

#[test]
fn kid_selects_the_key_and_keys_without_id_match_any_kid() {
    let jwk = |kid: &str, secret: &str| json!({ "kty": "oct", "kid": kid, "k": URL_SAFE_NO_PAD.encode(secret) });
    let old = TEST_SECRET;
    let new = TEST_SECRET.to_uppercase();
    let set = keys_from_file_text(&json!({ "keys": [jwk("old", old), jwk("new", &new)] }).to_string());
    let claims = json!({});
    let signed = |kid: Option<&str>, secret: &str| {
        let key = TokenKey::secret(secret.as_bytes()).unwrap().with_key_id(kid.map(str::to_owned));
        token::create(&key, &claims).unwrap()
    };
    let without_id = keys_from_file_text(&new);
    for (keys, token, expected_refusal) in [
        (&set, signed(Some("new"), &new), None),
        (&set, signed(None, &new), None),
        (&set, signed(None, old), None),
        (&set, signed(Some("old"), &new), Some(TokenRefusal::Signature)),
        (&set, signed(Some("other"), &new), Some(TokenRefusal::UnknownKey)),
        (&without_id, signed(Some("other"), &new), None),
        (&without_id, signed(None, old), Some(TokenRefusal::Signature)),
    ] {
        assert_eq!(token::verify_token_signature(&token, keys.iter()).err(), expected_refusal);
    }
}

fn claim_rules(issuers: &[&str], audiences: &[&str]) -> ClaimRules {
    ClaimRules {
        issuers: issuers.iter().map(|name| (*name).to_owned()).collect(),
        audiences: audiences.iter().map(|name| (*name).to_owned()).collect(),
        leeway: Duration::from_secs(30),
        ..ClaimRules::default()
    }
}

#[test]
fn claims_are_checked_for_time_issuer_audience_and_user() {
    let any = claim_rules(&[], &[]);
    let strict = claim_rules(&["login", "old"], &["chat"]);
    let full = |issuer: Value, audience: Value| json!({ "sub": "ada", "exp": NOW + 9, "iss": issuer, "aud": audience });
    let cases = [
        (&any, json!({ "sub": "ada", "exp": NOW + 9 }), Ok("ada")),
        (&any, json!({ "sub": "ada", "exp": NOW as f64 + 0.5, "iss": "anybody", "scope": 7 }), Ok("ada")),
        (&any, json!({ "sub": 42, "exp": NOW + 9 }), Ok("42")),
        (&any, json!({ "sub": -9_007_199_254_740_991_i64, "exp": 1e300 }), Ok("-9007199254740991")),
        // The leeway is 30 seconds.
        (&any, json!({ "sub": "ada", "exp": NOW - 29 }), Ok("ada")),
        (&any, json!({ "sub": "ada", "exp": NOW - 30 }), Err("token expired")),
        (&any, json!({ "sub": "ada", "exp": -1 }), Err("token expired")),
        // JavaScript's `Date.now()` returns milliseconds.
        (&any, json!({ "sub": "ada", "exp": (NOW - 99) * 1000 }), Err("token expired")),
        (&any, json!({ "sub": "ada", "exp": (NOW + 9) * 1000, "nbf": NOW * 1000 }), Ok("ada")),
        (&any, json!({ "sub": "ada", "exp": NOW + 9, "nbf": NOW + 30 }), Ok("ada")),
        (&any, json!({ "sub": "ada", "exp": NOW + 99, "nbf": NOW + 31 }), Err("token not valid yet")),
        (&any, json!({ "sub": "ada" }), Err("bad claim: exp is missing")),
        (&any, json!({ "sub": "ada", "exp": null }), Err("bad claim: exp is missing")),
        (&any, json!({ "sub": "ada", "exp": (NOW + 9).to_string() }), Err("bad claim: exp is no number of seconds")),
        (&any, json!({ "sub": "ada", "exp": NOW + 9, "nbf": "0" }), Err("bad claim: nbf is no number of seconds")),
        (&any, json!({ "exp": NOW + 9 }), Err("bad claim: sub is missing")),
        (&any, json!({ "sub": ["ada"], "exp": NOW + 9 }), Err("bad claim: sub is neither text nor a whole number")),
        (&any, json!({ "sub": 1.5, "exp": NOW + 9 }), Err("bad claim: sub is neither text nor a whole number")),
        // Some services use ids that are too large for a JavaScript number.
        (&any, json!({ "sub": u64::MAX, "exp": NOW + 9 }), Ok("18446744073709551615")),
        (
            &any,
            json!({ "sub": "", "exp": NOW + 9 }),
            Err("bad claim: sub is not 1 to 128 bytes without control characters"),
        ),
        (&any, full(json!("login"), json!("chat")), Err("wrong audience: the server has no jwt.audience")),
        (&strict, full(json!("login"), json!("chat")), Ok("ada")),
        (&strict, full(json!("old"), json!(["shop", "chat"])), Ok("ada")),
        (&strict, full(json!("other"), json!("chat")), Err("wrong issuer")),
        (&strict, full(json!(["login"]), json!("chat")), Err("wrong issuer")),
        (&strict, full(Value::Null, json!("chat")), Err("wrong issuer")),
        (&strict, full(json!("login"), json!("shop")), Err("wrong audience")),
        (&strict, full(json!("login"), json!([])), Err("wrong audience")),
        (&strict, full(json!("login"), Value::Null), Err("wrong audience")),
    ];
    for (rules, claims, expected) in cases {
        let result = rules.check(claims.to_string().as_bytes(), Duration::from_secs(NOW));
        let result = result.map(|identity| identity.user.as_str().to_owned()).map_err(|why| why.to_string());
        assert_eq!(result.as_deref().map_err(String::as_str), expected, "{claims}");
    }
}

#[test]
fn user_is_read_from_the_configured_claim() {
    let names = ClaimNames { user: "user_id".to_owned(), ..ClaimNames::default() };
    let rules = ClaimRules { names, ..claim_rules(&[], &[]) };
    let claims = json!({ "user_id": 7, "sub": "ada", "exp": NOW + 9 }).to_string();
    assert_eq!(rules.check(claims.as_bytes(), Duration::from_secs(NOW)).unwrap().user.as_str(), "7");
}

/// A login service signs tokens for many applications with one key, and may name the application without `aud`.
#[test]
fn client_id_or_azp_is_the_audience_if_the_key_is_published() {
    let any = claim_rules(&[], &[]);
    let strict = claim_rules(&["login", "old"], &["chat"]);
    for claim in ["client_id", "azp"] {
        let json = json!({ "sub": "ada", "exp": NOW + 9, "iss": "login", claim: "shop" }).to_string().into_bytes();
        let signed = SignatureCheckedClaims { json, is_key_published: true, key: None };
        let check = |rules: &ClaimRules| rules.check_signed(&signed, Duration::from_secs(NOW)).map(|_| ());
        assert_eq!(check(&any), Err(TokenRefusal::NoAudience));
        assert_eq!(check(&strict), Err(TokenRefusal::Audience));
        assert_eq!(check(&claim_rules(&[], &["shop"])), Ok(()));
    }
}

#[test]
fn duplicate_claim_is_malformed() {
    let twice = format!(r#"{{ "sub": "ada", "sub": "bob", "exp": {} }}"#, NOW + 9);
    assert_eq!(claim_rules(&[], &[]).check(twice.as_bytes(), Duration::from_secs(NOW)), Err(TokenRefusal::Malformed));
}

#[test]
fn claimed_rights_override_configured_defaults() {
    let patterns = |names: &[&str]| GlobPatterns::new(names.iter().copied());
    let configured = Rights { namespaces: patterns(&["*"]), rooms: patterns(&["a"]), read: patterns(&["b"]) };
    let rules = ClaimRules { rights: Arc::new(configured.clone()), ..ClaimRules::default() };
    let check = |name: &str, value: Value| {
        let claims = json!({ "sub": "ada", "exp": NOW + 9, name: value });
        rules.check(claims.to_string().as_bytes(), Duration::from_secs(NOW)).map(|identity| (*identity.rights).clone())
    };
    assert_eq!(check("other", json!(["c"])), Ok(configured.clone()));
    let with_url_prefix = check("https://chat.example/rooms", json!(["c"]));
    assert_eq!(with_url_prefix, Ok(Rights { rooms: patterns(&["c"]), ..configured.clone() }));
    // Go serializes an empty list as `null`.
    assert_eq!(check("rooms", Value::Null), Ok(Rights { rooms: patterns(&[]), ..configured.clone() }));
    assert_eq!(check("namespaces", json!(["/c"])), Ok(Rights { namespaces: patterns(&["/c"]), ..configured.clone() }));
    assert_eq!(
        check("rooms", json!(["c", "d-*"])),
        Ok(Rights { rooms: patterns(&["c", "d-*"]), ..configured.clone() })
    );
    assert_eq!(check("read", json!([])), Ok(Rights { read: patterns(&[]), ..configured }));
    for name in ["namespaces", "rooms", "read"] {
        for wrong in [json!("*"), json!({ "a": 1 }), json!([1]), json!(true)] {
            let why = check(name, wrong).unwrap_err().to_string();
            assert_eq!(why, format!("bad claim: {name} is no array of patterns"));
        }
    }
}

#[test]
fn secret_given_as_a_file_name_is_not_quoted_in_the_error() {
    let plain_http = false;
    let why = Keyring::open(&["hunter2".repeat(5)], plain_http).err().unwrap();
    assert!(!why.contains("hunter") && why.contains("put it in a file"), "{why}");
    let ring = Keyring::open(&["hunter2".repeat(5), "https://login.example/keys".to_owned()], plain_http).unwrap();
    let warning = ring.file_warnings().concat();
    assert!(!warning.contains("hunter") && warning.contains("put it in a file"), "{warning}");
}

#[test]
fn key_url_with_plain_http_needs_its_setting() {
    let open =
        |plain_http| Keyring::open(&["http://login.internal:8080/keys?key=hidden".to_owned()], plain_http).map(|_| ());
    let why = open(false).unwrap_err();
    assert!(why.contains("jwt.plain-http") && !why.contains("hidden"), "{why}");
    assert_eq!(open(true), Ok(()));
}

#[tokio::test]
async fn reload_applies_a_valid_key_file_and_ignores_an_invalid_one() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key");
    let old = TEST_SECRET.to_owned();
    let new = TEST_SECRET.to_uppercase();
    std::fs::write(&path, &old).unwrap();
    let plain_http = false;
    let ring = Keyring::open(&[path.display().to_string()], plain_http).unwrap();
    let reload = || ring.reload_key_files(&FileWatcher::open(vec![path.clone()], Duration::ZERO));
    let is_accepted = async |secret: &str| {
        let token = token::create(&TokenKey::secret(secret.as_bytes()).unwrap(), &json!({})).unwrap();
        ring.verify_token(&token).await.is_ok()
    };
    assert!(is_accepted(&old).await && !is_accepted(&new).await);

    for broken in ["", "short", "-----BEGIN PUBLIC KEY-----"] {
        std::fs::write(&path, broken).unwrap();
        reload();
        assert!(is_accepted(&old).await, "{broken:?}");
    }
    std::fs::remove_file(&path).unwrap();
    reload();
    assert!(is_accepted(&old).await);

    std::fs::write(&path, &new).unwrap();
    reload();
    assert!(is_accepted(&new).await && !is_accepted(&old).await);
}

/// Two key files in one directory. The secret in each is its name, repeated.
struct RotatedKeys {
    directory: tempfile::TempDir,
}

impl RotatedKeys {
    const NAMES: [&str; 2] = ["old", "new"];

    fn new() -> Self {
        let keys = Self { directory: tempfile::tempdir().unwrap() };
        Self::NAMES.into_iter().for_each(|name| keys.write(name));
        keys
    }

    fn write(&self, name: &str) {
        std::fs::write(self.directory.path().join(name), name.repeat(16)).unwrap();
    }

    fn delete(&self, name: &str) {
        std::fs::remove_file(self.directory.path().join(name)).unwrap();
    }

    fn open(&self, names: [&str; 2]) -> Result<Keyring, String> {
        let plain_http = false;
        Keyring::open(&names.map(|name| self.directory.path().join(name).display().to_string()), plain_http)
    }

    fn token_signed_by(name: &str) -> String {
        token::create(&TokenKey::secret(name.repeat(16).as_bytes()).unwrap(), &json!({})).unwrap()
    }

    async fn valid_after_polls(&self, ring: &Keyring, polls: u32) -> Vec<&'static str> {
        for _ in 0..polls {
            let files = Self::NAMES.map(|name| self.directory.path().join(name));
            ring.reload_key_files(&FileWatcher::open(files.into(), Duration::ZERO));
        }
        let mut valid = Vec::new();
        for name in Self::NAMES {
            if ring.verify_token(&Self::token_signed_by(name)).await.is_ok() {
                valid.push(name);
            }
        }
        valid
    }
}

#[tokio::test]
async fn key_is_revoked_when_its_file_stays_deleted_and_returns_with_it() {
    let keys = RotatedKeys::new();
    let ring = keys.open(RotatedKeys::NAMES).unwrap();
    // The file returns just in time. The second round shows that its return has reset the count of polls.
    for _ in 0..2 {
        keys.delete("old");
        assert_eq!(keys.valid_after_polls(&ring, DELETION_DEBOUNCE_POLLS - 1).await, ["old", "new"]);
        assert!(ring.file_warnings().concat().contains("stay in use"));
        keys.write("old");
        assert_eq!(keys.valid_after_polls(&ring, 1).await, ["old", "new"]);
    }

    keys.delete("old");
    assert_eq!(keys.valid_after_polls(&ring, DELETION_DEBOUNCE_POLLS).await, ["new"]);
    assert!(futures_util::FutureExt::now_or_never(ring.wait_for_key_removal()).is_some(), "the removal is announced");

    let restarted = keys.open(RotatedKeys::NAMES).unwrap();
    assert_eq!(
        (ring.fingerprint(), ring.file_warnings()),
        (restarted.fingerprint(), restarted.file_warnings()),
        "a restart would change nothing"
    );
    assert!(ring.file_warnings().concat().contains("provides no key") && ring.missing_keys().is_none());

    keys.write("old");
    for ring in [ring, restarted] {
        assert_eq!(keys.valid_after_polls(&ring, 1).await, ["old", "new"]);
        assert_eq!(ring.file_warnings(), Vec::<String>::new());
    }
}

#[tokio::test]
async fn token_waits_for_a_file_that_was_missing_at_startup() {
    let keys = RotatedKeys::new();
    keys.delete("new");
    let ring = keys.open(RotatedKeys::NAMES).unwrap();
    keys.write("new");
    let token = RotatedKeys::token_signed_by("new");
    // `biased` starts the verification before the poll that finds the file.
    let (verified, _) = tokio::join!(biased; ring.verify_token(&token), keys.valid_after_polls(&ring, 1));
    assert!(verified.is_ok());
}

#[tokio::test]
async fn no_key_is_revoked_while_no_other_file_is_usable() {
    let keys = RotatedKeys::new();
    let ring = keys.open(RotatedKeys::NAMES).unwrap();
    RotatedKeys::NAMES.into_iter().for_each(|name| keys.delete(name));
    assert_eq!(keys.valid_after_polls(&ring, 2 * DELETION_DEBOUNCE_POLLS).await, ["old", "new"]);
    let old = keys.directory.path().join("old");
    assert!(ring.keeps_keys_of_lost_file(&old), "with both files gone, a fault is assumed");

    keys.write("new");
    let valid = keys.valid_after_polls(&ring, DELETION_DEBOUNCE_POLLS - 1).await;
    assert_eq!(valid, ["old", "new"], "the count of polls starts only now, because the old file may return too");
    assert!(!ring.keeps_keys_of_lost_file(&old), "the old file now counts as deleted on purpose");
    assert_eq!(keys.valid_after_polls(&ring, 1).await, ["new"]);
}

#[test]
fn node_starts_without_a_deleted_file_but_not_without_a_directory_or_any_key() {
    let keys = RotatedKeys::new();
    let error = |names| keys.open(names).err().unwrap();
    assert!(keys.open(["misspelled", "new"]).unwrap().file_warnings().concat().contains("misspelled"));
    assert!(error(["unmounted/old", "new"]).contains("unmounted/old"));
    assert!(error(["misspelled", "also-misspelled"]).contains("No such file"));
    std::fs::write(keys.directory.path().join("broken"), "").unwrap();
    assert!(error(["misspelled", "broken"]).contains("broken"));
}
