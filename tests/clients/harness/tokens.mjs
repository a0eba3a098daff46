// Tokens as a login service makes them. They are made by Node's own cryptography, so that moim does not check itself.
import { constants, createHmac, generateKeyPairSync, randomBytes, sign, verify } from "node:crypto";
import { secret } from "./secrets.mjs";

const encode = (part) => Buffer.from(JSON.stringify(part)).toString("base64url");
const seconds = () => Math.floor(Date.now() / 1000);

export const newSecret = () => secret(randomBytes(32).toString("base64url"));

/// Options for `sign` and `verify`: the hash, and the format of the signature.
const hash = (alg) => (alg === "EdDSA" ? null : `sha${alg.slice(2)}`);
const PSS = { padding: constants.RSA_PKCS1_PSS_PADDING, saltLength: constants.RSA_PSS_SALTLEN_DIGEST };
const form = (key, alg) => ({ key, dsaEncoding: "ieee-p1363", ...(alg.startsWith("PS") ? PSS : {}) });

/// A pair of keys for each algorithm that has one.
export function pairs() {
  return {
    RS256: generateKeyPairSync("rsa", { modulusLength: 2048 }),
    ES256: generateKeyPairSync("ec", { namedCurve: "P-256" }),
    ES384: generateKeyPairSync("ec", { namedCurve: "P-384" }),
    EdDSA: generateKeyPairSync("ed25519"),
  };
}

/// A token of `alg` with these claims; `key` is a secret or a private key. It is valid for a minute unless `exp` says otherwise.
export function token(key, claims, { alg = "HS256", header = {} } = {}) {
  const text = `${encode({ alg, typ: "JWT", ...header })}.${encode({ exp: seconds() + 60, ...claims })}`;
  const signature = alg === "HS256" ? createHmac("sha256", key).update(text).digest() : sign(hash(alg), text, form(key, alg));
  return `${text}.${secret(signature.toString("base64url"))}`;
}

/// Claims of a token, after its signature was verified with `publicKey`.
export function claimsOf(jwt, publicKey, alg) {
  const [header, claims, signature] = jwt.split(".");
  const right = verify(hash(alg), `${header}.${claims}`, form(publicKey, alg), Buffer.from(signature, "base64url"));
  if (!right) throw new Error(`${alg}: the signature is wrong`);
  return JSON.parse(Buffer.from(claims, "base64url"));
}
