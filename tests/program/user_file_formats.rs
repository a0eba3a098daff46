//! Tests that settings accept their files in whatever form an editor, shell or secret store produces.

use std::{fs, path::Path};

use moim::{config::Settings, node};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, PKCS_ECDSA_P256_SHA256};

use super::layers::for_each_source_file;

/// Source files that read only moim's or the system's files, and so do not need the tolerant reader.
const RAW_FILE_READ_ALLOWLIST: [&str; 14] = [
    "raft/src/user_file.rs",
    "raft/src/disk/",
    "raft/src/net/replication/snapshot_transfer.rs",
    "raft/src/backup/",
    "raft/src/golden",
    "src/node/upgrade/successor_record.rs",
    "src/config.rs",
    // A backup is binary, and an import may not fit into memory, so each of its lines goes through `user_file::text`.
    "src/cli/data/file_argument.rs",
    "src/cli/data/backup/rotation.rs",
    "src/cli/dev/data_directory.rs",
    "src/cli/dev/node.rs",
    "src/cli/dev/registry.rs",
    "src/cli/dev/keyboard.rs",
    // The source watcher only hashes the bytes of its files.
    "src/cli/dev/worker/source_watcher.rs",
];

/// The name of a file format, and a function that converts a text to it.
type FileFormatVariant = (&'static str, fn(&str) -> Vec<u8>);

const TEXT_ENCODING_VARIANTS: [FileFormatVariant; 4] = [
    ("clean", |text| text.into()),
    ("a byte-order mark", |text| format!("\u{feff}{text}").into()),
    ("line ends of Windows", |text| text.replace('\n', "\r\n").into()),
    ("UTF-16 of PowerShell", |text| {
        format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }),
];
const PEM_FORMAT_VARIANTS: [FileFormatVariant; 3] = [
    ("line ends as text, in quotes", |text| format!("\"{}\"\n", text.replace('\n', "\\n")).into()),
    ("a block of YAML", |text| format!("file: |\n  {}", text.replace('\n', "\n  ")).into()),
    ("one line", |text| text.replace('\n', " ").into()),
];
const SECRET_FILE_VARIANTS: [FileFormatVariant; 3] = [
    ("quotes", |text| format!("\"{}\"\n", text.trim()).into()),
    ("a name before it", |text| format!("SECRET={text}").into()),
    ("a comment before it", |text| format!("# of the chat\n{text}").into()),
];

#[test]
fn every_setting_accepts_its_file_in_each_form() {
    let directory = tempfile::tempdir().unwrap();
    let authority_key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = params.self_signed(&authority_key).unwrap().pem();
    let issuer = Issuer::new(params, authority_key);
    let key_pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
    let certificate =
        CertificateParams::new(["localhost".to_owned()]).unwrap().signed_by(&key_pair, &issuer).unwrap().pem();
    let public_key = key_pair.public_key_pem();
    let key = key_pair.serialize_pem();
    let secret = "5ec4e7".repeat(8) + "\n";
    let operator = format!("ada operate sha256:{}\n", "0a".repeat(32));

    // Each setting, its file's clean text, and the forms that it accepts besides the text encodings.
    let files = [
        ("tls.cert", &certificate, &PEM_FORMAT_VARIANTS[..]),
        ("tls.key", &key, &PEM_FORMAT_VARIANTS),
        ("admin-tls.cert", &certificate, &PEM_FORMAT_VARIANTS),
        ("admin-tls.key", &key, &PEM_FORMAT_VARIANTS),
        ("peer-tls.cert", &certificate, &PEM_FORMAT_VARIANTS),
        ("peer-tls.key", &key, &PEM_FORMAT_VARIANTS),
        ("peer-tls.ca", &authority, &PEM_FORMAT_VARIANTS),
        ("jwt.keys", &public_key, &PEM_FORMAT_VARIANTS),
        ("jwt.keys", &secret, &SECRET_FILE_VARIANTS),
        ("cluster-secret-file", &secret, &SECRET_FILE_VARIANTS),
        ("admin-tokens-file", &operator, &[]),
    ];
    let path = |name: &str| directory.path().join(name);
    for (name, clean, _) in &files {
        fs::write(path(name), clean).unwrap();
    }
    let mut settings = format!("auth = \"jwt\"\njwt.keys = [{:?}]\n", path("jwt.keys"));
    for (name, ..) in files.iter().filter(|(name, ..)| *name != "jwt.keys") {
        settings += &format!("{name} = {:?}\n", path(name));
    }
    let check = || {
        let config = Settings::default().open(&path("moim.toml")).and_then(Settings::finish)?;
        node::check_config_and_files(&config.into())
    };

    for (form, convert) in TEXT_ENCODING_VARIANTS {
        fs::write(path("moim.toml"), convert(&settings)).unwrap();
        assert_eq!(check(), Ok(()), "the settings with {form}");
    }

    for (name, clean, forms) in files {
        for (form, convert) in TEXT_ENCODING_VARIANTS.iter().chain(forms) {
            fs::write(path(name), convert(clean)).unwrap();
            assert_eq!(check(), Ok(()), "{name} with {form}");
        }
        fs::write(path(name), "nothing of use").unwrap();
        let accepts_any_text = name == "cluster-secret-file";
        if !accepts_any_text {
            let why = check().expect_err(name).to_string();
            assert!(why.contains(path(name).to_str().unwrap()), "the error names the file: {why}");
        }
        fs::write(path(name), clean).unwrap();
    }
}

#[test]
fn user_files_have_a_single_reader() {
    let mut offenders = Vec::new();
    for root in ["src", "raft/src"] {
        for_each_source_file(Path::new(root), &mut |path, text| {
            let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let reads = ["fs::read(", "fs::read_to_string(", "File::open(", "pem_file_iter(", "from_pem_file("];
            let is_exempt = RAW_FILE_READ_ALLOWLIST
                .iter()
                .any(|reader| path.starts_with(reader) || path.to_string_lossy().starts_with(reader));
            if !is_exempt && reads.iter().any(|read| text.contains(read)) {
                offenders.push(path.display().to_string());
            }
        });
    }
    assert_eq!(
        offenders, [""; 0],
        "read these files with moim_raft::user_file, or add them to RAW_FILE_READ_ALLOWLIST"
    );
}
