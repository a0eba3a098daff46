// Certificates for the ports of a node, made with openssl.
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";

const NEW_KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
const DAY_SECONDS = 86_400;

function openssl(args) {
  const { status, stderr } = spawnSync("openssl", args, { encoding: "utf8" });
  assert.equal(status, 0, stderr);
}

/// The time in `seconds` from now, in the format YYYYMMDDHHMMSSZ.
const timeIn = (seconds) => new Date(Date.now() + seconds * 1000).toISOString().replace(/[-:T]|\.\d+/g, "");

/// Configuration of `openssl ca`, the only command of OpenSSL 3.0 that sets an expiry to the second.
const configuration = (folder, database) => `
[ca]
default_ca = authority
[authority]
database = ${database}
new_certs_dir = ${folder}
rand_serial = yes
unique_subject = no
copy_extensions = copy
default_md = sha256
policy = names
[names]
commonName = supplied
`;

export class Authority {
  constructor(folder, name) {
    this.path = join(folder, name);
    this.cert = `${this.path}.pem`;
    openssl([
      "req",
      "-x509",
      ...NEW_KEY,
      "-days",
      "2",
      "-subj",
      `/CN=${name}`,
      "-keyout",
      `${this.path}.key`,
      "-out",
      this.cert,
    ]);
    writeFileSync(`${this.path}.index`, "");
    writeFileSync(`${this.path}.cnf`, configuration(folder, `${this.path}.index`));
  }

  /// Issues a certificate for 127.0.0.1 that expires in `seconds`, and returns the settings of `section` (such as `admin-tls`)
  /// that name its files. The files of an earlier certificate for the same node and section are overwritten.
  issue(node, section, { seconds = DAY_SECONDS } = {}) {
    const [cert, key, request] = ["pem", "key", "csr"].map(
      (suffix) => `${this.path}-${node.name}-${section}.${suffix}`,
    );
    const extensions = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"];
    openssl(["req", "-new", ...NEW_KEY, "-subj", `/CN=${node.name}`, ...extensions, "-keyout", key, "-out", request]);
    const signer = ["-config", `${this.path}.cnf`, "-cert", this.cert, "-keyfile", `${this.path}.key`];
    const validity = ["-startdate", timeIn(-DAY_SECONDS), "-enddate", timeIn(seconds)];
    openssl(["ca", "-batch", "-notext", ...signer, ...validity, "-in", request, "-out", cert]);
    return { [`${section}.cert`]: cert, [`${section}.key`]: key };
  }
}
