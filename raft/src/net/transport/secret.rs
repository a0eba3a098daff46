//! The secret that all nodes of a cluster share, and the files that hold it.
//!
//! A node proves that it knows the secret in each handshake. During a rotation there are several secrets: a node proves
//! the first and accepts all. To rotate, append the new secret on every node, then move it to the front on every node,
//! and finally drop the old one. At each step, every node accepts the secret that the others prove.

use std::{
    fmt,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::RwLock;

pub use crate::user_file::redacted_path;
use crate::{
    error::{Error, Result},
    user_file::{self, BYTE_ORDER_MARK, FileReadResult, FileWatcher},
};

/// Minimum length of the secret of a new cluster. A dialer sends its proof first, so an attacker who impersonates the
/// listener can brute-force a short secret offline.
pub const SECRET_LENGTH_MIN: usize = 32;
const SECRET_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The cluster's shared secret; empty if none is configured. Clones share later changes. Never printed.
#[derive(Clone)]
pub struct Secret {
    /// Never an empty list: "no secret" is one empty value.
    accepted: Arc<RwLock<Vec<Vec<u8>>>>,
    watcher: Arc<FileWatcher>,
}

impl Secret {
    pub fn new(bytes: impl Into<Vec<u8>>) -> Self {
        Self { accepted: Arc::new(RwLock::new(vec![bytes.into()])), watcher: Arc::default() }
    }

    /// Reads each file as one secret, without the white space around it.
    ///
    /// # Errors
    /// `Refused` when there is no file, or one of them cannot be read or is empty.
    pub fn open(files: Vec<PathBuf>) -> Result<Self> {
        let watcher = FileWatcher::open(files, SECRET_POLL_INTERVAL).with_sighup("the cluster's secret");
        let secrets = parse_secret_files(watcher.files(), watcher.contents())?;
        warn_of_extra_secret_text(watcher.files(), &secrets);
        Ok(Self { accepted: Arc::new(RwLock::new(secrets)), watcher: Arc::new(watcher) })
    }

    /// True if other machines can reach this peer address, so that it needs a secret.
    pub fn required_for(addr: SocketAddr) -> bool {
        let is_loopback = match addr.ip() {
            IpAddr::V4(ip) => ip.is_loopback(),
            IpAddr::V6(ip) => ip.is_loopback() || ip.to_ipv4_mapped().is_some_and(|ip| ip.is_loopback()),
        };
        !is_loopback
    }

    pub fn check(&self, addr: SocketAddr) -> Result<()> {
        if self.is_empty() && Self::required_for(addr) {
            return Err(Error::refused(format!(
                "the peer address {addr} can be reached from other machines: give all nodes the same --cluster-secret-file"
            )));
        }
        Ok(())
    }

    /// Refuses a secret that can be guessed, or that everybody knows, for a new cluster.
    pub fn check_strength(&self) -> Result<()> {
        if self.accepted_values().iter().any(|secret| is_certificate_or_public_key(secret)) {
            return Err(Error::refused(
                "the cluster's secret is a certificate or a public key, which is not secret. \"(umask 077; set -C; \
                 moim token secret > FILE)\" generates a secret for every node's --cluster-secret-file",
            ));
        }
        let shortest = self.accepted_values().iter().map(Vec::len).min().unwrap_or_default();
        if self.is_empty() || shortest >= SECRET_LENGTH_MIN {
            return Ok(());
        }
        Err(Error::refused(format!(
            "the cluster's secret has {shortest} characters and can be guessed; a new cluster requires at least \
             {SECRET_LENGTH_MIN}. \"(umask 077; set -C; moim token secret > FILE)\" generates one for every node's \
             --cluster-secret-file"
        )))
    }

    pub fn is_empty(&self) -> bool {
        self.accepted.read().iter().all(Vec::is_empty)
    }

    /// True if both have the same secrets, in the same order.
    pub fn is_same(&self, other: &Self) -> bool {
        self.accepted_values() == other.accepted_values()
    }

    pub(in crate::net) fn accepted_values(&self) -> Vec<Vec<u8>> {
        self.accepted.read().clone()
    }

    /// Reloads the secrets when their files change, and at once on SIGHUP. Returns if there are no files.
    pub(crate) async fn watch_files(self) {
        let explain = |e: Error| format!("{}. The previous cluster secrets stay in use", e.why());
        if !self.watcher.files().is_empty() {
            FileWatcher::clone(&self.watcher)
                .run(|contents| self.reload(contents).map_err(explain), |error| tracing::warn!("{error}"))
                .await;
        }
    }

    fn reload(&self, contents: &[FileReadResult]) -> Result<()> {
        let secrets = parse_secret_files(self.watcher.files(), contents)?;
        if *self.accepted.read() != secrets {
            tracing::info!(
                "the cluster's secret has changed. This node uses the first of {} secrets, and accepts all of them",
                secrets.len()
            );
            warn_of_extra_secret_text(self.watcher.files(), &secrets);
            *self.accepted.write() = secrets;
        }
        Ok(())
    }
}

impl Default for Secret {
    fn default() -> Self {
        Self::new([])
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

fn parse_secret_files(files: &[PathBuf], contents: &[FileReadResult]) -> Result<Vec<Vec<u8>>> {
    if files.is_empty() {
        return Err(Error::refused("--cluster-secret-file names no file"));
    }
    files.iter().zip(contents).map(|(file, content)| parse_secret_file(file, content)).collect()
}

/// Returns the trimmed bytes, because released nodes compare secrets byte by byte. Decoding only detects an empty file.
fn parse_secret_file(file: &Path, content: &FileReadResult) -> Result<Vec<u8>> {
    let file_error =
        |why: &dyn fmt::Display| Error::refused(format!("--cluster-secret-file {}: {why}", redacted_path(file)));
    let content = content.as_ref().map_err(|e| file_error(e))?;
    let secret = content.trim_ascii();
    match user_file::text(secret) {
        Ok(text) if user_file::extract_bare_secret(&text).is_empty() => Err(file_error(&"it is empty")),
        _ => Ok(secret.to_vec()),
    }
}

/// Warns about files that contain a name or a comment besides the secret, because other nodes may not accept them.
fn warn_of_extra_secret_text(files: &[PathBuf], secrets: &[Vec<u8>]) {
    for (file, secret) in files.iter().zip(secrets) {
        let text = user_file::text(secret).unwrap_or_default();
        if text.is_empty() {
            continue;
        }
        let bare = user_file::extract_bare_secret(&text);
        if !secret_encodings(bare.as_bytes()).contains(secret) {
            tracing::warn!(
                "--cluster-secret-file {}: it contains more than the secret, such as a name or a comment. All of it \
                 counts as the secret, so the files of all nodes must be the same",
                redacted_path(file)
            );
        }
    }
}

fn is_certificate_or_public_key(secret: &[u8]) -> bool {
    let pem = user_file::pem(secret).unwrap_or_default();
    pem.contains("BEGIN CERTIFICATE") || pem.contains("PUBLIC KEY")
}

/// The forms in which a secret is accepted, because another node's file may have been written by a different tool. The
/// given form comes first, followed by the bare value: plain, with a byte order mark, in quotes and in UTF-16.
pub(in crate::net) fn secret_encodings(secret: &[u8]) -> Vec<Vec<u8>> {
    let text = user_file::text(secret).unwrap_or_default();
    let value = user_file::extract_bare_secret(&text);
    // Stripping quotes, a name or comments must not leave a guessable value. If the secret is short to begin with, half
    // of its bytes suffice.
    let length_min = SECRET_LENGTH_MIN.min(secret.len() / 2);
    if value.is_empty() || value.len() < length_min {
        return vec![secret.to_vec()];
    }
    let utf8 = [value.to_owned(), format!("{BYTE_ORDER_MARK}{value}"), format!("\"{value}\""), format!("'{value}'")];
    let utf16 = [format!("{BYTE_ORDER_MARK}{value}"), format!("{BYTE_ORDER_MARK}{value}\r\n")];
    let utf16 = utf16.map(|text| text.encode_utf16().flat_map(u16::to_le_bytes).collect());
    [secret.to_vec()].into_iter().chain(utf8.map(String::into_bytes)).chain(utf16).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_non_loopback_address_requires_a_secret() {
        for addr in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1", "[::ffff:127.0.0.1]:1"] {
            Secret::default().check(addr.parse().unwrap()).unwrap();
        }
        for addr in ["0.0.0.0:1", "10.0.0.1:1", "[::]:1", "[2001:db8::1]:1", "[::ffff:10.0.0.1]:1"] {
            assert!(Secret::default().check(addr.parse().unwrap()).is_err(), "{addr}");
            Secret::new("x").check(addr.parse().unwrap()).unwrap();
        }
    }

    #[test]
    fn a_secret_is_never_printed() {
        assert!(!format!("{:?}", Secret::new("hunter2")).contains("hunter"));
    }

    #[test]
    fn an_error_does_not_show_a_secret_given_in_place_of_a_path() {
        for secret_instead_of_path in [
            "hunter2".repeat(5),
            format!("/{}/{0}", "hunter2".repeat(5)),
            format!("-----BEGIN\n{}", "hunter2".repeat(5)),
        ] {
            let why = Secret::open(vec![secret_instead_of_path.into()]).unwrap_err();
            assert!(!why.why().contains("hunter") && why.why().contains("put it in a file"), "{why}");
        }
    }

    #[test]
    fn an_error_shows_a_real_path() {
        let temp = tempfile::tempdir().unwrap();
        for missing in [temp.path().join("no-directory").join("and-no-file-with-a-secret"), "secret".into()] {
            let why = Secret::open(vec![missing.clone()]).unwrap_err();
            assert!(why.why().contains(missing.to_str().unwrap()), "a real path is shown: {why}");
        }
    }

    #[test]
    fn each_file_is_one_secret_and_clones_see_only_valid_changes() {
        let temp = tempfile::tempdir().unwrap();
        let [one, two] = ["one", "two"].map(|name| temp.path().join(name));
        // Two lines are one secret, as written by "openssl rand -base64 64".
        fs::write(&one, " first\nline\n").unwrap();
        assert!(Secret::open(vec![one.clone(), two.clone()]).unwrap_err().why().contains("two"), "it is missing");
        fs::write(&two, "second").unwrap();
        let secret = Secret::open(vec![one.clone(), two.clone()]).unwrap();
        let reload = || secret.reload(&[user_file::read(&one), user_file::read(&two)]);
        let clone = secret.clone();
        assert_eq!(clone.accepted_values(), [&b"first\nline"[..], b"second"]);

        fs::write(&one, "third").unwrap();
        reload().unwrap();
        assert_eq!(clone.accepted_values(), [b"third".to_vec(), b"second".to_vec()]);

        fs::write(&one, "\n").unwrap();
        assert!(reload().unwrap_err().why().contains("it is empty"));
        fs::write(&one, format!("{BYTE_ORDER_MARK}\r\n")).unwrap();
        assert!(reload().unwrap_err().why().contains("it is empty"));
        assert_eq!(clone.accepted_values().len(), 2, "the earlier secrets stay");
    }

    #[test]
    fn a_secret_is_accepted_with_bom_quotes_or_in_utf16() {
        let secret = "5ec4e7".repeat(6);
        let utf16 = |text: String| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        for form in [
            secret.clone().into_bytes(),
            format!("{BYTE_ORDER_MARK}{secret}").into_bytes(),
            format!("\"{secret}\"").into_bytes(),
            format!("'{secret}'").into_bytes(),
            utf16(format!("{BYTE_ORDER_MARK}{secret}\r\n")),
        ] {
            assert!(secret_encodings(secret.as_bytes()).contains(&form), "the bare secret accepts this form");
            assert!(secret_encodings(&form).contains(&secret.clone().into_bytes()), "and vice versa");
            assert_eq!(secret_encodings(&form)[0], form, "the given encoding comes first");
        }
    }

    #[test]
    fn a_guessable_part_of_a_secret_is_not_accepted() {
        let long_name_short_value = format!("{}: x", "n".repeat(40)).into_bytes();
        assert_eq!(secret_encodings(&long_name_short_value), [long_name_short_value.as_slice()], "x can be guessed");
        assert_eq!(secret_encodings(b""), [b""]);
    }

    #[test]
    fn a_new_cluster_needs_a_long_secret_or_none() {
        Secret::default().check_strength().unwrap();
        Secret::new([b'x'; SECRET_LENGTH_MIN]).check_strength().unwrap();
        let why = Secret::new("short").check_strength().unwrap_err();
        assert!(why.why().contains("has 5 characters") && why.why().contains("moim token secret"), "{why}");
    }

    #[test]
    fn a_new_cluster_refuses_a_certificate_as_its_secret() {
        let certificate = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap().cert.pem();
        let why = Secret::new(certificate).check_strength().unwrap_err();
        assert!(why.why().contains("is a certificate"), "{why}");
    }
}
